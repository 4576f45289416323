//! Backups: to a real S3 server, through kills and a full folder, and by masters that share a place.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use serde_json::Value;
use tests::machines::{Machine, Machines};
use tests::process::{eventually, poll_interval};
use tests::world::{World, run, text};
use tests::{s3, tools};

use super::postgres::{self, Postgres};

/// For a backup on a busy machine, after the lock of a killed one has expired.
const BACKUP_PATIENCE: Duration = Duration::from_secs(180);

pub(super) fn patiently(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < BACKUP_PATIENCE, "never happened: {what}");
        std::thread::sleep(poll_interval(start).min(Duration::from_millis(20)));
    }
}

pub(super) fn command(master: &Machine, args: &str) -> Command {
    master.orchestrator_command(&Vec::from_iter(args.split(' ')))
}

fn as_user(cluster: &Machines, args: &str) -> Command {
    let mut command = cluster.orchestrator_command(&Vec::from_iter(args.split(' ')));
    command.env("KUBECONFIG", cluster.kubeconfig());
    command
}

/// What a command that must fail has printed.
pub(super) fn failure(master: &Machine, args: &str) -> String {
    let output = command(master, args).output().expect("it starts");
    assert_eq!(output.status.code(), Some(1), "{args}: {}", text(&output));
    text(&output)
}

#[track_caller]
fn word_after(text: &str, words: &str) -> String {
    let (_, rest) = text.split_once(words).unwrap_or_else(|| panic!("no {words:?} in: {text}"));
    rest.split([' ', ',', '\n']).next().unwrap_or_default().to_owned()
}

/// The versions of the claim `db`, oldest first, without those that `up` adds when it sees fit.
fn versions(master: &Machine) -> Vec<String> {
    let table = run(&mut command(master, "volume backups db"));
    let asked_for = table.lines().skip(1).filter(|row| !row.contains(" automatic "));
    asked_for.filter_map(|row| row.split_whitespace().nth(1).map(From::from)).collect()
}

/// `volume verify` must pass, and have read at least so many versions of `title`.
#[track_caller]
fn assert_sound(master: &Machine, title: &str, least: usize) {
    let output = run(&mut command(master, "volume verify"));
    let counts = output.lines().filter_map(|line| line.strip_prefix(title)?.split(' ').nth(1));
    assert!(counts.flat_map(str::parse::<usize>).sum::<usize>() >= least, "{output}");
}

/// The repository of a volume, in a folder with one timeline.
pub(super) fn repository_of(folder: &Path, volume: &str) -> PathBuf {
    let timeline = eventually("the timeline has begun", || {
        fs::read_dir(folder.join("timelines")).ok()?.flatten().find(|it| it.path().is_dir())
    });
    timeline.path().join("volumes").join(volume)
}

pub(super) fn files_in(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { [path].into() }).collect()
}

/// The version of `volume` that a snapshot names, read by `tar`.
fn named_by(snapshot: &Path, volume: &str) -> Option<String> {
    let mut tar = Command::new("tar");
    let entry = tar.arg("-xOf").arg(snapshot).arg("volumes.json").output().expect("tar starts");
    Some(serde_json::from_slice::<Value>(&entry.stdout).ok()?[volume].as_str()?.to_owned())
}

pub(super) fn volume_of(cluster: &Machines, claim: &str) -> Value {
    let bound = |claim: &Value| claim["status"]["phase"] == "Bound";
    let claim = cluster.eventually_json(&format!("pvc {claim}"), "it is bound", bound);
    cluster.json(&format!("pv {}", claim["spec"]["volumeName"].as_str().expect("it is bound")))
}

pub(super) fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().expect("it has a name")
}

/// Restores a version into a new claim, where PostgreSQL must find at least `transactions`.
fn assert_opens(cluster: &Machines, version: &str, transactions: u64) {
    let claim = format!("v{version}");
    run(&mut as_user(cluster, &format!("volume restore db --version {version} --into {claim}")));
    assert!(Postgres::on_claim(cluster, &claim, &claim).check() >= transactions);
    cluster.kubectl(&format!("annotate pvc {claim} orchestrator.local/backup=false"));
    cluster.kubectl(&format!("delete deployment/{claim} pvc/{claim} --wait=false"));
}

