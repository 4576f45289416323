//! What an operator does to a cluster of three processes: found it, restore it, repair it, move it.

mod addresses;
mod connections;
mod discovery;
mod history;
mod managed;
mod moving;
mod recovery;
mod upgrade;

use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use tests::process::{Process, eventually};
use tests::server::free_port;
use tests::world::run;
use tests::{http, tools};

const READY: &str = "ready to serve client requests";

/// Members `m0`, `m1`, ... with their data directories in one working directory.
struct Members {
    running: [Option<Process>; 4],
    dir: tempfile::TempDir,
    program: PathBuf,
    clients: [String; 4],
    peers: [String; 4],
    /// How many are in `--initial-cluster`; 0 leaves the flag out.
    listed: usize,
    starts: usize,
}

impl Members {
    /// None where etcd 3.7's programs are missing.
    fn new() -> Option<Self> {
        if tools::theirs("etcdctl-3.7").is_none() {
            tests::skip("members", "needs etcd 3.7");
            return None;
        }
        Some(Self {
            running: Default::default(),
            dir: tempfile::tempdir().expect("a temporary folder can be made"),
            program: tools::ours("store"),
            clients: [(); 4].map(|()| format!("127.0.0.1:{}", free_port())),
            peers: [(); 4].map(|()| format!("http://127.0.0.1:{}", free_port())),
            listed: 3,
            starts: 0,
        })
    }

    fn command(&self, program: PathBuf, line: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.dir.path()).args(line.split_whitespace());
        command
    }

    /// The flags that a start and a restore share.
    fn identity(&self, nth: usize) -> String {
        let all: Vec<_> =
            (0..self.listed).map(|nth| format!("m{nth}={}", self.peers[nth])).collect();
        let (all, own) = (all.join(","), &self.peers[nth]);
        format!(
            "--name=m{nth} --data-dir=m{nth} --initial-cluster={all} --initial-advertise-peer-urls={own}"
        )
    }

    fn flags(&self, nth: usize, extra: &str) -> String {
        let (identity, client, peer) = (self.identity(nth), &self.clients[nth], &self.peers[nth]);
        format!(
            "{identity} --listen-peer-urls={peer} --listen-client-urls=http://{client} \
             --advertise-client-urls=http://{client} --heartbeat-interval=50 \
             --election-timeout=500 {extra}"
        )
    }

    fn spawn(&mut self, nth: usize, command: &mut Command) -> &mut Process {
        self.starts += 1;
        let log = self.dir.path().join(format!("{}.log", self.starts));
        self.running[nth].insert(Process::start(command, &log))
    }

    fn start(&mut self, nth: usize, extra: &str) -> &mut Process {
        self.spawn(nth, &mut self.command(self.program.clone(), &self.flags(nth, extra)))
    }

    fn start_three(&mut self, extra: &str) {
        for nth in 0..3 {
            self.start(nth, extra);
        }
        self.wait_ready();
    }

    fn wait_ready(&mut self) {
        self.running.iter_mut().flatten().for_each(|process| process.wait_for(READY, 0));
    }

    fn stop(&mut self, nth: usize) {
        self.running[nth].take().expect("it runs").stop();
    }

    fn is_refused(&mut self, nth: usize, extra: &str, reason: &str) {
        self.start(nth, extra);
        self.fails(nth, reason);
    }

    fn fails(&mut self, nth: usize, reason: &str) {
        let process = self.running[nth].as_mut().expect("it was started");
        let (ended, output) = (process.wait(), process.output());
        assert!(ended.code() == Some(1) && output.contains(reason), "{ended}: {output}");
        self.running[nth] = None;
    }

    fn offline(&self, line: &str) -> String {
        run(&mut self.command(tools::ours("store"), line))
    }

    fn etcdctl(&self, nth: usize, line: &str) -> Command {
        self.command(
            tools::required("etcdctl-3.7"),
            &format!("--endpoints={} {line}", self.clients[nth]),
        )
    }

    fn ctl(&self, nth: usize, line: &str) -> String {
        run(&mut self.etcdctl(nth, line)).trim().to_owned()
    }

    fn get(&self, nth: usize, key: &str) -> String {
        self.ctl(nth, &format!("get {key} --print-value-only"))
    }

    fn header(&self, nth: usize) -> Value {
        serde_json::from_str::<Value>(&self.ctl(nth, "get none -w json")).expect("JSON")["header"]
            .take()
    }

    fn id(&self, nth: usize) -> String {
        format!("{:x}", self.header(nth)["member_id"].as_u64().expect("a number"))
    }

    fn lose_disk(&self, nth: usize) {
        std::fs::remove_dir_all(self.dir.path().join(format!("m{nth}"))).expect("it had data");
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.running.iter().flatten().for_each(|process| eprintln!("{}", process.output()));
        }
    }
}

