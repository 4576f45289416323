//! The move from a real etcd: the check, the preparation, and the first start of a cluster.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use serde_json::Value;
use tests::process::{Process, eventually};
use tests::server::{Program, Server, free_port};
use tests::tools;
use tests::world::{assert_error, text};

use super::full_disk::Volume;
use super::snapshot::{Tools, contents, fill, good, json, path, run};

const FALLBACK: &str = "the preparation cannot be used";
const CORRUPTION_CHECK: &str = "--feature-gates=InitialCorruptCheck=true";

fn store(args: &[&str]) -> Command {
    let mut command = Command::new(tools::ours("store"));
    command.args(args);
    command
}

/// A step of `store move` for a running etcd.
fn beside(etcd: &Server, step: &str) -> Command {
    store(&["move", step, "--pid", &etcd.process.pid().to_string()])
}

fn status(tools: &Tools, server: &Server) -> Value {
    json(&tools.ctl(server, &["endpoint", "status", "-w", "json"]))[0]["Status"].take()
}

fn revision(tools: &Tools, server: &Server) -> i64 {
    status(tools, server)["header"]["revision"].as_i64().expect("a number")
}

fn is_leader(tools: &Tools, server: &Server) -> bool {
    let status = status(tools, server);
    status["leader"] == status["header"]["member_id"]
}

/// Starts the store in the place of stopped members, and waits until all serve.
fn switch(members: &mut [Server]) {
    let logged: Vec<_> = members.iter().map(|member| member.process.output().len()).collect();
    for member in &mut *members {
        member.start_as(Program::Ours);
    }
    for (member, from) in members.iter_mut().zip(logged) {
        member.process.wait_for("ready to serve client requests", from);
    }
}

fn start_three(tools: &Tools, dir: &Path) -> Vec<Server> {
    Server::start_cluster(&Program::Peer(tools.etcd.clone()), dir, 3, &[])
}

#[test]
fn the_check_names_all_obstacles_at_once() {
    let Some(tools) = Tools::find("moving::the_check_names_all_obstacles_at_once") else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let etcd = Server::start(Program::Peer(tools.etcd.clone()), &data, &[]);
    // A defragmentation makes etcd commit its database.
    tools.ctl(&etcd, &["defrag"]);
    let said = good(&mut beside(&etcd, "check"));
    assert!(said.contains("pause") && said.contains("nothing stops"), "{said}");
    assert_eq!(fs::read_dir(data.join("member")).expect("etcd's").count(), 2, "nothing is left");
    tools.ctl(&etcd, &["put", "large", &"v".repeat(2000)]);

    let url = format!("--peer-urls=http://127.0.0.1:{}", free_port());
    tools.ctl(&etcd, &["member", "add", "second", "--learner", &url]);
    tools.ctl(&etcd, &["defrag"]);
    let flags =
        ["--no-such", "1", "--data-dir", path(&data), "--nor-this", "--quota-backend-bytes=1000"];
    let output = run(store(&["move", "check", "--"]).args(flags));
    assert_eq!(output.status.code(), Some(1));
    for obstacle in ["-no-such", "-nor-this", "with a learner", "raise --quota-backend-bytes"] {
        assert!(text(&output).contains(obstacle), "{obstacle}: {}", text(&output));
    }
}

#[test]
fn the_check_goes_on_after_the_errors_of_a_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = "\
data-dir: data
snapshot-count: many
max-txn-ops: few
cipher-suites: [TLS_RSA_WITH_RC4_128_SHA, TLS_RSA_WITH_AES_128_CBC_SHA]
heartbeat-interval: 900
listen-client-urls: https://127.0.0.1:0
advertise-client-urls: https://127.0.0.1:0
client-transport-security: {cert-file: no.crt, key-file: no.key, trusted-ca-file: no.ca}
";
    fs::write(dir.path().join("etcd.yml"), config).expect("room");
    for folder in ["data/member/snap", "data/member/wal"] {
        fs::create_dir_all(dir.path().join(folder)).expect("room");
    }
    fs::write(dir.path().join("data/member/snap/db"), "damaged").expect("room");

    let output = run(store(&["move", "check", "--", "--config-file=etcd.yml"]).current_dir(&dir));
    assert_eq!(output.status.code(), Some(1));
    let options = ["snapshot-count", "max-txn-ops", "_RC4_", "_CBC_", "900ms"];
    let files = ["no.crt", "no.key", "no.ca", "not an etcd database", "no etcd write-ahead log"];
    for obstacle in options.into_iter().chain(files) {
        assert_eq!(text(&output).matches(obstacle).count(), 1, "{obstacle}: {}", text(&output));
    }
}

