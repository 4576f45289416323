//! What the careless team does: it holds all that it can get, and runs loops.

use std::any::Any;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, select_all};
use http::Method;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, interval};

use super::client::{API, Client, Team, accepted, read_until};

/// Large ConfigMaps, and the bytes of each.
const OBJECTS: usize = 8;
const OBJECT_BYTES: usize = 1_000_000;
/// Fewer than the server allows on one connection.
const STREAMS_PER_CONNECTION: usize = 200;
/// More than the API server and the kubelet each keep without a credential.
const IDLE_CONNECTIONS: usize = 1100;
const KUBELET: &str = "127.0.0.1:10250";
/// Each loop sends its requests together, once in this time or as soon as all are answered.
const PERIOD: Duration = Duration::from_millis(250);
const ROUNDS_MAX: usize = 1200;

/// Connections and streams that stay open until this is dropped.
pub(super) type Held = Vec<Box<dyn Any>>;

fn large(nth: usize) -> Bytes {
    let data = json!({"fill": "x".repeat(OBJECT_BYTES)});
    json!({"metadata": {"name": format!("large-{nth}")}, "data": data}).to_string().into()
}

#[track_caller]
fn assert_names_limit(refusal: &str, limit: &str) {
    assert!(refusal.starts_with("429 ") && refusal.contains(limit), "{limit}: {refusal}");
}

/// Creates the large objects, and an Ingress with more expressions than may be compiled.
pub(super) async fn create_objects(client: &Client) {
    for nth in 0..OBJECTS {
        client.write(Method::POST, "configmaps", large(nth)).await.expect("created");
    }
    let backend = json!({"service": {"name": "app", "port": {"number": 80}}});
    let path = |nth| {
        let path = format!("/{nth}-([a-z]{{1,70}}-){{1,80}}");
        json!({"path": path, "pathType": "ImplementationSpecific", "backend": backend})
    };
    let annotations = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
    let ingress = json!({
        "metadata": {"name": "many", "annotations": annotations},
        "spec": {"rules": [{"http": {"paths": Vec::from_iter((0..600).map(path))}}]},
    });
    let ingresses = "/apis/networking.k8s.io/v1/namespaces/careless/ingresses";
    client.write(Method::POST, ingresses, ingress.to_string()).await.expect("created");
}

/// A patch that makes a new version of a large object.
async fn rewrite(client: &Client, object: usize) -> Result<String, String> {
    let patch = json!({"data": {"time": jiff::Timestamp::now().to_string()}}).to_string();
    client.write(Method::PATCH, &format!("configmaps/large-{object}"), patch).await
}

/// Rewrites one object until that is refused, and then all the others.
pub(super) async fn rewrite_until_refused(client: &Client) {
    for (objects, limit) in [
        (0..1, "one object may be written at 1 MiB a second"),
        (1..OBJECTS, "a user or a namespace may write at 4 MiB a second"),
    ] {
        let mut refusal = None;
        for _ in 0..500 / objects.len() {
            let answers = join_all(objects.clone().map(|object| rewrite(client, object))).await;
            refusal = answers.into_iter().find_map(Result::err);
            if refusal.is_some() {
                break;
            }
        }
        assert_names_limit(&refusal.unwrap_or_default(), limit);
    }
}

