//! Three members back up through changes of leader.

use std::fs::File;
use std::sync::atomic::AtomicBool;

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;
use proto::etcdserverpb::{PutRequest, kv_client::KvClient};
use tests::process::Process;
use tests::server::free_port;
use tests::world::World;
use tonic::transport::Channel;

use super::*;

const READY: &str = "ready to serve client requests";

struct Members<'a> {
    site: &'a Site,
    clients: [Client; 3],
    peers: [String; 3],
    running: [Option<Process>; 3],
    starts: usize,
}

impl<'a> Members<'a> {
    fn new(site: &'a Site) -> Self {
        let address = || format!("127.0.0.1:{}", free_port());
        let clients = [(); 3].map(|()| Client { endpoint: address(), token: None });
        let peers = [(); 3].map(|()| format!("http://{}", address()));
        Self { site, clients, peers, running: Default::default(), starts: 0 }
    }

    /// The flags that a start and a restore share.
    fn identity(&self, nth: usize) -> String {
        let [a, b, c] = &self.peers;
        format!(
            "--name=m{nth} --data-dir=m{nth} --initial-cluster=m0={a},m1={b},m2={c} \
             --initial-advertise-peer-urls={}",
            self.peers[nth]
        )
    }

    /// `extra` comes last, and may name another place.
    fn start(&mut self, nth: usize, extra: &str) {
        self.start_with_only(nth, &format!("{} {QUICK} {extra}", self.site.place));
    }

    fn start_with_only(&mut self, nth: usize, extra: &str) {
        let (identity, client) = (self.identity(nth), &self.clients[nth].endpoint);
        let flags = format!(
            "{identity} --listen-peer-urls={} --listen-client-urls=http://{client} \
             --advertise-client-urls=http://{client} --heartbeat-interval=50 --election-timeout=500",
            self.peers[nth]
        );
        let mut command = Command::new(tools::ours("store"));
        command.current_dir(self.site.dir.path()).args(flags.split_whitespace());
        self.starts += 1;
        let log = self.site.path(&format!("{}.log", self.starts));
        self.running[nth] = Some(Process::start(command.args(extra.split_whitespace()), &log));
    }

    fn wait_ready(&mut self) {
        self.running.iter_mut().flatten().for_each(|process| process.wait_for(READY, 0));
    }

    /// Puts, waits until a member other than `except` has saved that, and returns the member.
    fn save(&self, except: Option<usize>) -> usize {
        let asked = || (0..3).filter(|nth| Some(*nth) != except);
        let put = json!({"key": encode("mark")});
        let answer = eventually("a put", || {
            asked().find_map(|nth| self.clients[nth].try_call("kv/put", &put).ok())
        });
        let has_saved =
            |nth: &usize| self.clients[*nth].metric("saved_revision") >= revision(&answer) as f64;
        eventually("the leader saves it", || asked().find(has_saved))
    }
}

impl Drop for Members<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.running.iter().flatten().for_each(|process| eprintln!("{}", process.output()));
        }
    }
}

/// Puts at one member for as long as `is_running`, whether or not that member is there.
fn write(endpoint: &str, is_running: &AtomicBool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let channel = Channel::from_shared(format!("http://{endpoint}")).expect("a URL");
        let mut kv =
            KvClient::new(channel.timeout(std::time::Duration::from_secs(1)).connect_lazy());
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(5));
        for n in (0..100_000).take_while(|_| is_running.load(Ordering::Relaxed)) {
            pace.tick().await;
            let (key, value) = (format!("key{}", n % 50).into(), noise(200).into());
            // A put that fails may have been applied or not, and both are fine.
            let _ = kv.put(PutRequest { key, value, ..PutRequest::default() }).await;
        }
    });
}

/// Ends the writers, also when the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Kills, freezes and stops the leader in turn, under load. A frozen one wakes up as a second writer.
fn change_leaders(members: &mut Members<'_>, rounds: usize, flags: &dyn Fn(usize) -> String) {
    (0..3).for_each(|nth| members.start(nth, &flags(nth)));
    members.wait_ready();
    // The backup holds no revision before its first snapshot.
    members.save(None);

    let (is_running, clients) = (AtomicBool::new(true), members.clients.clone());
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_running);
        for client in &clients {
            scope.spawn(|| write(&client.endpoint, &is_running));
        }
        for signal in
            [Signal::SIGKILL, Signal::SIGSTOP, Signal::SIGTERM].iter().cycle().take(rounds)
        {
            let leader = members.save(None);
            let mut process = members.running[leader].take().expect("it runs");
            process.signal(*signal);
            members.save(Some(leader));
            if *signal == Signal::SIGSTOP {
                process.signal(Signal::SIGCONT);
                members.running[leader] = Some(process);
            } else {
                process.wait();
                members.start(leader, &flags(leader));
                members.wait_ready();
            }
        }
    });
}