#[test]
fn the_check_names_both_a_bad_compaction_mode_and_a_bad_retention() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--auto-compaction-mode=often", "--auto-compaction-retention=long"];
    let output = run(store(&["move", "check", "--"]).args(flags).current_dir(&dir));
    assert_eq!(output.status.code(), Some(1));
    for obstacle in [r#"auto-compaction-mode "often""#, r#"auto-compaction-retention "long""#] {
        assert_eq!(text(&output).matches(obstacle).count(), 1, "{obstacle}: {}", text(&output));
    }
}

#[test]
fn a_preparation_follows_etcd_until_it_stops_or_the_store_starts() {
    let test = "moving::a_preparation_follows_etcd_until_it_stops_or_the_store_starts";
    let Some(tools) = Tools::find(test) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let mut server = Server::start(Program::Peer(tools.etcd.clone()), &data, &[]);
    let follow = |log: &str| {
        let mut command = store(&["move", "prepare", "--follow", "--", "--data-dir", path(&data)]);
        let mut process = Process::start(&mut command, &dir.path().join(log));
        process.wait_for("etcd can be stopped now", 0);
        process
    };

    // The defragmentation replaces etcd's file, and `fill` compacts.
    let mut first = follow("first");
    assert_error(&run(&mut beside(&server, "prepare")), "in use by another `store move prepare`");
    tools.ctl(&server, &["defrag"]);
    let leases = fill(&tools, &server);
    let now = revision(&tools, &server);
    let expected = contents(&tools, &server, now, &leases);
    server.process.stop();
    assert!(first.wait().success());
    assert!(first.output().contains(&format!("up to revision {now}:")), "{}", first.output());

    let mut second = follow("second");
    let logged = server.process.output().len();
    switch(std::slice::from_mut(&mut server));
    assert!(second.wait().success());
    assert!(second.output().contains("the store has started"), "{}", second.output());
    for whole_read in [FALLBACK, "comparing all keys"] {
        assert!(!server.process.output().contains(whole_read));
    }
    let log = server.process.output().split_off(logged);
    assert!(log.lines().all(|line| line.starts_with('{')), "{log}");
    assert_eq!(contents(&tools, &server, now, &leases), expected);
}

#[test]
fn prepared_and_rest_equal_the_whole() {
    let Some(tools) = Tools::find("moving::prepared_and_rest_equal_the_whole") else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let [data, copy, imported] = ["data", "copy", "imported"].map(|name| dir.path().join(name));
    let mut server = Server::start(Program::Peer(tools.etcd.clone()), &data, &[]);
    for key in ["gone/for-good", "gone/and-back", "stays"] {
        tools.ctl(&server, &["put", key, "old"]);
        tools.ctl(&server, &["defrag"]);
        assert!(good(&mut beside(&server, "prepare")).contains(": 1 new versions"));
    }

    // The compaction in `fill` removes these tombstones.
    tools.ctl(&server, &["del", "--prefix", "gone/"]);
    let leases = fill(&tools, &server);
    tools.ctl(&server, &["put", "gone/and-back", "new"]);
    let now = revision(&tools, &server);
    let expected = contents(&tools, &server, now, &leases);
    server.process.stop();
    good(Command::new("cp").args(["-a", path(&data), path(&copy)]));
    good(&mut store(&["import", path(&data), "--data-dir", path(&imported)]));

    switch(std::slice::from_mut(&mut server));
    let foreign = Server::start(Program::Ours, &copy, &[]);
    let whole = Server::start(Program::Ours, &imported, &[]);
    assert!(!server.process.output().contains(FALLBACK));
    assert!(foreign.process.output().contains(FALLBACK));
    for each in [&server, &foreign, &whole] {
        assert_eq!(contents(&tools, each, now, &leases), expected);
    }
}

