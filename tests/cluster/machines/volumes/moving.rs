//! PostgreSQL is moved, drained, restored and recovered, while masters and nodes are killed.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;
use tests::machines::{Machine, Machines};
use tests::process::{Process, eventually, poll_interval};
use tests::world::{run, text};

use super::backups::repository_of;
use super::postgres::{self, Postgres};

/// A request with several attempts, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(240);
const BUDGET: &str = "
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db}
spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}";
const SIZED_CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: full, annotations: {volume.kubernetes.io/selected-node: node-1}}
spec:
  storageClassName: local-path-sized
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: SIZE}}";

/// A master and two nodes, with the database `db` on `node-1`.
struct Site {
    cluster: Machines,
    db: Postgres,
    backups: TempDir,
}

impl Site {
    fn up(test: &str) -> Option<Self> {
        if !postgres::is_available(&format!("volumes::moving::{test}")) {
            return None;
        }
        let backups = tempfile::tempdir().expect("a temporary folder can be made");
        let flags = [&*place_flag(&backups), "--node-monitor-grace-period=30s"];
        let cluster = Machines::up(test, 1, 2, &flags);
        postgres::import(&cluster);
        let db = Postgres::create(&cluster, "db", "node-1");
        Some(Self { cluster, db, backups })
    }

    /// Starts `orchestrator WORDS` as the user.
    fn start(&self, words: &str) -> Process {
        let log = self.cluster.dir().join(format!("{}.log", words.replace(' ', "_")));
        drop(std::fs::remove_file(&log));
        let words = Vec::from_iter(words.split(' '));
        let mut command = self.cluster.orchestrator_command(&words);
        Process::start(command.env("KUBECONFIG", self.cluster.kubeconfig()), &log)
    }

    fn succeed(&self, words: &str) -> String {
        finish(self.start(words), true)
    }

    #[track_caller]
    fn fail(&self, words: &str, message: &str) {
        assert_has(&finish(self.start(words), false), message);
    }

    /// Runs `orchestrator WORDS` on the master.
    fn on_master(&self, words: &str) -> String {
        let mut command =
            self.cluster.masters[0].orchestrator_command(&Vec::from_iter(words.split(' ')));
        run(command.arg(place_flag(&self.backups)))
    }

    fn volume(&self, claim: &str) -> Value {
        let claim = self.cluster.json(&format!("pvc {claim}"));
        self.cluster
            .json(&format!("pv {}", claim["spec"]["volumeName"].as_str().expect("is bound")))
    }

    /// The machine and the directory that a claim's volume names.
    fn place(&self, claim: &str) -> (&Machine, PathBuf) {
        let volume = self.volume(claim);
        let node = &volume["metadata"]["annotations"]["local.path.provisioner/selected-node"];
        let path = volume["spec"]["local"]["path"].as_str().expect("is local");
        (self.cluster.named(node.as_str().expect("has a node")), path.into())
    }

    /// Waits until the claims have no other directories than those that their volumes name.
    fn assert_only_directories_of(&self, claims: &[&str]) {
        let mut named = Vec::from_iter(claims.iter().map(|claim| self.place(claim).1));
        named.sort();
        eventually("the old copies are in the trash", || {
            let mut found = Vec::from_iter(self.cluster.all().flat_map(directories));
            found.sort();
            (found == named).then_some(())
        });
    }

    /// Asserts that the database runs on `node`, with all that was committed before its last stop.
    fn assert_moved(&self, node: &str, committed: u64) {
        assert!(self.db.check() >= committed);
        let pod = self.db.wait_ready();
        assert_eq!((self.place("db").0.name(), &pod["spec"]["nodeName"]), (node, &json!(node)));
        // The shutdown is the last that the former server wrote.
        let name = pod["metadata"]["name"].as_str().expect("a pod has a name");
        assert_has(
            &self.cluster.kubectl(&format!("logs {name}")),
            "database system was shut down at",
        );
    }
}

fn place_flag(backups: &TempDir) -> String {
    format!("--etcd-snapshot-dir={}", backups.path().display())
}

fn directories(machine: &Machine) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(machine.data_dir().join("storage")).into_iter().flatten();
    let volumes =
        entries.flatten().filter(|it| it.file_name().as_encoded_bytes().starts_with(b"pvc-"));
    volumes.map(|entry| entry.path()).collect()
}

#[track_caller]
pub(super) fn assert_has(output: &str, part: &str) {
    assert!(output.contains(part), "no {part:?} in:\n{output}");
}

pub(super) fn patiently(what: &dyn Fn() -> String, mut is_done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < PATIENCE, "never happened: {}", what());
        std::thread::sleep(poll_interval(start));
    }
}