#[test]
fn restic_restores_a_small_volume_from_a_folder() {
    const TEST: &str = "volumes::backups::restic_restores_a_small_volume_from_a_folder";
    if Command::new("restic").arg("version").output().is_err() {
        return tests::skip(TEST, "needs restic");
    }
    if !tests::root(TEST) {
        return;
    }
    let dir = tempfile::tempdir().expect("made");
    let place = format!("--etcd-snapshot-dir={}", dir.path().display());
    let cluster = Machines::up("backup-restic", 1, 0, &[&place]);
    let master = &cluster.masters[0];

    postgres::create_claim(&cluster, "db", "master-1");
    let volume = volume_of(&cluster, "db");
    let source = Path::new(volume["spec"]["local"]["path"].as_str().expect("it is local"));
    let content = Vec::from_iter((0..1_000_000_u32).flat_map(u32::to_le_bytes));
    fs::create_dir(source.join("tables")).expect("the volume exists");
    fs::write(source.join("tables/numbers"), &content).expect("ours");

    run(&mut command(master, "snapshot save"));
    let variables = run(&mut command(master, "volume password db"));
    // No automatic backup is to change the repository while restic reads it.
    master.terminate();

    let script = format!(
        "{variables}
        restic --no-cache --no-lock check --read-data
        restic --no-cache --no-lock restore latest --verify --target restored"
    );
    run(Command::new("sh").current_dir(cluster.dir()).args(["-ec", &script]));
    let restored = fs::read(cluster.dir().join("restored/volume/tables/numbers"));
    assert!(restored.expect("restic has restored it") == content);
}

#[test]
#[ignore = "suite volumes"]
fn postgresql_opens_every_backup_in_s3_and_restic_reads_them() {
    let test = "volumes::backups";
    let Some(weed) = tools::theirs("weed") else { return tests::skip(test, "needs SeaweedFS") };
    if !postgres::is_available(test) {
        return;
    }
    let (world, dir) = (Arc::new(World::new("backups")), tempfile::tempdir().expect("made"));
    let _server = s3::start(&weed, &world, dir.path());
    let file = |name: &str, content: &str| {
        fs::write(dir.path().join(name), content).expect("ours");
        dir.path().join(name).display().to_string()
    };
    let key = "[default]\naws_access_key_id = access\naws_secret_access_key = secret\n";
    let flags = format!(
        "--etcd-s3 --etcd-s3-bucket=backups --etcd-s3-folder=shop --etcd-s3-endpoint={}:8333 \
         --etcd-s3-endpoint-ca={}/ca.pem --etcd-s3-credentials-file={} --etcd-disable-snapshots \
         --volume-backup-passphrase-file={}",
        s3::HOST_OF_MACHINES,
        dir.path().display(),
        file("credentials", key),
        file("passphrase", "open sesame\n"),
    );
    let cluster = Machines::up_in(Arc::clone(&world), 1, 1, &Vec::from_iter(flags.split(' ')));
    let master = &cluster.masters[0];
    postgres::import(&cluster);
    let database = Postgres::create(&cluster, "db", "node-1");
    database.start_load();

    let mut saved = Vec::new();
    for args in ["snapshot save", "volume backup db", "snapshot save"] {
        let before = database.wait_for_more_than(database.transactions());
        let output = run(&mut command(master, args));
        eprintln!("{output}");
        saved.push((word_after(&output, "default/db: version "), before));
    }
    let last_transactions = database.stop_load();
    let elsewhere = master.orchestrator(&["volume", "backups", "--context=other"]);
    assert!(text(&elsewhere).contains("--context has no effect"), "{}", text(&elsewhere));
    let listed = versions(master);
    assert_eq!(listed, Vec::from_iter(saved.iter().map(|(version, _)| version.clone())));

    let wrong = format!("--volume-backup-passphrase-file={}", file("wrong", "guess"));
    let unreachable = format!("--etcd-s3-endpoint={}:1", s3::HOST_OF_MACHINES);
    for (flag, cause) in [(wrong, "have another passphrase"), (unreachable, "cannot ")] {
        let output = failure(master, &format!("snapshot save {flag}"));
        assert!(output.contains("default/db FAILED: ") && output.contains(cause), "{output}");
        assert!(Path::new("/").join(word_after(&output, "saved /")).exists(), "{output}");
    }
    assert_eq!(versions(master), listed);
    assert_sound(master, "default/db", 3);
    restic_checks_and_restores(&cluster, &world, dir.path(), saved[2].1);
    for (version, transactions) in &saved {
        assert_opens(&cluster, version, *transactions);
    }
    assert_eq!(database.check(), last_transactions);
}

fn restic_checks_and_restores(cluster: &Machines, world: &World, dir: &Path, transactions: u64) {
    postgres::create_claim(cluster, "by-restic", "node-1");
    let volume = volume_of(cluster, "by-restic");
    let variables = run(&mut command(&cluster.masters[0], "volume password db"));
    let script = format!(
        "{variables}
        export AWS_ACCESS_KEY_ID=access AWS_SECRET_ACCESS_KEY=secret NO_PROXY='*'
        restic --no-cache --cacert ca.pem check --read-data
        restic --no-cache --cacert ca.pem restore latest --verify --target restored
        cp -a restored/volume/. \"$1\""
    );
    let mut shell = world.command("sh");
    let output = run(shell
        .current_dir(dir)
        .args(["-ec", &script, "-"])
        .args(volume["spec"]["local"]["path"].as_str()));
    assert!(output.contains("no errors were found"), "{output}");
    assert!(Postgres::on_claim(cluster, "by-restic", "by-restic").check() >= transactions);
}