/// Goal: against a real S3 server the backup has no gap through all changes of leader. After all
/// members are lost, three restored ones agree, also if the last is restored while the others run.
#[test]
#[ignore = "suite store-backup"]
fn long_three_members_back_up_to_s3_and_come_back() {
    const TEST: &str = "long_three_members_back_up_to_s3_and_come_back";
    if !tests::root(TEST) {
        return;
    }
    let Some(weed) = tools::theirs("weed") else { return tests::skip(TEST, "needs SeaweedFS") };
    let (world, dir) = (World::new("store-backup"), tempfile::tempdir().expect("a folder"));
    let _s3 = tests::s3::start(&weed, &world, dir.path());
    setns(File::open(world.path()).expect("it exists"), CloneFlags::CLONE_NEWNET).expect("as root");
    let ca = dir.path().join("ca.pem");
    let site = Site::in_s3(&format!(
        "--backup-s3-endpoint=127.0.0.1:8333 --backup-s3-ca-file={}",
        ca.display()
    ));
    let mut members = Members::new(&site);
    change_leaders(&mut members, 9, &|_| {
        "--backup-interval=100ms --backup-snapshot-interval=3s".into()
    });
    let leader = members.clients[members.save(None)].clone();
    let newest = leader.save("last", "saved");
    let hashes = Vec::from_iter((1..=10).map(|n| leader.hash(newest * n / 10)));
    members.running = Default::default();

    assert_eq!(site.json("backup verify")["gaps"], 0);
    for hash in hashes {
        assert_eq!(site.restored_hash(&format!("--revision={}", hash.0)), hash);
    }
    (0..3).for_each(|nth| std::fs::remove_dir_all(site.path(&format!("m{nth}"))).expect("data"));
    let mut printed = String::new();
    for nth in 0..2 {
        printed =
            site.run(&format!("snapshot restore {}", members.identity(nth))).expect("restored");
    }
    (0..2).for_each(|nth| members.start(nth, ""));
    members.wait_ready();
    members.save(Some(2));
    let (_, same_point) = printed.split_once("other members with:").expect("it names the flags");
    site.run(&format!("snapshot restore {} {same_point}", members.identity(2))).expect("restored");
    members.start(2, "");
    members.wait_ready();
    let revision = members.clients[2].put("after", "the restore");
    for client in &members.clients {
        assert_eq!(client.get("last").as_deref(), Some("saved"));
        assert_eq!(client.hash(revision), members.clients[2].hash(revision));
    }
}

/// Goal: where members do not share a folder, each that has led has a valid backup of its own.
#[test]
#[ignore = "suite store-backup"]
fn long_members_with_folders_of_their_own_each_have_a_backup() {
    let (site, own) = (Site::new(), [(); 3].map(|()| Site::new()));
    let mut members = Members::new(&site);
    change_leaders(&mut members, 6, &|nth| own[nth].place.clone());
    let leader = members.save(None);
    let written = Vec::from_iter(own.iter().filter(|site| site.folder().exists()));
    assert!(written.len() >= 2);
    for site in written {
        let verified = site.json("backup verify");
        let hash = members.clients[leader].hash(number(&verified["newest"]["revision"]));
        assert_eq!(number(&verified["hash"]), hash.1);
    }
}

/// Goal: the next leader continues without a gap.
#[test]
fn the_backup_goes_on_after_the_leader_is_killed() {
    let site = Site::new();
    let mut members = Members::new(&site);
    change_leaders(&mut members, 1, &|_| String::new());
    let leader = &members.clients[members.save(None)];
    let hash = leader.hash(leader.save("last", ""));
    assert_eq!(site.windows().len(), 1);
    assert_eq!(site.restored_hash(&format!("--revision={}", hash.0)), hash);
}

