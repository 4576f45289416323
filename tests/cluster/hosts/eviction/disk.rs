//! A data directory on a disk that fills.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::statvfs;
use tempfile::TempDir;
use tests::world::World;

use super::*;

/// A small file system in memory.
struct Disk(TempDir);

impl Disk {
    /// A disk and a cluster on it. The cluster has to be dropped first.
    fn with_cluster(test: &str, flags: &[&str]) -> (Self, Cluster) {
        let disk = Self(tempfile::tempdir().expect("a temporary folder can be made"));
        let (path, options) = (disk.0.path(), "size=240m,nr_inodes=4000");
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options)).expect("mounts");
        fs::create_dir(path.join("data")).expect("is ours");
        let cluster = Cluster::start(Arc::new(World::new(test)), flags, |dir| {
            std::os::unix::fs::symlink(path.join("data"), dir.join("data")).expect("is ours");
        });
        // The store goes on taking room until its log has a segment and a spare one.
        eventually("the log has its full size", || {
            cluster.kubectl("label --overwrite namespace default tick=0");
            cluster.kubectl("label --overwrite namespace default tick=1");
            let files = fs::read_dir(path.join("data/store/member/wal")).ok()?.flatten();
            let whole = files.filter(|file| file.metadata().is_ok_and(|it| it.len() == 64 << 20));
            (whole.count() == 2).then_some(())
        });
        (disk, cluster)
    }

    #[expect(clippy::disallowed_methods, reason = "measures independently of the product")]
    fn free_bytes(&self) -> u64 {
        statvfs(self.0.path()).map(|it| it.blocks_free() * it.fragment_size()).expect("is mounted")
    }

    /// Appends to a file until so many bytes are free.
    fn fill(&self, path: &Path, left: u64) {
        let mut file = File::options().create(true).append(true).open(path).expect("opens");
        while self.free_bytes() > left && file.write_all(&[1; 16 << 10]).is_ok() {}
    }

    fn reserve_is_whole(&self) -> bool {
        fs::read_dir(self.0.path().join("data/reserve")).is_ok_and(|pieces| pieces.count() == 64)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(self.0.path(), MntFlags::MNT_DETACH);
    }
}

/// Runs a pod with the machine's shell, and returns where its `emptyDir`, `/v`, is.
fn run_shell(cluster: &Cluster, name: &str, script: &str) -> PathBuf {
    let mut mounts = vec![json!({"name": "v", "mountPath": "/v"})];
    let mut volumes = vec![json!({"name": "v", "emptyDir": {}})];
    for path in ["/usr", "/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists()) {
        mounts.push(json!({"name": &path[1..], "mountPath": path, "readOnly": true}));
        volumes.push(json!({"name": &path[1..], "hostPath": {"path": path}}));
    }
    let command = ["/usr/bin/bash", "-c", &format!("PATH=/usr/bin; trap exit TERM; {script}")];
    let container = json!({"command": command, "volumeMounts": mounts});
    create(cluster, name, container, json!({"volumes": volumes}));
    let pod = in_phase(cluster, name, "Running");
    let uid = pod["metadata"]["uid"].as_str().expect("has one");
    cluster.data_dir().join("pods").join(uid).join("volumes/v")
}

/// Enters an empty image into the index, as if it had been pulled long ago.
fn add_pulled_image(cluster: &Cluster) {
    let (images, hex) = (cluster.data_dir().join("images"), "1".repeat(64));
    let last_use = File::create(images.join("use").join(&hex)).expect("is ours");
    last_use.set_modified(SystemTime::UNIX_EPOCH).expect("is ours");
    let text = fs::read_to_string(images.join("index.json")).expect("is there");
    let (mut index, id): (Value, _) = (text.parse().expect("is JSON"), format!("sha256:{hex}"));
    index["images"]["registry.test/unused:1"] =
        json!({"manifest": id, "config": id, "target": id, "layers": [], "blobs": [], "size": 1});
    fs::write(images.join("index.test"), index.to_string()).expect("is ours");
    fs::rename(images.join("index.test"), images.join("index.json")).expect("is ours");
}