/// A small disk, which is unmounted when it is dropped.
pub(super) struct Disk(pub(super) tempfile::TempDir);

impl Disk {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().expect("made");
        mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), Some("size=512m"))
            .expect("it mounts");
        Self(dir)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(self.0.path(), MntFlags::MNT_DETACH);
    }
}

#[test]
#[ignore = "suite volumes"]
fn no_saved_version_is_lost_to_a_kill_a_full_folder_or_a_node_that_is_down() {
    if !postgres::is_available("volumes::backups") {
        return;
    }
    let disk = Disk::new();
    let folder = disk.0.path();
    let place = format!("--etcd-snapshot-dir={}", folder.display());
    let flags = [&place, "--etcd-disable-snapshots", "--volume-backup-retention=0"];
    let cluster = Machines::up("backup-faults", 1, 1, &flags);
    let master = &cluster.masters[0];
    postgres::import(&cluster);
    let database = Postgres::create(&cluster, "db", "node-1");
    let volume = name_of(&volume_of(&cluster, "db")).to_owned();
    let repository = repository_of(folder, &volume);
    database.start_load();

    for step in ["data", "locks", "index"] {
        master.kill();
        let before = files_in(&repository.join(step));
        master.start(&["--volume-backup-schedule-cron=@every 2s"]);
        patiently(step, || !files_in(&repository.join(step)).is_subset(&before));
    }
    master.kill();
    master.start(&["--volume-backup-schedule-cron=none"]);
    let before = database.transactions();
    let newest = word_after(&run(&mut command(master, "snapshot save")), "default/db: version ");
    let log = master.log();
    let listed = versions(master);
    let table = || run(&mut command(master, "volume backups db"));
    let all = table();
    for line in log.lines().filter(|line| line.contains("backed up a volume")) {
        assert!(
            all.lines()
                .any(|row| row.split_whitespace().nth(1).is_some_and(|id| line.contains(id))),
            "it is lost: {line}"
        );
    }

    let fails_with = |cause: &str| {
        let snapshot = folder.join("failed.tar.zst");
        let output = failure(master, &format!("snapshot save {}", snapshot.display()));
        assert!(
            output.contains(cause) && output.contains("default/db is not backed up"),
            "{output}"
        );
        let named = named_by(&snapshot, &volume).expect("it names the last version");
        assert!(table().lines().last().is_some_and(|last| last.contains(&named[..8])));
        assert_eq!(versions(master), listed);
    };
    #[expect(clippy::disallowed_methods, reason = "measures independently of the product")]
    let stats = nix::sys::statvfs::statvfs(folder).expect("it is mounted");
    let ballast = stats.blocks_available() * stats.fragment_size() - (60 << 20);
    run(Command::new("fallocate").arg(format!("-l{ballast}")).arg(folder.join("ballast")));
    fails_with("must stay free");
    fs::remove_file(folder.join("ballast")).expect("ours");

    postgres::create_claim(&cluster, "other", "master-1");
    volume_of(&cluster, "other");
    cluster.nodes[0].kill();
    fails_with("default/other: version ");
    failures_are_shown(&cluster);
    cluster.nodes[0].start(&[]);
    assert_sound(master, "default/other", 1);
    assert_opens(&cluster, &newest, before);
    database.wait_for_more_than(database.check());
    damage_is_named(&cluster, &repository, &listed[0]);
}

fn failures_are_shown(cluster: &Machines) {
    eventually("the claim has an Event", || {
        let events = cluster.items("events --field-selector reason=BackupFailed");
        events.iter().any(|event| event["involvedObject"]["name"] == "db").then_some(())
    });
    let annotations = &volume_of(cluster, "db")["metadata"]["annotations"];
    assert!(annotations["orchestrator.local/last-backup"].is_string(), "{annotations}");
    let master = &cluster.masters[0];
    master.terminate();
    master.start(&["--expose-metrics"]);
    cluster.kubectl("create clusterrolebinding metrics --clusterrole=system:monitoring --serviceaccount=default:default");
    let bearer =
        format!("Authorization: Bearer {}", cluster.kubectl("create token default").trim());
    eventually("the failure is a metric", || {
        let url = format!("https://{}:10257/metrics", master.address());
        let mut curl = master.command("curl");
        let page = text(&curl.args(["-sk", "--noproxy", "*", "-H", &bearer, &url]).output().ok()?);
        let mut series =
            page.lines().filter(|line| line.starts_with("orchestrator_volume_backup_failed"));
        series.any(|line| line.contains("claim=\"db\"") && line.contains("} 1")).then_some(())
    });
}

