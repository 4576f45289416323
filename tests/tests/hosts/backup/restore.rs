//! `snapshot save` and `snapshot restore`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::{World, run, text};

use super::{assert_refused, assert_says, etcdctl, fails, names, orchestrator, secret, succeeds};

const WORKLOADS: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - {name: c, image: 'testbox:v1', args: [http], volumeMounts: [{name: s, mountPath: /s}]}
      volumes: [{name: s, secret: {secretName: password}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: disk}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - {name: c, image: 'testbox:v1', args: [http], volumeMounts: [{name: d, mountPath: /d}]}
      volumes: [{name: d, persistentVolumeClaim: {claimName: disk}}]
";
const MANIFEST: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: m, namespace: default}}";

/// A machine with this address.
fn machine(name: &str, address: &str) -> Arc<World> {
    let world = World::new(name);
    for args in [
        "link add lan type veth peer name switch",
        "link set lan up",
        "link set switch up",
        &format!("address add {address}/24 dev lan"),
        "route add default dev lan",
    ] {
        run(world.command("ip").args(args.split(' ')));
    }
    Arc::new(world)
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{:?}: {error}", path.as_ref()))
}

fn revision(cluster: &Cluster) -> i64 {
    let list = cluster.kubectl("get --raw /api/v1/configmaps");
    let list: serde_json::Value = serde_json::from_str(&list).expect("JSON");
    let version = list["metadata"]["resourceVersion"].as_str();
    version.and_then(|version| version.parse().ok()).expect("a number")
}

#[test]
fn a_cluster_moves_to_an_empty_machine() {
    if !tests::root("a_cluster_moves_to_an_empty_machine") {
        return;
    }
    let flags = ["--secrets-encryption", "--service-cidr=10.77.0.0/16"];
    let old = Cluster::start(machine("backup-old", "192.168.7.2"), &flags, |_| ());
    old.kubectl("create secret generic password --from-literal=k=hunter2");
    old.apply(WORKLOADS);
    old.kubectl("rollout status deployment/web statefulset/db --timeout=60s");
    fs::create_dir_all(old.data_dir().join("manifests/an app")).expect("ours");
    fs::write(old.data_dir().join("manifests/an app/m.yaml"), MANIFEST).expect("ours");
    fs::write(old.dir().join("config.yaml"), "# of the old machine\n").expect("ours");
    fs::create_dir(old.dir().join("config.yaml.d")).expect("ours");
    fs::write(old.dir().join("config.yaml.d/1.yaml"), "# a drop-in\n").expect("ours");
    let away = tempfile::tempdir().expect("a directory");
    let file = away.path().join("one file");
    run(orchestrator(&old.world, old.dir(), "snapshot save").arg(&file));
    assert_eq!(fs::metadata(&file).expect("saved").permissions().mode() & 0o777, 0o600);
    let (node, seen) = (old.json("node n1"), revision(&old));
    let authority = read(old.data_dir().join("pki/ca.crt"));
    let registries = read(old.dir().join("registries.yaml"));
    drop(old);

    let world = machine("backup-new", "192.168.9.5");
    let new = Cluster::start(Arc::clone(&world), &[], |dir| {
        let whole = fs::read(&file).expect("saved");
        fs::write(dir.join("cut"), &whole[..whole.len() - 9]).expect("ours");
        assert_refused(&mut orchestrator(&world, dir, "snapshot restore cut"), "damaged");
        assert!(!dir.join("data").exists());

        let said = run(orchestrator(&world, dir, "snapshot restore").arg(&file));
        assert_says(&said, "Volumes are not included");
        assert_says(&said, &format!("{}/data/storage/pvc-", dir.display()));
        assert_says(&said, "settings differ and stay");
        let beside = names(dir).into_iter().find(|name| name.starts_with("config.yaml.restored"));
        assert_eq!(read(dir.join(beside.expect("written"))), "# of the old machine\n");
        assert_eq!(read(dir.join("config.yaml")), "");
        assert_says(&names(&dir.join("config.yaml.d")).concat(), "1.yaml.restored-");
        assert_eq!(read(dir.join("registries.yaml")), registries);
        assert_eq!(read(dir.join("data/manifests/an app/m.yaml")), MANIFEST);
    });
    assert_eq!(read(new.data_dir().join("pki/ca.crt")), authority);
    assert_eq!(secret(&new, "password"), "hunter2");
    new.eventually_items("nodes", "the same Node has the new address", |nodes| {
        matches!(nodes, [one] if one["metadata"]["uid"] == node["metadata"]["uid"]
            && one["status"]["addresses"][0]["address"] == "192.168.9.5")
    });
    let address = new.kubectl("get service web -o jsonpath={.spec.clusterIP}");
    assert!(address.starts_with("10.77."), "{address}");
    eventually("the Service answers", || new.http(&format!("http://{address}/")).ok());
    let failed = "events --field-selector reason=FailedMount,involvedObject.name=db-0";
    new.eventually_items(failed, "the pod waits for its volume", |events| !events.is_empty());
    let watch =
        format!("get --raw /api/v1/configmaps?watch=1&timeoutSeconds=20&resourceVersion={seen}");
    assert_says(&text(&new.try_kubectl(&watch)), "too old");
}