pub(super) fn wait_for_line(command: &Process, part: &str) {
    patiently(&|| format!("{part:?} in {}", command.output()), || command.output().contains(part));
}

/// The output of a command that ends as expected.
#[track_caller]
pub(super) fn finish(mut command: Process, is_success: bool) -> String {
    let start = Instant::now();
    let status = loop {
        if let Some(status) = command.ended() {
            break status;
        }
        assert!(start.elapsed() < PATIENCE, "it never ends:\n{}", command.output());
        std::thread::sleep(poll_interval(start));
    };
    assert_eq!(status.success(), is_success, "{}", command.output());
    command.output()
}

fn restart(machine: &Machine) {
    machine.kill();
    machine.start(&[]);
}

#[test]
#[ignore = "suite volumes"]
fn a_database_is_moved_and_drained_with_all_its_commits() {
    let Some(site) = Site::up("a_database_is_moved_and_drained_with_all_its_commits") else {
        return;
    };
    let Site { cluster, db, .. } = &site;
    postgres::create_claim(cluster, "second", "node-1");
    let second = json!({"name": "second", "persistentVolumeClaim": {"claimName": "second"}});
    let patch = json!({"spec": {"template": {"spec": {"volumes": [second]}}}});
    cluster.kubectl(&format!("patch deployment db -p {patch}"));
    cluster.kubectl("rollout status deployment db --timeout=120s");
    db.wait_ready();
    db.start_load();
    requests_that_cannot_be_met_change_nothing(&site);

    cluster.apply(BUDGET);
    let (before, pod) = (site.place("db").1, db.wait_ready());
    let blocked = site.start("volume move db --to node-2");
    wait_for_line(&blocked, "waiting: The disruption budget db");
    assert_has(&site.succeed("volume ls"), "waiting: The disruption budget db");
    site.succeed("volume cancel db");
    assert_has(&finish(blocked, false), "the request was cancelled");
    site.assert_only_directories_of(&["db", "second"]);
    assert_eq!(site.place("db").1, before);
    assert_eq!(db.wait_ready()["metadata"]["uid"], pod["metadata"]["uid"]);

    let moving = site.start("volume move db --to node-2");
    wait_for_line(&moving, "waiting: The disruption budget db");
    let committed = db.wait_for_more_than(db.transactions());
    cluster.kubectl("delete pdb db");
    assert_has(&finish(moving, true), "done: node node-2 has the files of 2 claims");
    site.assert_moved("node-2", committed);
    assert_eq!(site.place("second").0.name(), "node-2");

    db.start_load();
    let plain = site.succeed("drain node-2 --dry-run");
    assert_has(&plain, "--move-volumes to move their files): default/db, default/second");
    cluster.kubectl("taint node master-1 no=databases:NoSchedule");
    let committed = db.transactions();
    assert_has(&site.succeed("drain node-2 --move-volumes"), "node/node-2 drained");
    site.assert_moved("node-1", committed);
    site.assert_only_directories_of(&["db", "second"]);
    assert_has(
        &cluster.kubectl("get events --field-selector involvedObject.name=db"),
        "VolumeSwitched",
    );
}

fn requests_that_cannot_be_met_change_nothing(site: &Site) {
    let cluster = &site.cluster;
    site.fail("volume move none", "there is no claim \"none\"");
    site.fail("volume move db --to nowhere", "there is no node nowhere");
    site.fail("volume restore db", "finds no backup");
    site.fail("volume recover db --yes", "node node-1 is ready");
    site.fail("volume cancel db", "there is nothing to cancel");
    cluster.kubectl("cordon node-2");
    site.fail("volume move db --to node-2", "node(s) were unschedulable");
    cluster.kubectl("uncordon node-2");
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "second"}}]);
    let container =
        json!({"name": "c", "image": postgres::IMAGE, "command": ["busybox", "sleep", "999"]});
    let spec = json!({"nodeName": "node-1", "containers": [container], "volumes": volumes});
    let bare =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": spec});
    cluster.apply(&bare.to_string());
    site.fail("volume move db", "pod default/bare has no controller");
    cluster.kubectl("delete pod bare --grace-period=1");
    let name = site.volume("db")["metadata"]["name"].as_str().map(str::to_owned).expect("has one");
    let patch = json!({"spec": {"local": {"path": "/elsewhere"}}});
    let patched = cluster.try_kubectl(&format!("patch pv {name} -p {patch}"));
    assert!(text(&patched).contains("immutable"), "{}", text(&patched));
}