#[test]
fn killed_preparations_do_no_harm() {
    let Some(tools) = Tools::find("moving::killed_preparations_do_no_harm") else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let mut server = Server::start(Program::Peer(tools.etcd.clone()), &data, &[]);
    let began = Instant::now();
    good(&mut beside(&server, "prepare"));
    let whole_run = began.elapsed();

    for nth in (0..21_u32).rev() {
        tools.ctl(&server, &["put", &format!("key/{}", nth % 5), &"v".repeat(50_000)]);
        let mut prepare = Process::start(&mut beside(&server, "prepare"), &dir.path().join("log"));
        std::thread::sleep(whole_run * nth / 20);
        prepare.kill();
    }
    let now = revision(&tools, &server);
    let expected = contents(&tools, &server, now, &[]);
    server.process.stop();

    switch(std::slice::from_mut(&mut server));
    assert!(!server.process.output().contains(FALLBACK));
    assert_eq!(contents(&tools, &server, now, &[]), expected);
}

#[test]
fn a_preparation_respects_the_owner_the_lock_and_the_disk() {
    let test = "moving::a_preparation_respects_the_owner_the_lock_and_the_disk";
    let Some(tools) = Tools::find(test) else { return };
    if !tests::root(test) {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let [data, small] = ["data", "small"].map(|name| dir.path().join(name));
    Server::start(Program::Peer(tools.etcd.clone()), &data, &[]).process.stop();
    let prepare =
        |data: &Path| store(&["move", "prepare", "--timeout=1ms", "--", "--data-dir", path(data)]);

    let _volume = Volume::new(&small);
    good(Command::new("cp").args(["-a", "--sparse=always"]).arg(data.join("member")).arg(&small));
    assert_error(&run(&mut prepare(&small)), "must be free");
    assert!(!small.join("member/db.prepared").exists());

    // The directory above stays closed to the owner.
    good(Command::new("chown").args(["-R", "65532:65532"]).arg(data.join("member")));
    good(&mut prepare(&data));
    let file = fs::metadata(data.join("member/db.prepared/state.redb")).expect("it is prepared");
    assert_eq!((file.uid(), file.gid()), (65532, 65532));

    let member = fs::File::open(data.join("member")).expect("it is there");
    member.lock().expect("as a take-over does");
    assert_error(&run(&mut prepare(&data)), "in use");
}

#[test]
fn a_member_that_stopped_early_fetches_the_last_writes() {
    let test = "moving::a_member_that_stopped_early_fetches_the_last_writes";
    let Some(tools) = Tools::find(test) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let mut members = start_three(&tools, dir.path());
    members.sort_by_cached_key(|member| is_leader(&tools, member));
    tools.ctl(&members[0], &["put", "early", "1"]);
    good(&mut beside(&members[0], "prepare"));
    members[0].process.stop();
    for nth in 0..21 {
        tools.ctl(&members[1], &["put", "late", &nth.to_string()]);
    }
    let now = revision(&tools, &members[1]);
    let expected = contents(&tools, &members[1], now, &[]);
    members[2].process.stop();
    members[1].process.stop();

    switch(&mut members);
    for member in &members {
        assert_eq!(contents(&tools, member, now, &[]), expected);
    }
    assert!(!members[0].process.output().contains("installed the snapshot"));
}

#[test]
fn a_killed_cluster_loses_no_write() {
    let Some(tools) = Tools::find("moving::a_killed_cluster_loses_no_write") else { return };
    let dir = tempfile::tempdir().expect("a directory");
    // Only a delete, a defragmentation or a stop makes etcd commit its database.
    let etcd = Program::Peer(tools.etcd.clone());
    let mut members = Server::start_cluster(&etcd, dir.path(), 3, &["--backend-batch-interval=1h"]);
    tools.ctl(&members[0], &["put", "committed", "1"]);
    for member in &members {
        tools.ctl(member, &["get", "committed"]);
        tools.ctl(member, &["defrag"]);
    }
    let granted = json(&tools.ctl(&members[1], &["lease", "grant", "600", "-w", "json"]));
    let lease = format!("--lease={:x}", granted["ID"].as_i64().expect("an id"));
    tools.ctl(&members[2], &["put", "logged", "2", &lease]);
    let expected = tools.ctl(&members[2], &["get", "--prefix", "", "-w", "json"]);
    members.iter_mut().for_each(|member| member.process.kill());

    switch(&mut members);
    for member in &members {
        let found = tools.ctl(member, &["get", "--prefix", "", "-w", "json"]);
        assert_eq!(json(&found)["kvs"], json(&expected)["kvs"]);
    }
}

#[test]
fn etcds_log_is_not_applied_to_restored_data() {
    let Some(tools) = Tools::find("moving::etcds_log_is_not_applied_to_restored_data") else {
        return;
    };
    let dir = tempfile::tempdir().expect("a directory");
    let [data, wal, backup] = ["data", "wal", "backup"].map(|name| dir.path().join(name));
    let etcd = Program::Peer(tools.etcd.clone());
    let mut server = Server::start(etcd, &data, &["--wal-dir", path(&wal)]);
    tools.ctl(&server, &["put", "key", "saved"]);
    tools.ctl(&server, &["snapshot", "save", path(&backup)]);
    tools.ctl(&server, &["put", "key", "discarded"]);
    let list = tools.ctl(&server, &["member", "list"]);
    server.process.stop();

    // The columns are id, status, name and peer URL. The restore gives the same ids.
    let row = Vec::from_iter(list.split(", "));
    fs::remove_dir_all(&data).expect("it is stopped");
    let mut restore = store(&["snapshot", "restore", path(&backup), "--data-dir", path(&data)]);
    restore.args(["--name", row[2], "--initial-advertise-peer-urls", row[3]]);
    good(restore.args(["--initial-cluster", &row[2..4].join("=")]));
    switch(std::slice::from_mut(&mut server));
    assert_eq!(tools.ctl(&server, &["get", "key"]), "key\nsaved\n");
}

#[test]
fn etcd_starts_again_until_all_members_have_converted() {
    let test = "moving::etcd_starts_again_until_all_members_have_converted";
    let Some(tools) = Tools::find(test) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let mut members = start_three(&tools, dir.path());
    tools.ctl(&members[0], &["put", "before", "1"]);
    for member in &mut *members {
        member.process.stop();
    }

    // The third machine is lost.
    let survivors = &mut members[..2];
    survivors.iter_mut().for_each(|member| member.start_as(Program::Ours));
    for member in &mut *survivors {
        member.process.wait_for("`etcdctl member remove` it", 0);
    }
    for member in &mut *survivors {
        member.process.stop();
        member.start_as(Program::Peer(tools.etcd.clone()));
    }
    let ctl = |args: &[&str]| {
        let mut command = Command::new(&tools.etcdctl);
        run(command.arg(format!("--endpoints={}", survivors[0].endpoint)).args(args))
    };
    eventually("etcd serves", || ctl(&["put", "between", "2"]).status.success().then_some(()));
    let list = tools.ctl(&survivors[0], &["member", "list"]);
    let lost = list.lines().find(|row| row.contains(", m2,")).and_then(|row| row.split(',').next());
    tools.ctl(&survivors[0], &["member", "remove", lost.expect("it is listed")]);
    tools.ctl(&survivors[1], &["put", "last", "3"]);
    tools.ctl(&survivors[0], &["get", "last"]);
    for member in &mut *survivors {
        member.process.stop();
    }

    switch(survivors);
    let expected = "before\n1\nbetween\n2\nlast\n3\n";
    assert_eq!(tools.ctl(&survivors[0], &["get", "--prefix", ""]), expected);
}

#[test]
fn only_the_first_start_serves_before_its_corruption_check() {
    const PASSED: &str = "initial corruption checking passed";
    let test = "moving::only_the_first_start_serves_before_its_corruption_check";
    let Some(tools) = Tools::find(test) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let etcd = Program::Peer(tools.etcd.clone());
    let mut server = Server::start(etcd, &dir.path().join("data"), &[CORRUPTION_CHECK]);
    tools.ctl(&server, &["put", "key", "value"]);

    for is_first in [true, false] {
        server.process.stop();
        let logged = server.process.output().len();
        switch(std::slice::from_mut(&mut server));
        server.process.wait_for(PASSED, logged);

        let log = server.process.output().split_off(logged);
        assert_eq!(log.find("ready to serve") < log.find(PASSED), is_first, "{log}");
    }
}

#[test]
fn the_deferred_corruption_check_raises_the_alarm() {
    const VALUE: &str = "a value to damage";
    let test = "moving::the_deferred_corruption_check_raises_the_alarm";
    let Some(tools) = Tools::find(test) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let etcd = Program::Peer(tools.etcd.clone());
    let mut members = Server::start_cluster(&etcd, dir.path(), 3, &[]);
    let damaged = status(&tools, &members[0])["header"]["member_id"].take();
    tools.ctl(&members[0], &["put", "key", VALUE]);

    // All stop at the same entry, so no snapshot replaces the damaged data.
    for member in &members {
        tools.ctl(member, &["get", "key"]);
    }
    members.sort_by_cached_key(|member| is_leader(&tools, member));
    for member in &mut members {
        member.process.stop();
    }

    // Free pages may hold copies of the value.
    let database = dir.path().join("m0/member/snap/db");
    let mut bytes = fs::read(&database).expect("etcd has written it");
    while let Some(at) = bytes.windows(VALUE.len()).position(|found| found == VALUE.as_bytes()) {
        bytes[at] = b'A';
    }
    fs::write(&database, bytes).expect("room");

    switch(&mut members);
    let alarms = || tools.ctl(&members[0], &["alarm", "list"]);
    eventually("an alarm is raised", || alarms().contains("CORRUPT").then_some(()));
    // The number of blanks differs between builds of etcdctl.
    let words = Vec::from_iter(alarms().split_whitespace().map(str::to_owned));
    assert_eq!(words, [&format!("memberID:{damaged}"), "alarm:CORRUPT"]);
}

/// Three stopped members of etcd. The first `restored` are restored from a backup, with the same ids.
fn restore_with_etcdutl(tools: &Tools, dir: &Path, restored: usize) -> Vec<Server> {
    let file = dir.join("backup.db");
    let mut members = start_three(tools, dir);
    tools.ctl(&members[0], &["put", "saved", "1"]);
    tools.ctl(&members[0], &["snapshot", "save", path(&file)]);
    let list = tools.ctl(&members[0], &["member", "list"]);
    for member in &mut members[restored..] {
        tools.ctl(member, &["put", "discarded", "1"]);
        member.process.stop();
    }
    for member in &mut members[..restored] {
        member.process.kill();
    }

    // The columns are id, status, name and peer URL.
    let mut rows: Vec<Vec<&str>> = list.lines().map(|row| row.split(", ").collect()).collect();
    let cluster = Vec::from_iter(rows.iter().map(|row| row[2..4].join("="))).join(",");
    rows.sort_by_key(|row| row[2]);
    for row in &rows[..restored] {
        let data = dir.join(row[2]);
        fs::remove_dir_all(&data).expect("it is stopped");
        let mut restore = Command::new(&tools.etcdutl);
        restore.args(["snapshot", "restore", path(&file), "--data-dir", path(&data)]);
        restore.args(["--name", row[2], "--initial-advertise-peer-urls", row[3]]);
        good(restore.args(["--initial-cluster", &cluster]));
    }
    members
}

#[test]
fn a_majority_that_etcdutl_restored_serves() {
    let test = "moving::a_majority_that_etcdutl_restored_serves";
    let Some(tools) = Tools::find(test) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let mut members = restore_with_etcdutl(&tools, dir.path(), 3);

    switch(&mut members[..2]);
    tools.ctl(&members[0], &["put", "written", "2"]);
    switch(&mut members[2..]);
    assert_eq!(tools.ctl(&members[2], &["get", "--prefix", ""]), "saved\n1\nwritten\n2\n");
}

#[test]
fn etcds_old_data_do_not_replace_restored_ones() {
    let test = "moving::etcds_old_data_do_not_replace_restored_ones";
    let Some(tools) = Tools::find(test) else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let mut members = restore_with_etcdutl(&tools, dir.path(), 2);
    switch(&mut members[..2]);
    tools.ctl(&members[0], &["put", "written", "2"]);

    members[2].start_as(Program::Ours);
    assert!(!members[2].process.wait().success());
    assert!(members[2].process.output().contains("history differs"));
    for member in &members[..2] {
        assert_eq!(tools.ctl(member, &["get", "--prefix", ""]), "saved\n1\nwritten\n2\n");
    }
}
