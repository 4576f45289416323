//! One team does all the careless things at once, and another works on beside it.
//!
//! Each team has a thread of its own, so the careless one's client takes one core at most and does
//! not delay the other's.

mod careless;
mod client;

use std::collections::BTreeMap;
use std::fs::File;
use std::time::{Duration, Instant};

use futures_util::future::join;
use http::Method;
use nix::sched::{CloneFlags, setns};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tests::cluster::Cluster;
use tests::process::{PATIENCE, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, timeout};

use self::client::{API, Client, Team, read_until};

/// What the other team does in each round.
const REQUESTS: [&str; 9] =
    ["get", "list", "write", "large write", "watch", "history", "logs", "exec", "search"];
/// The least time from one of them to the next. It divides no period of the careless loops.
const PACE: Duration = Duration::from_millis(23);

/// The times of each of [`REQUESTS`].
type Times = BTreeMap<&'static str, Vec<Duration>>;

#[test]
fn a_careless_team_is_refused_and_the_other_is_served() {
    if tests::root("teams::a_careless_team_is_refused_and_the_other_is_served") {
        before_and_during("teams", 3);
    }
}

/// Method: medians, on a machine that runs no other test.
#[test]
#[ignore = "suite careless-team"]
fn beside_a_careless_team_the_other_stays_as_fast() {
    if !tests::root("teams::beside_a_careless_team_the_other_stays_as_fast") {
        return;
    }
    let [before, during] = before_and_during("teams-timed", 41).map(|mut times| {
        times.values_mut().for_each(|times| times.sort());
        times
    });
    let mut slowed = Vec::new();
    for name in REQUESTS {
        let slowest = during[name].last().expect("it was measured");
        let [before, during] = [&before[name], &during[name]].map(|times| times[times.len() / 2]);
        let factor = during.div_duration_f64(before);
        eprintln!(
            "{name:12}{before:9.2?} before{during:9.2?} during{factor:5.1} times; slowest {slowest:.0?}"
        );
        slowed.extend((factor > 3.0).then_some(name));
    }
    assert!(slowed.is_empty(), "over three times as slow: {slowed:?}");
}

/// The other team's times on the quiet cluster, and beside the careless team's streams and loops.
fn before_and_during(test: &str, rounds: usize) -> [Times; 2] {
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, files, files).expect("the soft limit can be raised");
    let cluster = Cluster::up(test);
    let careless = Team::new(&cluster, "careless", 3, "logs 20000 0 200 then sleep 3600");
    let other = Team::new(&cluster, "other", 1, "env then sleep 3600");
    cluster.kubectl("-n careless run quiet --image=testbox:v1");
    cluster.kubectl("-n other create configmap settings");
    cluster.kubectl("wait pod -A -l run --for=condition=Ready --timeout=60s");
    eventually("the other team's line is found", || {
        let found = cluster.kubectl("get --raw /orchestrator/v1/logs?namespace=other");
        found.contains("TESTBOX_VERSION").then_some(())
    });
    let namespace = cluster.world.path();
    let enter = || {
        setns(File::open(&namespace).expect("it exists"), CloneFlags::CLONE_NEWNET).expect("root");
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
    };
    let (steps, next_step) = mpsc::channel(1);
    std::thread::scope(|scope| {
        scope.spawn(|| enter().block_on(be_careless(&careless, steps)));
        let times = scope.spawn(|| enter().block_on(work(&other, rounds, next_step)));
        times.join().expect("the other team is served")
    })
}

/// The careless team announces each of its states, and stays in it until the sender is dropped.
type Step = oneshot::Sender<()>;

async fn be_careless(team: &Team, steps: mpsc::Sender<Step>) {
    let stay = async || {
        let (step, over) = oneshot::channel();
        assert!(steps.send(step).await.is_ok(), "the other team has failed");
        let _ = over.await;
    };
    stay().await;
    careless::create_objects(&team.connect(0).await).await;
    let mut streams = careless::hold_streams(team).await;
    let bodies = careless::hold_bodies(team).await;
    stay().await;
    // Its loops need some of its own shares.
    streams.truncate(streams.len() - 2);
    drop(bodies);
    careless::rewrite_until_refused(&team.connect(0).await).await;
    tokio::select! {
        _ = join(careless::run_loops(team), careless::keep_idle_connections()) => {
            panic!("the loops have ended before the other team's rounds");
        }
        () = stay() => {}
    }
}

