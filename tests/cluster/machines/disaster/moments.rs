//! Restores of one machine from a folder, to the newest moment, a time and a revision.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{assert_error, run, text};

use super::{assert_contains, await_saved, backed_up, orchestrator, set_state, state};

fn succeeds(cluster: &Cluster, args: &str) -> String {
    run(&mut orchestrator(&cluster.world, cluster.dir(), args))
}

#[track_caller]
fn fails(cluster: &Cluster, args: &str, expected: &str) {
    let output = orchestrator(&cluster.world, cluster.dir(), args).output().expect("it starts");
    assert!(!output.status.success(), "{args}: {}", text(&output));
    assert_error(&output, expected);
}

/// The files below `dir`, sorted.
fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("ours").flatten().map(|entry| entry.path());
    let below = |path: PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    let mut all = Vec::from_iter(paths.flat_map(below));
    all.sort();
    all
}

#[test]
#[ignore = "suite disaster"]
fn a_cluster_goes_back_to_a_time_and_a_revision_from_before_its_keys_changed() {
    if !tests::root("a_cluster_goes_back_to_a_time_and_a_revision_from_before_its_keys_changed") {
        return;
    }
    let place = tempfile::tempdir().expect("a directory");
    let (place, mut cluster) = (place.path(), backed_up("disaster-moments", place.path()));
    let first = set_state(&cluster, "first");
    await_saved(&cluster, place, first);
    set_state(&cluster, "second");
    let then = jiff::Timestamp::now();
    // After these the key file has lost the key of the first two.
    for command in
        ["secrets-encrypt rotate-keys", "secrets-encrypt rotate-keys", "certificate rotate-ca"]
    {
        succeeds(&cluster, command);
    }
    let last = set_state(&cluster, "third");
    await_saved(&cluster, place, last);
    let authority = fs::read(cluster.data_dir().join("pki/ca.key")).expect("ours");
    let verified = succeeds(&cluster, &format!("snapshot verify {}", place.display()));
    ["changes   timeline", "snapshot  /", "restore   the cluster"]
        .iter()
        .for_each(|it| assert_contains(&verified, it));
    cluster.terminate();

    let restore = format!("snapshot restore {} --force", place.display());
    damage_is_named_and_changes_nothing(&cluster, place, &restore);
    fails(
        &cluster,
        &format!("{restore} --revision {}", last + 1_000_000),
        "does not hold revision",
    );
    fails(&cluster, &format!("{restore} --time 48h"), "does not hold the time");
    let mut seen = last;
    for (moment, expected) in [
        (format!("--time {then}"), "second"),
        (format!("--revision {first}"), "first"),
        (format!("--revision {last}"), "third"),
        // The restored cluster has gone on backing up.
        (String::new(), "after third"),
    ] {
        // Nothing comes from the former data directory.
        cluster.purge();
        assert_contains(&succeeds(&cluster, &format!("{restore} {moment}")), "(revision ");
        cluster.up_again();
        assert_eq!(state(&cluster), expected, "{moment}");
        assert_eq!(fs::read(cluster.data_dir().join("pki/ca.key")).expect("ours"), authority);
        let watch =
            format!("get --raw /api/v1/secrets?watch=1&timeoutSeconds=20&resourceVersion={seen}");
        assert_contains(&text(&cluster.try_kubectl(&watch)), "too old");
        let next = set_state(&cluster, &format!("after {expected}"));
        assert!(next > seen, "revision {next} was given out before");
        await_saved(&cluster, place, next);
        seen = next;
        cluster.terminate();
    }
}

fn damage_is_named_and_changes_nothing(cluster: &Cluster, place: &Path, restore: &str) {
    let newest_snapshot = files(place).into_iter().filter(|file| file.parent() == Some(place));
    let newest_snapshot =
        newest_snapshot.max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok());
    let mut changes = files(&place.join("store"));
    changes.retain(|file| file.to_string_lossy().contains("/changes-"));
    let state = || ["store", "pki"].map(|name| files(&cluster.data_dir().join(name)));
    let before = state();
    for file in [newest_snapshot.expect("saved"), changes.swap_remove(changes.len() / 2)] {
        let whole = fs::read(&file).expect("ours");
        let mut damaged = whole.clone();
        damaged[whole.len() / 2] ^= 1;
        fs::write(&file, damaged).expect("ours");
        for command in [restore, &format!("snapshot verify {}", place.display())] {
            fails(cluster, command, &file.display().to_string());
        }
        fs::write(&file, whole).expect("ours");
    }
    assert_eq!(state(), before);
    assert!(!cluster.data_dir().join("restore.part").exists());
}