/// Goal: a leader that has never seen its predecessor write does not wait for that one's silence.
#[test]
fn a_restarted_member_takes_over_the_backup_at_once() {
    const WRITES: &str = "this member writes the backup";
    // The silence would have to last three minutes.
    const SLOW: &str = "--backup-interval=60s";
    let site = Site::new();
    let mut members = Members::new(&site);
    (0..3).for_each(|nth| members.start(nth, SLOW));
    let writer = |members: &Members<'_>| {
        let has_written =
            |it: &Option<Process>| it.as_ref().is_some_and(|it| it.output().contains(WRITES));
        eventually("a member writes", || members.running.iter().position(has_written))
    };
    let first = writer(&members);

    for nth in (0..3).filter(|nth| *nth != first) {
        members.running[nth].take().expect("it runs").stop();
        members.start(nth, SLOW);
        members.running[nth].as_mut().expect("it runs").wait_for("this cluster is no copy", 0);
    }
    members.running[first].take().expect("it runs").kill();
    writer(&members);
}

/// Goal: the lag of a backup that fails does not begin anew when all members restart.
#[test]
fn the_lag_outlasts_a_restart() {
    let site = Site::new();
    let mut server = site.start("data", "");
    let client = Client::of(&server);
    client.save("k", "saved");
    std::fs::rename(site.folder(), site.path("away")).expect("it is there");
    std::fs::write(site.folder(), "no folder").expect("room");
    client.put("k", "unsaved");
    // The leader reports within three seconds after a change is overdue.
    client.wait_for_metric("lag_seconds", 7.0);

    server.process.stop();
    server.restart();
    let restarted = std::time::Instant::now();
    let is_older = || client.metric("lag_seconds") > restarted.elapsed().as_secs_f64() + 6.0;
    eventually("the lag is the cluster's", || is_older().then_some(()));
}

/// Goal: a leader without the flags backs up. While it lacks a secret, every member says so.
#[test]
#[ignore = "suite store-backup"]
fn long_a_leader_without_the_flags_backs_up_or_all_members_warn() {
    let site = Site::new();
    let mut members = Members::new(&site);
    let passphrase = site.passphrase("secret");
    (0..2).for_each(|nth| members.start(nth, &passphrase));
    members.wait_ready();
    members.save(Some(2));
    std::fs::remove_file(site.path("secret")).expect("it was written");
    members.start_with_only(2, "");
    members.wait_ready();

    let status = members.clients[2].call("maintenance/status", json!({}));
    let target = json!({"targetID": status["header"]["member_id"]});
    let transfer =
        |client: &Client| client.try_call("maintenance/transfer-leadership", &target).ok();
    eventually("the third member leads", || members.clients.iter().find_map(transfer));
    for (client, process) in members.clients.iter().zip(members.running.iter_mut().flatten()) {
        client.wait_for_metric("failing", 1.0);
        // The former leader goes on saving for a moment after it has handed over.
        eventually("a change stays unsaved", || {
            client.put("k", "not saved");
            (client.metric("lag_seconds") >= 1.0).then_some(())
        });
        process.wait_for("cannot read the passphrase", 0);
    }

    site.passphrase("secret");
    members.clients[2].save("k", "saved");
    assert_eq!((site.windows().len(), value(&site, &passphrase)), (1, "saved".to_owned()));
    let is_well = |client: &Client| client.metric("failing") + client.metric("lag_seconds") == 0.0;
    eventually("all members know", || members.clients.iter().all(is_well).then_some(()));
}

/// Goal: a leader that runs on while the backup is turned off and on reads the new passphrase.
#[test]
fn a_running_leader_takes_the_new_passphrase() {
    let site = Site::new();
    let mut members = Members::new(&site);
    let passphrase = site.passphrase("secret");
    (0..3).for_each(|nth| members.start(nth, &passphrase));
    members.wait_ready();
    let follower = (members.save(None) + 1) % 3;

    members.running[follower] = None;
    members.start_with_only(follower, "--backup-url=None");
    members.running.iter_mut().flatten().for_each(|it| it.wait_for("backup is turned off", 0));
    std::fs::write(site.path("secret"), "another").expect("the folder is ours");
    members.running[follower] = None;
    members.start(follower, &passphrase);
    members.wait_ready();
    members.save(None);

    let [_, new] = site.timelines().try_into().expect("two timelines");
    site.run(&format!("backup verify {passphrase} --timeline={new}")).expect("it opens");
}