/// Follows logs and searches, and watches, each until that is refused.
pub(super) async fn hold_streams(team: &Team) -> Held {
    let mut held = Held::new();
    let client = team.connect(0).await;
    let search = "/orchestrator/v1/logs?namespace=careless&follow=true&limit=1";
    let mut answer = String::new();
    while !answer.contains("unreachable") {
        assert!(held.len() < 64, "followed searches are not refused");
        let mut body = client.open(search).await.expect("the API server has room");
        answer = read_until(&mut body, Some(r#""type":"end""#)).await;
        held.push(Box::new(body));
    }
    assert!(answer.contains("has 48 of the 64 followed searches"), "{answer}");
    held.push(Box::new(client));
    for (path, limit) in [
        ("pods/quiet/log?follow=true", "has 672 of the 896 streams that node"),
        ("services?watch=true", "has 7500 of the 10000 watches and streams"),
    ] {
        assert_names_limit(&open_until_refused(team, path, &mut held).await, limit);
    }
    held
}

async fn open_until_refused(team: &Team, path: &str, held: &mut Held) -> String {
    for nth in 0..50 {
        let (client, mut bodies) = (team.connect(nth).await, Vec::new());
        let mut refusal = None;
        while refusal.is_none() && bodies.len() < STREAMS_PER_CONNECTION {
            for opened in join_all((0..20).map(|_| client.open(path))).await {
                opened.map(|body| bodies.push(body)).unwrap_or_else(|why| refusal = Some(why));
            }
        }
        held.push(Box::new((client, bodies)));
        if let Some(refusal) = refusal {
            return refusal;
        }
    }
    panic!("{path} is not refused");
}

/// Begins uploads that never end until one is refused, and asks for lists that it never reads.
pub(super) async fn hold_bodies(team: &Team) -> Held {
    let (uploader, lister) = (team.connect(0).await, team.connect(1).await);
    let part = Bytes::from(vec![b' '; 2 << 20]);
    let (mut responses, mut uploads) = (Vec::new(), Vec::new());
    for _ in 0..40 {
        let (response, mut upload) = uploader.begin(Method::POST, "configmaps").await;
        upload.send_data(part.clone(), false).expect("it is sent");
        responses.push(Box::pin(accepted(response)));
        uploads.push(upload);
    }
    let (refused, _, responses) = select_all(responses).await;
    assert_names_limit(&refused.expect_err("no body is whole"), "bytes of request bodies");
    // Flow control learns from this list that the next ones are wide.
    lister.get("configmaps").await.expect("listed");
    let first = lister.open("configmaps").await.expect("listed");
    let others = join_all((0..100).map(|_| lister.begin(Method::GET, "configmaps"))).await;
    vec![Box::new((uploader, responses, uploads)), Box::new((lister, first, others))]
}

/// Keeps more silent connections open than the servers have slots, and replaces those they close.
pub(super) async fn keep_idle_connections() {
    let (mut open, mut ticks) = (VecDeque::new(), interval(PERIOD));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for round in 0..ROUNDS_MAX {
        ticks.tick().await;
        for _ in 0..if round == 0 { IDLE_CONNECTIONS } else { 30 } {
            open.push_back([TcpStream::connect(API).await, TcpStream::connect(KUBELET).await]);
        }
        open.drain(..open.len() - IDLE_CONNECTIONS);
    }
}

/// Runs all loops side by side. None waits as `Retry-After` asks it to.
pub(super) async fn run_loops(team: &Team) {
    const HISTORY: &str = "/orchestrator/v1/history/api/v1/namespaces/careless/configmaps/large-0";
    const SEARCH: &str = "/orchestrator/v1/logs?namespace=careless&grep=%5Cw%7B9%7D%5Cs%5Cd%7B9%7D";
    let body = large(0);
    let event = json!({
        "metadata": {"generateName": "flood-"}, "message": "x".repeat(1000),
        "involvedObject": {"kind": "Pod", "namespace": "careless", "name": "app"},
    });
    let request = async |client: &Client, name: &str, nth: usize| match name {
        "rewrites" => rewrite(client, nth).await,
        "bodies" => client.write(Method::PUT, "configmaps/large-0?dryRun=All", body.clone()).await,
        "events" => client.write(Method::POST, "events", event.to_string()).await,
        "lists" => client.get("configmaps").await,
        "tails" => client.get("pods/app/log?tailLines=10").await,
        "history" => client.get(&format!("{HISTORY}?limit=2")).await,
        _ => client.get(SEARCH).await,
    };
    let run = async |(account, (name, at_once)): (usize, (&str, usize))| {
        let (client, mut ticks) = (team.connect(account).await, interval(PERIOD));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for _ in 0..ROUNDS_MAX {
            ticks.tick().await;
            let requests = (0..at_once).map(|nth| request(&client, name, nth));
            for refusal in join_all(requests).await.into_iter().filter_map(Result::err) {
                assert!(refusal.starts_with("429 "), "{name}: {refusal}");
            }
        }
    };
    let loops = [
        ("rewrites", OBJECTS),
        ("bodies", 4),
        ("events", 50),
        ("lists", 2),
        ("tails", 1),
        ("history", 4),
        ("searches", 4),
    ];
    join_all(loops.into_iter().enumerate().map(run)).await;
}