/// Goal: the peer port and the metrics tell an operator of the members; a learner is not ready, and one
/// that is removed ends for good, without an error.
#[test]
fn members_can_be_observed() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.start_three("");
    cluster.ctl(0, &format!("member add m3 --learner --peer-urls={}", cluster.peers[3]));
    cluster.listed = 4;
    cluster.start(3, "--initial-cluster-state=existing").wait_for(READY, 0);
    let page = |path| http::get(cluster.peers[3].trim_start_matches("http://"), path).1;
    let json = |path| serde_json::from_str::<Value>(&page(path)).expect("JSON");
    assert_eq!(json("/version")["etcdcluster"], "3.7.0");
    assert_eq!(json("/health?serializable=true")["health"], "true");
    assert_eq!(json("/raft/probing")["OK"], true);
    let members = json("/members").as_array().expect("a list").clone();
    assert!(members.len() == 4 && members.is_sorted_by_key(|member| member["id"].as_u64()));
    let learner = members.iter().find(|member| member["isLearner"] == true).expect("m3");
    let id = format!("{:x}", learner["id"].as_u64().expect("a number"));
    assert!(http::get(&cluster.clients[3], "/debug/vars").1.contains(&format!(r#""id":"{id}""#)));
    assert_eq!(http::get(&cluster.clients[3], "/readyz/non_learner").0, 503);
    eventually("the learner shows in the metrics", || {
        let page = http::get(&cluster.clients[0], "/metrics").1;
        let counts = |name| {
            page.lines()
                .any(|line| line.contains(name) && line.contains(&id) && !line.ends_with(" 0"))
        };
        let names = [
            "known_peers",
            "active_peers",
            "sent_bytes",
            "received_bytes",
            "trip_time_seconds_count",
        ];
        names.into_iter().all(counts).then_some(())
    });

    cluster.ctl(0, &format!("member remove {id}"));
    assert!(cluster.running[3].as_mut().expect("it ran").wait().success());
    let again = cluster.start(3, "--initial-cluster-state=existing");
    assert!(again.wait().success() && again.output().contains("permanently removed"));
}

/// Goal: what a cluster of this format has stored opens whole in every later release.
///
/// `members/cluster1.tar.gz` is never renewed. Its three members were killed; they hold what only a
/// cluster writes: forwarded entries, a removed member, one that joined (`m2`) and got a snapshot.
#[test]
fn the_data_of_a_cluster_open_whole() {
    let Some(mut cluster) = Members::new() else { return };
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/store/e2e/members/cluster1.tar.gz");
    run(cluster.command("tar".into(), "-xzf").arg(archive));
    cluster.peers = [0, 1, 2, 3].map(|nth| format!("unix://peer:{nth}"));
    let log = cluster.offline("dump-log -w json --data-dir m2");
    assert!(log.contains(r#""key":"aW4tdGhlLWxvZw==""#), "{log}");
    cluster.start_three("");
    for nth in 0..3 {
        assert_eq!(cluster.get(nth, "--prefix in-"), "snapshot\nlog");
        assert!(cluster.ctl(nth, "lease list").starts_with("found 1 leases"));
        assert_eq!(cluster.ctl(nth, "member list").matches(" started").count(), 3);
        cluster.ctl(nth, "put new 1");
    }
}