#[test]
#[ignore = "suite volumes"]
fn moves_and_restores_outlast_the_death_of_master_source_and_target() {
    let Some(site) = Site::up("moves_and_restores_outlast_the_death_of_master_source_and_target")
    else {
        return;
    };
    let Site { cluster, db, .. } = &site;
    let master = &cluster.masters[0];
    for is_late in [false, true] {
        for victim in ["master", "source", "target"] {
            let source = site.place("db").0;
            let target = cluster.nodes.iter().find(|node| node.name() != source.name());
            let target = target.expect("there are two");
            db.start_load();
            let (committed, present) = (db.transactions(), directories(target));
            let moving = site.start(&format!("volume move db --to {}", target.name()));
            wait_for_copy(&moving, target, &present, is_late);
            restart(match victim {
                "master" => master,
                "source" => source,
                _ => target,
            });
            eprintln!("the {victim} was killed:\n{}", finish(moving, true));
            site.assert_moved(target.name(), committed);
        }
    }
    let saved = db.check();
    site.on_master("volume backup db");
    for (victim, is_late) in [(master, false), (site.place("db").0, false), (master, true)] {
        db.start_load();
        let node = site.place("db").0;
        let present = directories(node);
        let restoring = site.start("volume restore db");
        wait_for_copy(&restoring, node, &present, is_late);
        restart(victim);
        finish(restoring, true);
        assert_eq!(db.check(), saved);
    }
    site.assert_only_directories_of(&["db"]);
}

/// Waits until the target has a new directory or, if `is_late`, until the pods are being stopped.
fn wait_for_copy(command: &Process, target: &Machine, present: &[PathBuf], is_late: bool) {
    if is_late {
        return wait_for_line(command, "stopping its pods");
    }
    patiently(&|| command.output(), || directories(target).iter().any(|it| !present.contains(it)));
}

#[test]
#[ignore = "suite volumes"]
fn a_claim_is_restored_and_a_lost_machine_is_recovered_from() {
    let Some(site) = Site::up("a_claim_is_restored_and_a_lost_machine_is_recovered_from") else {
        return;
    };
    let Site { cluster, db, .. } = &site;
    let first = db.check();
    site.on_master("volume backup db");
    let between = run(std::process::Command::new("date").args(["-u", "+%FT%T.%NZ"]));
    db.start_load();
    let second = db.stop_load();
    site.on_master("volume backup db");
    db.start_load();

    site.succeed(&format!("volume restore db --at {} --into old", between.trim()));
    assert_eq!(Postgres::on_claim(cluster, "old", "old").check(), first);
    site.on_master("volume backup old");
    cluster.kubectl("delete deployment/old pvc/old --timeout=120s");
    site.succeed("volume restore old --to node-2");
    assert_eq!(Postgres::on_claim(cluster, "old", "old").check(), first);
    cluster.kubectl("delete deployment/old pvc/old --timeout=120s");
    a_damaged_backup_is_named_and_nothing_is_switched(&site);

    let (lost, old_copy) = site.place("db");
    let stuck = db.wait_ready()["metadata"].clone();
    lost.power_off();
    let is_lost = || site.succeed("volume ls").contains("NodeNotReady");
    patiently(&|| "the node is not ready".to_owned(), is_lost);
    let why = site.succeed(&format!("why {}", stuck["name"].as_str().expect("has one")));
    assert_has(&why, "orchestrator node remove node-1");
    site.fail("volume move db", "node node-1 is not ready");
    site.fail("volume recover db", "what was written since");
    assert_eq!(site.place("db").1, old_copy);
    assert_has(&site.succeed("volume recover --node node-1 --yes"), "default/db: done");
    assert_eq!(db.check(), second);

    assert!(old_copy.exists());
    lost.start(&[]);
    site.assert_only_directories_of(&["db"]);
    assert_eq!(cluster.pids_of(stuck["uid"].as_str().expect("has one")), [0; 0]);
    assert_ne!(db.wait_ready()["spec"]["nodeName"], "node-1");
}

fn a_damaged_backup_is_named_and_nothing_is_switched(site: &Site) {
    let name = site.volume("db")["metadata"]["name"].as_str().map(str::to_owned).expect("has one");
    let pack = largest_file(&repository_of(site.backups.path(), &name).join("data"));
    let whole = std::fs::read(&pack).expect("is readable");
    let flipped =
        Vec::from_iter(whole.iter().enumerate().map(|(at, byte)| byte ^ u8::from(at % 4096 == 99)));
    std::fs::write(&pack, flipped).expect("the folder is ours");
    let (before, pod) = (site.place("db").1, site.db.wait_ready());
    let pack_name = pack.file_name().expect("has one").to_string_lossy();
    site.fail("volume restore db", &pack_name);
    site.fail("volume restore db --into broken", &pack_name);
    assert_eq!(site.place("db").1, before);
    assert_eq!(site.db.wait_ready()["metadata"]["uid"], pod["metadata"]["uid"]);
    site.cluster
        .eventually_items("pv", "the failed restore leaves no volume", |all| all.len() == 1);
    site.assert_only_directories_of(&["db"]);
    std::fs::write(&pack, whole).expect("the folder is ours");
}