#[test]
fn the_pod_that_fills_the_disk_is_evicted_and_the_node_recovers() {
    if !tests::root("eviction::disk::the_pod_that_fills_the_disk_is_evicted_and_the_node_recovers")
    {
        return;
    }
    // These thresholds are always near, so the kubelet looks often.
    let hard = "--eviction-hard=nodefs.available<20%,nodefs.inodesFree<50%";
    let (disk, cluster) =
        Disk::with_cluster("disk", &[hard, "--eviction-pressure-transition-period=3s"]);
    let [quiet, large, many] =
        ["quiet", "large", "many"].map(|name| run_shell(&cluster, name, "sleep 600 & wait"));
    add_pulled_image(&cluster);
    for nth in 0..10 {
        fs::write(many.join(format!("first-{nth}")), "").expect("is ours");
    }

    disk.fill(&large.join("file"), 30 << 20);
    evicted(&cluster, "large", "ephemeral-storage");
    assert!(!large.exists(), "its files are freed");
    let images = text(&cluster.orchestrator(&["image", "ls"]));
    assert!(images.contains("testbox") && !images.contains("unused"), "{images}");

    for nth in 0..2200 {
        // The eviction may remove the volume before the last of them.
        let _ = fs::write(many.join(nth.to_string()), "");
    }
    evicted(&cluster, "many", "inodes");
    // The Node lags behind the kubelet, which would reject a pod that is bound too early.
    eventually("the kubelet sees no more pressure", || {
        let log = fs::read_to_string(cluster.data_dir().join("orchestrator.log")).ok()?;
        log.rsplit_once("evicting")?.1.contains("has no disk pressure").then_some(())
    });
    create(&cluster, "after", json!({}), json!({}));
    pressure(&cluster, "Disk", false);
    assert_eq!(cluster.json("pod quiet")["status"]["phase"], "Running");
    assert!(quiet.exists());
    in_phase(&cluster, "after", "Running");
}

/// Makes a claim, as a clone of `source` if there is one, and returns the path of a file in it.
fn bind_claim(cluster: &Cluster, name: &str, source: Option<&str>) -> PathBuf {
    let source = source.map(|name| json!({"kind": "PersistentVolumeClaim", "name": name}));
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "annotations": {"volume.kubernetes.io/selected-node": "n1"}},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
            "dataSource": source,
        },
    });
    cluster.apply(&claim.to_string());
    let claim =
        wait(cluster, &format!("pvc {name}"), "is bound", |it| it["status"]["phase"] == "Bound");
    let volume = claim["spec"]["volumeName"].as_str().expect("is bound");
    Path::new(&cluster.kubectl(&format!("get pv {volume} -o jsonpath={{.spec.local.path}}")))
        .join("file")
}

#[test]
fn the_trash_gives_way_to_a_copy_and_to_a_pod() {
    if !tests::root("eviction::disk::the_trash_gives_way_to_a_copy_and_to_a_pod") {
        return;
    }
    let (disk, cluster) = Disk::with_cluster("trash", &[]);
    let in_trash = |count: usize| {
        wait(&cluster, "node n1", &format!("has {count} claims in its trash"), |node| {
            node["metadata"]["annotations"].to_string().matches("bin.orchestrator.local/").count()
                == count
        })
    };
    // Pods are evicted below 12 MiB, and the trash is emptied below 24.
    let put_into_trash = |name: &str| {
        disk.fill(&bind_claim(&cluster, name, None), 30 << 20);
        cluster.kubectl(&format!("delete pvc {name}"));
        in_trash(1);
    };
    let content = vec![1; 12 << 20];
    fs::write(bind_claim(&cluster, "source", None), &content).expect("is ours");
    put_into_trash("first");
    assert!(fs::read(bind_claim(&cluster, "clone", Some("source"))).expect("is there") == content);
    in_trash(0);

    let scratch = run_shell(&cluster, "large", "sleep 600 & wait");
    put_into_trash("second");
    let mut file = File::create(scratch.join("file")).expect("is ours");
    file.write_all(&vec![1; 22 << 20]).expect("fits");
    in_trash(0);
    assert_eq!(cluster.json("pod large")["status"]["phase"], "Running");
    assert!(scratch.join("file").exists());
}

