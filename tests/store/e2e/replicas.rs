//! Three members as processes, asked by `etcdctl` as their users ask them, and killed.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use nix::sys::signal::Signal;
use tests::authority::Authority;
use tests::process::{Process, eventually};
use tests::server::free_port;
use tests::tools;

/// One member, and what it is started with.
struct Replica {
    process: Process,
    endpoint: String,
    arguments: Vec<String>,
    log: std::path::PathBuf,
}

impl Replica {
    fn start(arguments: Vec<String>, endpoint: String, log: std::path::PathBuf) -> Self {
        let process = Process::start(Command::new(tools::ours("store")).args(&arguments), &log);
        Self { process, endpoint, arguments, log }
    }

    fn start_again(&mut self) {
        let mut command = Command::new(tools::ours("store"));
        self.process = Process::start(command.args(&self.arguments), &self.log);
    }
}

/// They speak TLS among themselves.
fn start_three(dir: &Path) -> Vec<Replica> {
    let (ca, pair) = (dir.join("ca.pem"), dir.join("peer"));
    Authority::new(&ca).sign(&pair, |_| ());
    let peers =
        [free_port(), free_port(), free_port()].map(|port| format!("https://127.0.0.1:{port}"));
    let members = peers.iter().enumerate().map(|(nth, url)| format!("m{nth}={url}"));
    let members = members.collect::<Vec<_>>().join(",");
    let start = |(nth, peer): (usize, &String)| {
        let endpoint = format!("http://127.0.0.1:{}", free_port());
        let arguments = vec![
            format!("--name=m{nth}"),
            format!("--data-dir={}", dir.join(format!("m{nth}")).display()),
            format!("--initial-cluster={members}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--listen-peer-urls={peer}"),
            format!("--listen-client-urls={endpoint}"),
            format!("--advertise-client-urls={endpoint}"),
            format!("--peer-cert-file={}", pair.with_extension("pem").display()),
            format!("--peer-key-file={}", pair.with_extension("key").display()),
            format!("--peer-trusted-ca-file={}", ca.display()),
            "--peer-client-cert-auth".to_owned(),
            "--heartbeat-interval=50".to_owned(),
            "--election-timeout=500".to_owned(),
        ];
        Replica::start(arguments, endpoint, dir.join(format!("m{nth}.log")))
    };
    peers.iter().enumerate().map(start).collect()
}

/// What `etcdctl` prints, or nothing if it fails.
fn ctl(endpoints: &str, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(tools::theirs("etcdctl-3.7")?);
    let output = command.arg(format!("--endpoints={endpoints}")).args(arguments).output();
    let output = output.expect("etcdctl starts");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The columns of `etcdctl -w fields endpoint status` that a test needs, for each endpoint.
fn field(text: &str, name: &str) -> Vec<String> {
    let name = format!("\"{name}\" : ");
    text.lines().filter_map(|line| line.strip_prefix(&name)).map(str::to_owned).collect()
}

/// Goal: what was acknowledged survives `kill -9` of the leader, clients find another member, and all
/// members hold the same afterwards.
#[test]
fn a_killed_leader_takes_nothing_with_it() {
    if tools::theirs("etcdctl-3.7").is_none() {
        tests::skip("replicas", "needs etcdctl 3.7");
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let mut replicas = start_three(dir.path());
    let endpoints: Vec<String> = replicas.iter().map(|replica| replica.endpoint.clone()).collect();
    let all = endpoints.join(",");
    eventually("the cluster takes a write", || ctl(&all, &["put", "begin", "1"]));

    let (stop, written) = (AtomicBool::new(false), AtomicUsize::new(0));
    let write_on = || {
        let enough = written.load(Ordering::Relaxed) + 20;
        let is_enough = || (written.load(Ordering::Relaxed) >= enough).then_some(());
        eventually("writes are acknowledged", is_enough);
    };
    let (acknowledged, leader) = std::thread::scope(|scope| {
        let writers = endpoints.iter().enumerate().map(|(nth, endpoint)| {
            let (all, stop, written) = (format!("{endpoint},{all}"), &stop, &written);
            scope.spawn(move || {
                let keys = (0..).map(|number| format!("k{nth}-{number}"));
                let running = keys.take_while(|_| !stop.load(Ordering::Relaxed));
                running
                    .filter(|key| ctl(&all, &["put", key, "value"]).is_some())
                    .inspect(|_| {
                        written.fetch_add(1, Ordering::Relaxed);
                    })
                    .collect::<Vec<_>>()
            })
        });
        let writers: Vec<_> = writers.collect();
        let leader = eventually("a member leads", || {
            let status = ctl(&all, &["endpoint", "status", "-w", "fields"])?;
            let (members, leaders) = (field(&status, "MemberID"), field(&status, "Leader"));
            members.iter().position(|id| *id == leaders[0])
        });
        write_on();
        replicas[leader].process.kill();
        let living: Vec<_> = endpoints
            .iter()
            .enumerate()
            .filter(|(nth, _)| *nth != leader)
            .map(|(_, url)| url)
            .collect();
        eventually("the others go on", || ctl(living[0], &["put", "after", "1"]));
        write_on();
        stop.store(true, Ordering::Relaxed);
        let keys = writers.into_iter().flat_map(|writer| writer.join().expect("a writer ends"));
        (keys.collect::<Vec<_>>(), leader)
    });

    replicas[leader].start_again();
    let endpoint = &endpoints[leader];
    let held = eventually("the killed member is back", || {
        ctl(endpoint, &["get", "--prefix", "k", "--keys-only"])
    });
    let held: std::collections::HashSet<&str> = held.lines().collect();
    let lost: Vec<_> = acknowledged.iter().filter(|key| !held.contains(key.as_str())).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    eventually("all hold the same", || {
        let hashes = field(&ctl(&all, &["endpoint", "hashkv", "-w", "fields"])?, "Hash");
        (hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0])).then_some(())
    });
    for replica in &mut replicas {
        // It ends as etcd does: by the signal that it was told with.
        let ended = replica.process.stop().signal();
        assert_eq!(ended, Some(Signal::SIGTERM as i32), "{}", replica.process.output());
    }
}