#[test]
#[ignore = "suite disaster"]
fn a_backup_that_fails_shows_in_status_and_metrics_and_catches_up() {
    if !tests::root("a_backup_that_fails_shows_in_status_and_metrics_and_catches_up") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (place, link) = (dir.path().join("place"), dir.path().join("link"));
    let point_at = |target: &Path| {
        std::os::unix::fs::symlink(target, dir.path().join("next")).expect("ours");
        fs::rename(dir.path().join("next"), &link).expect("ours");
    };
    fs::create_dir(&place).expect("ours");
    point_at(&place);
    let mut cluster = backed_up("disaster-status", &link);
    cluster.terminate();
    let remote = cluster.up_command().arg("--store-endpoints=http://127.0.0.1:1").output();
    assert_error(&remote.expect("it starts"), "--backup-url");
    cluster.flags.push("--expose-metrics".to_owned());
    cluster.up_again();
    let await_status = |expected: &str| {
        eventually(expected, || {
            let status = cluster.orchestrator(&["status"]);
            text(&status).contains(expected).then_some(status)
        })
    };
    // The backup may be ready before the API server has made its roles.
    eventually("all is well", || await_status("at most 5s behind").status.success().then_some(()));

    point_at(Path::new("/dev/null"));
    let revision = set_state(&cluster, "during the outage");
    let status = await_status("behind the store: ");
    assert!(!status.status.success());
    assert_contains(&text(&status), "Not a directory");
    let metrics = cluster.http("http://127.0.0.1:2381/metrics").expect("they are exposed");
    let lag = metrics.lines().find_map(|line| line.strip_prefix("store_backup_lag_seconds "));
    assert!(lag.and_then(|lag| lag.parse::<f64>().ok()) > Some(5.0), "{lag:?}");

    point_at(&place);
    await_status("at most 5s behind");
    await_saved(&cluster, &place, revision);
    cluster.terminate();
    cluster.flags.retain(|flag| flag != "--continuous-backup");
    cluster.up_again();
    await_saved(&cluster, &place, set_state(&cluster, "without the flag"));

    cluster.terminate();
    cluster.flags.push("--backup-url=none".to_owned());
    cluster.up_again();
    assert_contains(&text(&cluster.orchestrator(&["status"])), "backups are off");
}

/// Goal: a machine that was set up anew, and started without a restore, does not hide the backup.
#[test]
fn an_empty_cluster_in_the_same_place_is_not_taken_for_the_lost_one() {
    if !tests::root("an_empty_cluster_in_the_same_place_is_not_taken_for_the_lost_one") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (place, settings) = (&dir.path().join("place"), dir.path().join("config.yaml"));
    // Its successor is to run with these from its first start.
    fs::write(&settings, "tls-san: [old.example.com]\nnode-name: n1\n").expect("ours");
    let folder = format!("--etcd-snapshot-dir={}", place.display());
    let flags = ["--no-node", "--continuous-backup", &folder];
    let config = format!("--config={}", settings.display());
    let cluster = Cluster::up_with("disaster-empty", &[&flags[..], &[&config]].concat());
    // The empty cluster will not reach its revision.
    let object = |nth| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: c{nth}}}}}");
    cluster.apply(&Vec::from_iter((0..200).map(|nth| format!("---\n{}\n", object(nth)))).concat());
    await_saved(&cluster, place, set_state(&cluster, "precious"));
    let world = Arc::clone(&cluster.world);
    drop(cluster);
    let timeline = fs::read_dir(place.join("store")).expect("ours").flatten().next();
    let timeline = timeline.expect("it has one").file_name().to_string_lossy().into_owned();

    let mut empty = Cluster::start(world, &flags, |_| ());
    empty.terminate();
    empty.up_again_by(empty.up_command().arg("--restore-from").arg(place));
    assert_contains(&empty.process.output(), "--restore-from has restored nothing");
    eventually("it has written there", || {
        let status = text(&empty.orchestrator(&["status"]));
        (status.contains("at most 5s behind") && !status.contains("saving the keys")).then_some(())
    });
    empty.terminate();
    empty.purge();

    fs::write(&settings, "").expect("ours");
    empty.flags = vec!["--no-node".to_owned(), config];
    let nowhere = empty.up_command().arg("--restore-from").arg(empty.dir().join("typo")).output();
    assert_error(&nowhere.expect("it starts"), "there is no snapshot in");
    empty.flags.push(format!("--restore-from={}", place.display()));
    assert_error(&empty.up_command().output().expect("it starts"), "--restore-timeline");
    empty.flags.push(format!("--restore-timeline={timeline}"));
    empty.up_again();
    assert_eq!(state(&empty), "precious");
    assert_contains(&fs::read_to_string(settings).expect("ours"), "that was lost: node-name");
    let stored = fs::read_to_string(empty.data_dir().join("membership.json")).expect("ours");
    assert_contains(&stored, "old.example.com");
}
