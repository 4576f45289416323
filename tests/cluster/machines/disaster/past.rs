//! A running cluster reads the objects of times that only its backups hold.

use std::fs;

use jiff::Timestamp;
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{run, text};

use super::{assert_contains, orchestrator, saved_revision, set_state};

const FIRST: &str = r#""k":"Zmlyc3Q=""#;

/// The answer for the Secrets of `namespace` at a time, once the backup is unpacked.
fn secrets_at(cluster: &Cluster, namespace: &str, at: Timestamp, rest: &str) -> String {
    let path = format!("/orchestrator/v1/at/{at}/api/v1/namespaces/{namespace}/secrets");
    eventually("the backup is unpacked", || {
        let answer = text(&cluster.try_kubectl(&format!("get --raw {path}?{rest}")));
        (!answer.contains("PreparingBackup")).then_some(answer)
    })
}

fn command(cluster: &Cluster, args: &str) -> String {
    run(&mut orchestrator(&cluster.world, cluster.dir(), args))
}

/// Gives the user `team` every right in a new namespace `shop`.
fn make_shop(cluster: &Cluster) {
    cluster.kubectl("create namespace shop");
    cluster.kubectl("create rolebinding team -n shop --clusterrole admin --user team");
}

#[test]
fn a_time_is_read_across_new_keys_a_restore_and_a_new_location_with_todays_rights() {
    if !tests::root(
        "a_time_is_read_across_new_keys_a_restore_and_a_new_location_with_todays_rights",
    ) {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    fs::write(path("passphrase"), "one").expect("ours");
    let passphrase = format!("--backup-passphrase-file={}", path("passphrase"));
    let url = format!("--backup-url={}", path("old"));
    let mut cluster = Cluster::up_with(
        "disaster-past",
        &["--no-node", "--secrets-encryption", &url, &passphrase],
    );

    make_shop(&cluster);
    command(&cluster, "snapshot save");
    set_state(&cluster, "first");
    let then = Timestamp::now();
    // These clear the history, and retire the key of the first value.
    command(&cluster, "secrets-encrypt rotate-keys");
    command(&cluster, "secrets-encrypt rotate-keys");
    let last = set_state(&cluster, "second");
    eventually("it is saved", || {
        saved_revision(&command(&cluster, "snapshot ls")).filter(|it| *it >= last)
    });

    assert_contains(&secrets_at(&cluster, "default", then, ""), "there is no history");
    assert_contains(&secrets_at(&cluster, "default", then, "backups=true"), FIRST);

    let as_team = |rest: &str| secrets_at(&cluster, "shop", then, &format!("{rest} --as team"));
    assert_contains(&as_team("backups=true"), "SecretList");
    assert_contains(&as_team(&format!("from={}", path("old"))), "system:masters");
    cluster.kubectl("delete namespace shop");
    make_shop(&cluster);
    assert_contains(&as_team("backups=true"), "was created after that time");

    cluster.terminate();
    command(&cluster, &format!("snapshot restore {} --force", path("old")));
    cluster.up_again();
    assert_contains(&secrets_at(&cluster, "default", then, "backups=true"), FIRST);
    command(&cluster, "snapshot save");

    cluster.terminate();
    fs::write(path("passphrase"), "two").expect("ours");
    cluster.flags = vec!["--no-node".into(), format!("--backup-url={}", path("new")), passphrase];
    cluster.up_again();
    let from = format!("from={}", path("old"));
    assert_contains(&secrets_at(&cluster, "default", then, &from), "passphrase.former");
    fs::write(path("passphrase.former"), "one").expect("ours");
    assert_contains(&secrets_at(&cluster, "default", then, &from), FIRST);
}

#[test]
fn without_changes_the_last_snapshot_before_the_time_is_read() {
    if !tests::root("without_changes_the_last_snapshot_before_the_time_is_read") {
        return;
    }
    let place = tempfile::tempdir().expect("a directory");
    let folder = format!("--etcd-snapshot-dir={}", place.path().display());
    let flags = ["--no-node", "--etcd-disable-snapshots", &folder];
    let cluster = Cluster::up_with("disaster-past-snapshot", &flags);
    let before = Timestamp::now() - jiff::SignedDuration::from_mins(1);
    command(&cluster, "snapshot save");
    set_state(&cluster, "first");
    command(&cluster, "snapshot save");
    set_state(&cluster, "second");
    let then = Timestamp::now();

    let from = format!("from={}", place.path().display());
    assert_contains(&secrets_at(&cluster, "default", then, &from), FIRST);
    assert_contains(&secrets_at(&cluster, "default", before, &from), "begin at");
}