/// Stops a member, flips a bit in the middle of its newest history file, and starts it again.
fn flip_bit(replica: &mut Replica) {
    replica.process.stop();
    let database = replica.log.with_extension("").join("member/db");
    let files = std::fs::read_dir(database).expect("is there").flatten().map(|file| file.path());
    let newest = files.filter(|path| path.extension() == Some("history".as_ref())).max();
    let path = newest.expect("a stop writes the history");
    let mut bytes = std::fs::read(&path).expect("is ours");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path, bytes).expect("is ours");
    replica.start_again();
}

/// Goal: a member whose file is damaged gets new files by itself, and stays the same member. Method:
/// a read finds the damage of one member, and a write that needs the value finds that of another.
#[test]
fn a_damaged_member_repairs_itself() {
    const REPAIRED: &str = "replaced this member's damaged files";
    if tools::theirs("etcdctl-3.7").is_none() {
        return tests::skip("replicas", "needs etcdctl 3.7");
    }
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let mut replicas = start_three(dir.path());
    let endpoints: Vec<String> = replicas.iter().map(|replica| replica.endpoint.clone()).collect();
    let (all, value) = (endpoints.join(","), "long enough for the history alone ".repeat(4));
    let serves_value = |endpoint: &str| {
        let read = eventually("the key is read", || ctl(endpoint, &["get", "key"]));
        assert_eq!(read, format!("key\n{value}\n"));
    };
    eventually("the cluster takes a write", || ctl(&all, &["put", "key", &value]));
    endpoints.iter().for_each(|endpoint| serves_value(endpoint));
    let members = ctl(&all, &["member", "list"]).expect("they are listed");

    flip_bit(&mut replicas[0]);
    serves_value(&endpoints[0]);
    assert!(replicas[0].process.output().contains(REPAIRED));

    flip_bit(&mut replicas[1]);
    eventually("it is back", || ctl(&endpoints[1], &["get", "other"]));
    // Keeping the value means reading it.
    eventually("the write is taken", || ctl(&endpoints[2], &["put", "key", "--ignore-value"]));
    replicas[1].process.wait_for("the store cannot go on with these files", 0);
    serves_value(&endpoints[1]);
    assert!(replicas[1].process.output().contains(REPAIRED));

    assert_eq!(ctl(&all, &["member", "list"]), Some(members));
    assert!(ctl(&all, &["endpoint", "health"]).is_some());
    let hashes = ctl(&all, &["endpoint", "hashkv", "-w", "fields"]).expect("all answer");
    let hashes = field(&hashes, "Hash");
    assert_eq!(hashes, [hashes[0].as_str(); 3]);
}
