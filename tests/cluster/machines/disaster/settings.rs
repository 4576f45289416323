//! The backup settings are the cluster's, and a passphrase covers all that is saved.

use std::fs;
use std::path::Path;
use std::process::Command;

use tests::cluster::Cluster;
use tests::machines::{Machine, Machines};
use tests::process::eventually;
use tests::world::{assert_error, run, text};

use super::{assert_contains, orchestrator, saved_revision, set_state, state};

/// Waits until `status` has all these parts, and returns whether it is well.
fn await_status(master: &Machine, parts: &[&str]) -> bool {
    eventually(&format!("{} shows {parts:?}", master.name()), || {
        let status = master.orchestrator(&["status"]);
        parts.iter().all(|part| text(&status).contains(part)).then(|| status.status.success())
    })
}

#[test]
#[ignore = "suite disaster"]
fn masters_without_flags_follow_the_cluster_and_never_write_in_clear() {
    if !tests::root("masters_without_flags_follow_the_cluster_and_never_write_in_clear") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let url = |name: &str| format!("--backup-url={}", dir.path().join(name).display());
    let cluster = Machines::up("disaster-follow", 3, 0, &[]);
    let [first, second, _] = &cluster.masters[..] else { unreachable!() };
    first.terminate();
    first.start(&[&url("plain")]);
    await_status(second, &["plain/ is at most 5s behind"]);

    first.terminate();
    let revision = set_state(&cluster.via(second), "without the master that had the flag");
    eventually("the others save it", || {
        saved_revision(&text(&second.orchestrator(&["snapshot", "ls"])))
            .filter(|it| *it >= revision)
    });

    let passphrase = dir.path().join("passphrase");
    fs::write(&passphrase, "open sesame\n").expect("ours");
    first.start(&[&url("secret"), &format!("--backup-passphrase-file={}", passphrase.display())]);
    let lacking = "master-2 cannot back up: the cluster's backups have a passphrase";
    assert!(!await_status(first, &[lacking]));
    run(&mut first.orchestrator_command(&["snapshot", "save"]));
    assert_unreadable(&dir.path().join("secret"));
}

#[test]
#[ignore = "suite disaster"]
fn only_the_passphrase_opens_a_backup_and_the_restored_cluster_keeps_its_settings() {
    if !tests::root(
        "only_the_passphrase_opens_a_backup_and_the_restored_cluster_keeps_its_settings",
    ) {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let place = dir.path().join("place");
    let [right, wrong] = ["right", "wrong"].map(|word| {
        fs::write(dir.path().join(word), word).expect("ours");
        format!("--backup-passphrase-file={}", dir.path().join(word).display())
    });
    let url = format!("--backup-url={}", place.display());
    let flags = ["--no-node", &url, &right, "--history-retention=7m"];
    let mut cluster = Cluster::up_with("disaster-passphrase", &flags);
    let save = |cluster: &Cluster, value| {
        let revision = set_state(cluster, value);
        let command = |args| run(&mut orchestrator(&cluster.world, cluster.dir(), args));
        eventually("it is saved", || {
            saved_revision(&command("snapshot ls")).filter(|it| *it >= revision)
        });
        command("snapshot save");
        command("snapshot verify");
    };
    save(&cluster, "hush");
    cluster.terminate();
    cluster.purge();

    cluster.flags = vec!["--no-node".to_owned()];
    let from = format!("--restore-from={}", place.display());
    for flags in [vec![&from], vec![&from, &wrong]] {
        assert_error(&cluster.up_command().args(flags).output().expect("it starts"), "passphrase");
    }
    cluster.up_again_by(cluster.up_command().args([&from, &right]));
    assert_eq!(state(&cluster), "hush");

    cluster.terminate();
    cluster.up_again();
    save(&cluster, "after a start without flags");
    assert_contains(&cluster.process.output(), "--history-retention 7m");
    assert_unreadable(&place);
}

/// No file below `dir` is compressed or plain data of the cluster.
fn assert_unreadable(dir: &Path) {
    for path in
        run(Command::new("find").arg(dir).args(["-ignore_readdir_race", "-type", "f"])).lines()
    {
        let content = fs::read(path).unwrap_or_default();
        assert!(!content.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]), "zstd opens {path}");
        assert!(!String::from_utf8_lossy(&content).contains("/registry/"), "{path} is in clear");
    }
}
