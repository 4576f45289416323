//! Restores that are killed before each of their renames, which are the steps that last.

use std::fs;
use std::process::Command;

use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::world::{run, text};

use super::{await_saved, backed_up, orchestrator, set_state, state};

/// `command`, which is killed as its main thread begins its `nth` rename.
fn killed_at(nth: u32, command: &Command) -> Command {
    let mut traced = Command::new("strace");
    traced.args(["-o", "/dev/null", "-e", "trace=/^rename", "-e"]);
    traced.arg(format!("inject=/^rename:signal=KILL:when={nth}"));
    traced.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => traced.env(name, value),
            None => traced.env_remove(name),
        };
    }
    traced
}

fn is_available(test: &str) -> bool {
    let has_strace = Command::new("strace").arg("-V").output().is_ok();
    if !has_strace {
        tests::skip(test, "needs strace");
    }
    has_strace && tests::root(test)
}

#[test]
#[ignore = "suite disaster"]
fn a_killed_restore_leaves_the_old_cluster_or_the_new() {
    if !is_available("a_killed_restore_leaves_the_old_cluster_or_the_new") {
        return;
    }
    let place = tempfile::tempdir().expect("a directory");
    let mut cluster = backed_up("disaster-steps", place.path());
    let revision = set_state(&cluster, "new");
    await_saved(&cluster, place.path(), revision);
    let restore =
        format!("snapshot restore {} --force --revision {revision}", place.path().display());
    let mut outcomes = Vec::new();
    for nth in 1.. {
        set_state(&cluster, "old");
        // The old store is then unreadable with the restored keys, should the two be mixed.
        run(&mut orchestrator(&cluster.world, cluster.dir(), "secrets-encrypt rotate-keys"));
        cluster.terminate();
        let mut restore = killed_at(nth, &orchestrator(&cluster.world, cluster.dir(), &restore));
        let ended = restore.output().expect("strace starts");
        assert!(ended.status.code().is_none_or(|code| code == 0), "{}", text(&ended));
        cluster.up_again();
        outcomes.push(state(&cluster));
        if ended.status.success() {
            break;
        }
    }
    assert!(outcomes.len() > 8, "{outcomes:?}");
    outcomes.dedup();
    assert_eq!(outcomes, ["old", "new"]);
}

#[test]
#[ignore = "suite disaster"]
fn a_killed_first_start_restores_or_goes_on_at_the_next() {
    if !is_available("a_killed_first_start_restores_or_goes_on_at_the_next") {
        return;
    }
    let (place, elsewhere) =
        (tempfile::tempdir().expect("made"), tempfile::tempdir().expect("made"));
    let mut cluster = backed_up("disaster-first", place.path());
    await_saved(&cluster, place.path(), set_state(&cluster, "saved"));
    cluster.flags = vec![
        "--no-node".to_owned(),
        format!("--restore-from={}", place.path().display()),
        format!("--etcd-snapshot-dir={}", elsewhere.path().display()),
    ];
    for nth in 1.. {
        cluster.terminate();
        cluster.purge();
        let has_restored = start_until_killed(&cluster, nth);
        cluster.up_again();
        assert_eq!(state(&cluster), "saved", "killed at rename {nth}");
        if has_restored {
            return assert!(nth > 8, "{nth}");
        }
    }
}

/// Returns whether it had printed that it has restored.
fn start_until_killed(cluster: &Cluster, nth: u32) -> bool {
    let log = cluster.dir().join(format!("killed-{nth}.log"));
    let mut up = Process::start(&mut killed_at(nth, &cluster.up_command()), &log);
    let status = eventually("it is killed", || up.ended());
    assert_eq!(status.code(), None, "{}", up.output());
    fs::read_to_string(log).expect("ours").contains("Restored ")
}