#[test]
fn on_a_full_disk_the_api_reads_and_deletes_and_up_starts() {
    if !tests::root("eviction::disk::on_a_full_disk_the_api_reads_and_deletes_and_up_starts") {
        return;
    }
    let (disk, mut cluster) = Disk::with_cluster("full", &[]);
    for name in ["kept", "first", "second"] {
        cluster.kubectl(&format!("create configmap {name}"));
    }
    let filler = disk.0.path().join("filler");
    let serves = |cluster: &Cluster, doomed: &str| {
        // The store may have met the full disk before the reserve was released.
        eventually("new objects are refused", || {
            let said = text(&cluster.try_kubectl("create configmap new"));
            assert!(!said.contains("new created"), "{said}");
            said.contains("is full: until room is made").then_some(())
        });
        let delete = format!("delete --ignore-not-found configmap {doomed}");
        eventually("deleting works", || {
            cluster.try_kubectl(&delete).status.success().then_some(())
        });
        pressure(cluster, "Disk", true);
    };
    disk.fill(&filler, 0);
    serves(&cluster, "first");

    cluster.process.kill();
    disk.fill(&filler, 0);
    cluster.up_again();
    serves(&cluster, "second");

    fs::remove_file(filler).expect("is ours");
    cluster.kubectl("create configmap new");
    let names = cluster.kubectl("get configmaps -o name").replace("configmap/", "");
    assert_eq!(Vec::from_iter(names.lines()), ["kept", "kube-root-ca.crt", "new"]);
    eventually("the reserve is refilled", || disk.reserve_is_whole().then_some(()));
}

#[test]
fn a_pod_that_takes_all_freed_room_cannot_keep_the_store_down() {
    if !tests::root("eviction::disk::a_pod_that_takes_all_freed_room_cannot_keep_the_store_down") {
        return;
    }
    // Without thresholds, the kubelet does not get there first.
    let (disk, mut cluster) = Disk::with_cluster("greedy", &["--eviction-hard="]);
    run_shell(&cluster, "quiet", "sleep 600 & wait");
    let script = "until [ -e /v/go ]; do sleep 0.1; done; \
                  while :; do cat /dev/zero >>/v/file 2>/dev/null; sleep 0.02; done";
    let greedy = run_shell(&cluster, "greedy", script);
    let from = cluster.process.output().len();
    fs::write(greedy.join("go"), "").expect("is ours");
    let mut acknowledged = None;
    for nth in 0.. {
        if cluster.process.output()[from..].contains("Making room") {
            break;
        }
        assert!(nth < 500, "the store never stopped");
        // The log has its room already. The store needs more only once a memtable is full.
        let noise = (0..1500).map(|at| format!("{:016x}", RandomState::new().hash_one(at)));
        let annotate = format!(
            "annotate --overwrite --request-timeout=3s namespace default tick={nth} noise={}",
            noise.collect::<String>()
        );
        if cluster.try_kubectl(&annotate).status.success() {
            acknowledged = Some(nth);
        }
    }

    cluster.process.wait_for("pod default/greedy took the room", from);
    let pod = evicted(&cluster, "greedy", "ephemeral-storage");
    assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0);
    assert!(disk.free_bytes() > 40 << 20 && !greedy.exists());
    let tick = cluster.kubectl("get namespace default -o jsonpath={.metadata.annotations.tick}");
    assert!(tick.parse::<u32>().ok() >= acknowledged, "{tick}, after {acknowledged:?}");
    cluster.kubectl("create configmap after");
    let quiet = in_phase(&cluster, "quiet", "Running");
    assert_eq!(quiet["status"]["containerStatuses"][0]["restartCount"], 0);
}
