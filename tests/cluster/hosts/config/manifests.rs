//! The manifests folder: applying, undoing changes, reporting, pruning.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{await_status, utf16};
use tests::cluster::Cluster;
use tests::process::eventually;

/// Longer than the folder waits before it prunes, and its next round.
const PRUNE_WINDOW: Duration = Duration::from_secs(13);

/// In the worst order, and with what `helm template` and `kubectl get -o yaml` leave in.
const APP: &str = r#"---
# Source: app/templates/widget.yaml
apiVersion: example.com/v1
kind: Widget
metadata: {name: w, namespace: app}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: app
  annotations:
  resourceVersion: "1"
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template:
    metadata: {creationTimestamp: null, labels: {app: web}}
    spec:
      containers: [{name: c, image: "testbox:v1", env: null, resources: {}}]
      volumes: [{name: v, secret: {secretName: s, defaultMode: 0644}}]
status: {}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: app}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com, namespace: app}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
{apiVersion: v1, kind: Namespace, metadata: {name: app}}
"#;

fn map(name: &str, value: &str) -> String {
    format!(
        "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{a: {value}}}\n"
    )
}

fn write(folder: &Path, file: &str, bytes: impl AsRef<[u8]>) {
    let path = folder.join(file);
    fs::create_dir_all(path.parent().expect("a folder")).expect("made");
    fs::write(path, bytes).expect("written");
}

/// Waits until `kubectl get ARGS` prints `expected`.
fn await_get(cluster: &Cluster, args: &str, expected: &str) {
    eventually(&format!("`get {args}` prints {expected:?}"), || {
        let output = cluster.try_kubectl(&format!("get --ignore-not-found {args}"));
        let is_it = output.status.success() && output.stdout.trim_ascii() == expected.as_bytes();
        if !is_it {
            std::thread::sleep(Duration::from_millis(500));
        }
        is_it.then_some(())
    });
}

#[test]
fn the_folder_is_applied_kept_and_pruned_with_care() {
    if !tests::root("the_folder_is_applied_kept_and_pruned_with_care") {
        return;
    }
    let mut cluster = Cluster::up_with("manifests", &["--no-node"]);
    let folder = cluster.data_dir().join("manifests");
    cluster.kubectl("create configmap by-hand --from-literal=b=own");
    write(&folder, "my apps/app.yml", utf16(APP));
    write(&folder, "maps.yaml", map("by-hand", "größe") + &map("moved", "x"));
    let secret = r#"{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}}"#;
    write(&folder, "list.json", format!("\u{feff}{{\"kind\": \"List\", \"items\": [{secret}]}}"));
    await_status(&cluster, 0, &["8 applied from"]);
    let mode = "-n app deployment web -o jsonpath={..defaultMode}";
    await_get(&cluster, mode, "420");
    await_get(&cluster, "configmap by-hand -o jsonpath={.data.a}{.data.b}", "größeown");

    let uid = cluster.kubectl("get configmap moved -o jsonpath={.metadata.uid}");
    cluster.kubectl("delete secret s");
    cluster.kubectl(r#"patch configmap moved -p {"data":{"a":"drift"}}"#);
    await_get(&cluster, "configmap moved -o jsonpath={.data.a}", "x");
    await_get(&cluster, "secret s -o name", "secret/s");

    cluster.terminate();
    fs::remove_dir_all(folder.join("my apps")).expect("removed");
    fs::remove_file(folder.join("maps.yaml")).expect("removed");
    write(&folder, "other.yaml", map("moved", "z"));
    write(&folder, "list.json", "");
    cluster.up_again();
    await_get(&cluster, "-n app deployment/web widget/w -o name", "");
    await_status(&cluster, 0, &["2 applied from"]);
    cluster.kubectl("get -n app namespace/app pvc/data crd/widgets.example.com");
    cluster.kubectl("get configmap/by-hand secret/s");
    let moved = "configmap moved -o jsonpath={.metadata.uid}{.data.a}";
    await_get(&cluster, moved, &format!("{uid}z"));
    assert_eq!(cluster.json("-n app pvc data")["metadata"].get("deletionTimestamp"), None);
}

#[test]
fn mistakes_are_reported_and_lose_nothing() {
    if !tests::root("mistakes_are_reported_and_lose_nothing") {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder");
    let start = |name: &str| {
        let folder = dir.path().join(format!("{name} folder"));
        for name in ["broken", "misspelt", "removed"] {
            write(&folder, &format!("{name}.yaml"), map(name, "x"));
        }
        let flag = format!("--manifests-dir={}", folder.display());
        let cluster = Cluster::up_with(name, &["--no-node", &flag]);
        await_status(&cluster, 0, &["3 applied from"]);
        (cluster, folder)
    };
    // Several clusters, so that one wait serves all.
    let (mut unmounted, mount_point) = start("unmounted");
    unmounted.terminate();
    fs::rename(&mount_point, dir.path().join("disk")).expect("moved");
    fs::create_dir(&mount_point).expect("made");
    unmounted.up_again();
    let (orphan, lost) = start("lost");
    fs::rename(lost, dir.path().join("elsewhere")).expect("moved");
    let (cluster, folder) = start("mistakes");

    write(&folder, "broken.yaml", map("broken", "x") + "b: c: d\n");
    write(&folder, "misspelt.yaml", map("misspelt", "x").replace("ConfigMap", "Configmap"));
    fs::remove_file(folder.join("removed.yaml")).expect("removed");
    let chart = "{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: c}}\n---\n\
                 {apiVersion: v1, kind: Secret, metadata: {name: s}, stringData: {pin: 987654}}\n---\n\
                 {apiVersion: v1, kind: ConfigMap, metadata: {name: typo}, dta: {}}";
    write(&folder, "more.yaml", chart);
    let failures = [
        "broken.yaml:6: ",
        "misspelt.yaml:2: Configmap default/misspelt: no matches for kind",
        "`helm template",
        "more.yaml:3: Secret default/s: ",
        "more.yaml:5: ConfigMap default/typo: ",
    ];
    await_status(&cluster, 1, &failures);
    await_status(&orphan, 1, &["lost folder does not exist"]);
    await_status(&unmounted, 1, &["has no manifests", "mount its disk"]);
    std::thread::sleep(PRUNE_WINDOW);
    unmounted.kubectl("get configmap broken misspelt removed");
    write(&mount_point, "empty.yaml", "");
    orphan.kubectl("get configmap broken misspelt removed");
    cluster.kubectl("get configmap broken misspelt removed");
    let log = eventually("every failure is in the log", || {
        let log = fs::read_to_string(cluster.data_dir().join("orchestrator.log")).ok()?;
        failures.iter().all(|one| log.contains(one)).then_some(log)
    });
    let events = eventually("every failure is an event", || {
        let events = cluster.kubectl("get events -o jsonpath={..message}");
        failures.iter().all(|one| events.contains(one)).then_some(events)
    });
    assert!(!events.contains("987654") && !log.contains("987654"), "{events}");

    write(&folder, "broken.yaml", map("broken", "z"));
    await_get(&cluster, "configmap removed -o name", "");
    await_get(&cluster, "configmap broken misspelt -o jsonpath={..data.a}", "z x");
    await_get(&unmounted, "configmap broken misspelt removed -o name", "");
}