async fn work(team: &Team, rounds: usize, mut steps: mpsc::Receiver<Step>) -> [Times; 2] {
    let mut measure_next_step = async |rounds| {
        let _step = steps.recv().await.expect("the careless team has failed");
        measure(team, rounds).await
    };
    let before = measure_next_step(rounds).await;
    // The careless team holds all that it can.
    measure_next_step(1).await;
    [before, measure_next_step(rounds).await]
}

/// Makes rounds of [`REQUESTS`], each of which must succeed.
async fn measure(team: &Team, rounds: usize) -> Times {
    let (client, mut times, mut ticks) = (team.connect(0).await, Times::new(), interval(PACE));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..rounds {
        for name in REQUESTS {
            ticks.tick().await;
            let began = Instant::now();
            let answer = timeout(PATIENCE, request(team, &client, name)).await;
            times.entry(name).or_default().push(began.elapsed());
            let (answer, expected) = answer.unwrap_or_else(|_| panic!("{name}: no answer"));
            assert!(
                answer.as_ref().is_ok_and(|text| text.contains(expected)),
                "{name}: {answer:?}"
            );
        }
    }
    times
}

/// The answer to one of [`REQUESTS`], and words that it must have.
async fn request(
    team: &Team,
    client: &Client,
    name: &str,
) -> (Result<String, String>, &'static str) {
    const HISTORY: &str = "/orchestrator/v1/history/api/v1/namespaces/other/configmaps/settings";
    let set = async |key: &str, value: String| {
        let patch = json!({"data": {key: value}}).to_string();
        client.write(Method::PATCH, "configmaps/settings", patch).await
    };
    let now = jiff::Timestamp::now().to_string();
    match name {
        "get" => (client.get("pods/app").await, "Running"),
        "list" => (client.get("pods").await, "Running"),
        "write" => (set("time", now).await, "time"),
        "large write" => {
            let body = json!({"metadata": {"generateName": "l-"}, "stringData": {"a": "x".repeat(100_000)}});
            (client.write(Method::POST, "secrets", body.to_string()).await, "uid")
        }
        "watch" => {
            let watch = async {
                let mut events = client.open("configmaps?watch=true").await?;
                set("time", now.clone()).await?;
                Ok(read_until(&mut events, Some(&now)).await)
            };
            (watch.await, "MODIFIED")
        }
        "history" => (client.get(&format!("{HISTORY}?limit=2")).await, "MODIFIED"),
        "logs" => (client.get("pods/app/log").await, "TESTBOX_VERSION"),
        "exec" => (Ok(exec(team).await), "TESTBOX_VERSION"),
        _ => (
            client.get("/orchestrator/v1/logs?namespace=other&grep=VERSION").await,
            "TESTBOX_VERSION",
        ),
    }
}

/// Runs `testbox env` in the team's pod, on a new connection. Returns all up to the exit status.
async fn exec(team: &Team) -> String {
    let (mut socket, namespace) = (team.socket("http/1.1").await, team.namespace);
    let head = format!(
        "GET /api/v1/namespaces/{namespace}/pods/app/exec?command=testbox&command=env&stdout=true \
         HTTP/1.1\r\nHost: {API}\r\nAuthorization: Bearer {}\r\nConnection: Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         Sec-WebSocket-Protocol: v4.channel.k8s.io\r\n\r\n",
        team.tokens[0]
    );
    socket.write_all(head.as_bytes()).await.expect("it is sent");
    let mut answer = Vec::new();
    while !String::from_utf8_lossy(&answer).contains(r#""status":"#)
        && socket.read_buf(&mut answer).await.is_ok_and(|bytes| bytes > 0)
    {}
    String::from_utf8_lossy(&answer).into_owned()
}