fn largest_file(folder: &Path) -> PathBuf {
    let entries = |folder: &Path| std::fs::read_dir(folder).expect("is a folder").flatten();
    let files = entries(folder).flat_map(|entry| entries(&entry.path()));
    files.max_by_key(|file| file.metadata().map(|it| it.len()).ok()).expect("there is one").path()
}

#[test]
#[ignore = "suite volumes"]
fn a_restored_cluster_brings_back_only_the_volumes_that_are_lost() {
    let Some(site) = Site::up("a_restored_cluster_brings_back_only_the_volumes_that_are_lost")
    else {
        return;
    };
    let Site { cluster, db, .. } = &site;
    let master = &cluster.masters[0];
    let [emptied, kept, deleted] =
        [("emptied", "master-1"), ("kept", "node-2"), ("deleted", "node-2")]
            .map(|(name, node)| Postgres::create(cluster, name, node));
    db.start_load();
    let saved = db.stop_load();
    site.on_master("snapshot save --name before");
    kept.start_load();
    let (newer, kept_at) = (kept.stop_load(), site.place("kept").1);
    let emptied_at = site.place("emptied").1;

    deleted.sh("echo after the backup >/data/note");
    let deleted_at = site.place("deleted").1;
    cluster.kubectl("delete deployment/deleted pvc/deleted");
    patiently(&|| site.succeed("volume ls"), || !deleted_at.exists());

    cluster.named("node-1").power_off();
    master.power_off();
    std::fs::remove_dir_all(emptied_at).expect("the folder is ours");
    let files = std::fs::read_dir(site.backups.path()).expect("is a folder").flatten();
    let snapshot = files.map(|file| file.path()).find(|it| it.to_string_lossy().contains("before"));
    let mut restore = master.orchestrator_command(&["snapshot", "restore", "--force"]);
    run(restore.arg(snapshot.expect("was saved")));
    master.start(&[]);

    assert_eq!(emptied.check(), 0);
    let is_waiting = || site.succeed("volume ls").contains("node node-1 does not answer");
    patiently(&|| site.succeed("volume ls"), is_waiting);
    cluster.kubectl("delete node node-1");
    patiently(&|| site.succeed("volume ls"), || site.place("db").0.name() != "node-1");
    assert_eq!(db.check(), saved);
    assert_eq!((kept.check(), site.place("kept").1), (newer, kept_at));
    assert_eq!(deleted.check(), 0);
    assert_eq!(deleted.sh("cat /data/note"), "after the backup", "it comes from the trash");
}

/// A new file system of 128 MiB has a larger journal than one that has grown to that size.
#[test]
#[ignore = "suite volumes"]
fn a_full_volume_that_has_grown_is_moved_and_restored_and_keeps_a_limit() {
    let Some(site) =
        Site::up("a_full_volume_that_has_grown_is_moved_and_restored_and_keeps_a_limit")
    else {
        return;
    };
    let cluster = &site.cluster;
    for size in ["16Mi", "128Mi"] {
        cluster.apply(&SIZED_CLAIM.replace("SIZE", size));
        let has_size = format!("--for=jsonpath={{.status.capacity.storage}}={size}");
        cluster.kubectl(&format!("wait pvc/full {has_size} --timeout=60s"));
    }
    let in_volume = |script: &str| {
        let (node, image) = site.place("full");
        let mount = node.data_dir().join("mounts").join(image.file_name().expect("has one"));
        node.sh(&format!("cd {}/data; {script}", mount.display()))
    };
    let overflow = "! head -c 140M /dev/urandom >>large";
    let sums = || in_volume("cat $(ls) | sha256sum");
    in_volume(&format!("seq 500 | split -l 1; ln -s xaa link; {overflow}"));
    let saved = sums();
    site.on_master("volume backup full");

    site.succeed("volume move full --to node-2");
    assert_eq!((site.place("full").0.name(), &sums()), ("node-2", &saved));
    in_volume(&format!("rm large; {overflow}"));
    site.succeed("volume restore full");
    assert_eq!(sums(), saved);
    site.fail("volume restore full --into small --size 64Mi", "is full");
}