#[test]
fn a_cluster_goes_back_in_place_and_bad_files_change_nothing() {
    if !tests::root("a_cluster_goes_back_in_place_and_bad_files_change_nothing") {
        return;
    }
    let mut cluster = Cluster::up_with("backup-back", &["--no-node"]);
    let made = |cluster: &Cluster| cluster.kubectl("get secrets -o name").replace("secret/", "");
    cluster.kubectl("create secret generic first");
    assert!(etcdctl(&cluster, "snapshot save bare.db").status.success());
    fails(&cluster, "snapshot restore bare.db --force", "stop `up` or its service first");
    cluster.kubectl("create secret generic second");
    // What a crashed store has only in its log is saved too.
    cluster.process.kill();
    succeeds(&cluster, "snapshot save --name stopped");
    let listed = succeeds(&cluster, "snapshot ls");
    let name = listed.split_whitespace().find(|word| word.starts_with("stopped-")).expect("listed");

    let before = names(&cluster.data_dir());
    let mut bare = fs::read(cluster.dir().join("bare.db")).expect("saved");
    bare[20_000] ^= 1;
    fs::write(cluster.dir().join("flipped.db"), bare).expect("ours");
    fails(&cluster, "snapshot restore flipped.db --force", "damaged");
    fails(
        &cluster,
        "snapshot restore kubeconfig --force",
        "no snapshot of orchestrator or of etcd",
    );
    fails(&cluster, "snapshot restore absent --force", "no such file");
    fails(&cluster, &format!("snapshot restore {name}"), "--force");
    fails(&cluster, "snapshot save kubeconfig", "exists and is no snapshot");
    assert_eq!(names(&cluster.data_dir()), before);
    let empty = tempfile::tempdir().expect("a directory");
    let mut elsewhere = orchestrator(&cluster.world, empty.path(), "snapshot restore");
    assert_refused(elsewhere.arg(cluster.dir().join("bare.db")), "needs the data directory");

    let said = succeeds(&cluster, "snapshot restore bare.db --force");
    let aside = names(&cluster.data_dir()).into_iter().find(|it| it.starts_with("before-restore"));
    let aside = aside.expect("the old store is kept");
    assert_says(&said, &aside);
    assert_eq!(names(&cluster.data_dir().join(aside)), ["store"]);
    cluster.up_again();
    assert_eq!(made(&cluster), "first\n");
    let seen = revision(&cluster);
    cluster.terminate();

    succeeds(&cluster, &format!("snapshot restore {name} --force"));
    cluster.up_again();
    assert_eq!(made(&cluster), "first\nsecond\n");
    assert!(revision(&cluster) > seen + 1000, "no revision is given out twice");
}

#[test]
fn a_cluster_on_etcd_is_saved_and_another_programs_store_is_refused() {
    const TEST: &str = "a_cluster_on_etcd_is_saved_and_another_programs_store_is_refused";
    if !tests::root(TEST) {
        return;
    }
    let Some(etcd) = tools::theirs("etcd-3.4") else { return tests::skip(TEST, "no etcd 3.4") };
    let mut cluster = Cluster::up_with("backup-etcd", &["--no-node"]);
    cluster.terminate();
    let (world, dir) = (Arc::clone(&cluster.world), cluster.dir().to_owned());
    let url = "http://127.0.0.1:12379";
    let mut command = world.command(etcd);
    command.current_dir(&dir).args(["--listen-client-urls", url, "--advertise-client-urls", url]);
    command.args(["--heartbeat-interval=10", "--election-timeout=100"]);
    let mut etcd = Process::start(&mut command, &dir.join("etcd.log"));
    etcd.wait_for("ready to serve client requests", 0);
    let mut etcdctl = world.command(tools::required("etcdctl-3.4"));
    etcdctl.current_dir(&dir).args(["--endpoints", url, "--dial-timeout=30s"]);
    run(etcdctl.args(["snapshot", "save", "foreign.db"]));
    fails(&cluster, "snapshot restore foreign.db --force", "holds no cluster");

    cluster.flags.push(format!("--store-endpoints={url}"));
    cluster.up_again();
    cluster.kubectl("create secret generic remote --from-literal=k=v");
    succeeds(&cluster, "secrets-encrypt enable");
    cluster.terminate();
    // Of etcd, not of the embedded store that is left from the first start.
    succeeds(&cluster, "snapshot save remote.tar.zst");
    etcd.kill();
    let said = succeeds(&cluster, "snapshot restore remote.tar.zst --force");
    assert_says(&said, "start without --store-endpoints");
    cluster.flags.pop();
    cluster.up_again();
    assert_eq!(secret(&cluster, "remote"), "v");
}