fn damage_is_named(cluster: &Machines, repository: &Path, version: &str) {
    let packs = files_in(&repository.join("data"));
    for pack in &packs {
        let mut bytes = fs::read(pack).expect("ours");
        bytes[20] ^= 1;
        fs::write(pack, bytes).expect("ours");
    }
    let restore = format!("volume restore db --version {version} --into damaged");
    let output = as_user(cluster, &restore).output().expect("it starts");
    assert!(!output.status.success() && text(&output).contains("is damaged"), "{}", text(&output));

    // This comes last, as the cluster then sends the damaged data again.
    let output = failure(&cluster.masters[0], "volume verify db");
    assert!(packs.iter().any(|pack| output.contains(&format!("{} is damaged", pack.display()))));
    assert!(output.contains(&format!("version {version} of ")), "{output}");
}

#[test]
#[ignore = "suite volumes"]
fn masters_that_share_a_place_share_versions_and_retention_follows_their_snapshots() {
    if !tests::root("volumes::backups") {
        return;
    }
    let dir = tempfile::tempdir().expect("made");
    let place = format!("--etcd-snapshot-dir={}", dir.path().display());
    let flags = [&place, "--etcd-snapshot-schedule-cron=@every 6s", "--etcd-snapshot-retention=2"];
    let cluster = Machines::up("backup-masters", 3, 0, &flags);
    let master = &cluster.masters[0];
    postgres::create_claim(&cluster, "db", "master-2");
    let volume = name_of(&volume_of(&cluster, "db")).to_owned();
    let named = || {
        let files = fs::read_dir(dir.path()).expect("ours").flatten().map(|entry| entry.path());
        let snapshots = files.filter(|path| path.extension().is_some_and(|it| it == "zst"));
        Vec::from_iter(snapshots.filter_map(|snapshot| named_by(&snapshot, &volume)))
    };
    patiently("two snapshots name one version", || {
        let named = named();
        BTreeSet::from_iter(&named).len() < named.len()
    });

    // A snapshot that only its master can see keeps its version too.
    let elsewhere = cluster.dir().join("kept.tar.zst");
    let output = run(&mut command(master, &format!("snapshot save {}", elsewhere.display())));
    let kept = word_after(&output, "default/db: version ");
    let mut later = None;
    patiently("a later version has come and gone", || {
        let all = versions(master);
        assert!(all.contains(&kept), "{kept} is not in {all:?}");
        later = later.take().or_else(|| all.last().filter(|last| **last != kept).cloned());
        later.as_ref().is_some_and(|later| !all.contains(later))
    });

    cluster.kubectl("delete pvc db");
    patiently("no scheduled snapshot names the volume", || named().is_empty());
    assert!(versions(master).contains(&kept));
    assert_sound(master, "default/db", 3);
    assert!(cluster.items("events --field-selector reason=BackupFailed").is_empty());
}

#[test]
#[ignore = "suite volumes"]
fn pushed_images_and_the_passwords_come_back_with_a_restore() {
    if !postgres::is_available("volumes::backups") {
        return;
    }
    let dir = tempfile::tempdir().expect("made");
    let place = format!("--etcd-snapshot-dir={}", dir.path().display());
    let cluster = Machines::up("backup-images", 1, 0, &[&place, "--secrets-encryption"]);
    let master = &cluster.masters[0];
    run(as_user(&cluster, "image push shop:v1 --from").arg(postgres::image(cluster.dir())));
    run(&mut command(master, "snapshot save"));
    run(&mut command(master, "secrets-encrypt rotate-keys"));
    master.terminate();
    let snapshot = dir.path().join("stopped.tar.zst");
    let output = run(command(master, "snapshot save").arg(&snapshot));
    assert!(output.contains("pushed-images: version "), "{output}");

    let blobs = master.data_dir().join("pushed-images/blobs");
    let content =
        || Vec::from_iter(files_in(&blobs).into_iter().map(|it| (fs::read(&it).ok(), it)));
    let before = content();
    assert_eq!(before.len(), 3, "a manifest, a configuration and a layer");
    master.power_off();
    fs::remove_dir_all(master.data_dir()).expect("ours");
    run(command(master, "snapshot restore").arg(&snapshot));
    master.start(&[]);
    patiently("the content is back", || before.iter().all(|(_, path)| path.exists()));
    assert!(content() == before);
    assert_sound(master, "pushed-images", 2);
}
