//! A node that works through the API: its pods get all that those of a master get, and do without a
//! master for a while.

use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tests::machines::{Machine, Machines};
use tests::process::eventually;
use tests::tools;
use tests::world::text;

const FLAGS: [&str; 2] = ["--node-label=rack=r1", "--node-taint=dedicated=test:NoSchedule"];
/// So that a watch soon loses its history.
const MASTER_FLAGS: [&str; 1] = ["--compaction-interval=1"];

#[test]
fn a_joined_node_runs_pods_with_and_without_a_master() {
    if !tests::root("node::a_joined_node_runs_pods_with_and_without_a_master") {
        return;
    }
    let cluster = Machines::up("node", 1, 0, &MASTER_FLAGS);
    let node = cluster.join("worker", &[], &FLAGS);
    the_node_is_adopted_with_its_flags(&cluster);
    a_pod_gets_its_volumes_and_variables(&cluster, &node);
    a_change_of_a_config_map_reaches_the_pod(&cluster, "second");
    a_scraper_is_admitted_by_its_token_and_its_role(&cluster, &node);
    a_pod_certificate_is_requested_and_repeated_events_are_counted(&cluster);
    a_csi_volume_is_attached_mounted_and_expanded(&cluster);
    a_static_pod_gets_a_mirror_pod(&cluster, &node);
    a_restart_writes_to_no_pod_and_survives_a_refused_label(&cluster, &node);
    without_a_master_containers_restart_and_watches_then_catch_up(&cluster, &node);
    static_pods_follow_their_files_without_a_master(&cluster, &node);
    files_are_removed_only_while_the_policy_says_so(&cluster, &node);
    a_node_that_was_deleted_while_away_stops_its_pods(&cluster, &node);
}

/// A pod for the joined node. After its `args` it sleeps, and so ends at once on SIGTERM.
fn pod(name: &str, mut container: Value, volumes: &[(&str, Value)]) -> Value {
    let first = container["args"].as_array().cloned().unwrap_or_default();
    let last = (!first.is_empty()).then_some("then").into_iter().chain(["sleep", "999"]);
    container["args"] = first.into_iter().chain(last.map(Value::from)).collect();
    let named = |(name, source): &(&str, Value)| {
        let mut volume = source.clone();
        volume["name"] = (*name).into();
        volume
    };
    let mounts =
        volumes.iter().map(|(name, _)| json!({"name": name, "mountPath": format!("/{name}")}));
    container["volumeMounts"] = mounts.collect();
    (container["name"], container["image"]) = ("c".into(), "testbox:v1".into());
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "nodeSelector": {"rack": "r1"}, "tolerations": [{"operator": "Exists"}],
            "terminationGracePeriodSeconds": 1,
            "containers": [container], "volumes": Vec::from_iter(volumes.iter().map(named)),
        },
    })
}

fn claim(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    })
}

fn apply(cluster: &Machines, objects: &[Value]) {
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string());
}

fn wait_ready(cluster: &Machines, pod: &str) -> Value {
    cluster.eventually_json(&format!("pod {pod}"), &format!("{pod} is ready"), |pod| {
        pod["status"]["containerStatuses"][0]["ready"] == true
    })
}

fn wait_for_event(cluster: &Machines, about: &str, what: &str, count: i64) {
    let events = format!("events --field-selector=involvedObject.name={about}");
    cluster.eventually_items(&events, &format!("an event of {about} says {what:?}"), |events| {
        events.iter().any(|event| {
            event["message"].as_str().is_some_and(|message| message.contains(what))
                && event["count"].as_i64() >= Some(count)
        })
    });
}

/// The name and the directory of a claim's volume.
fn volume_of(cluster: &Machines, claim: &str) -> (String, PathBuf) {
    let name = cluster.kubectl(&format!("get pvc {claim} -o jsonpath={{.spec.volumeName}}"));
    let path = cluster.kubectl(&format!("get pv {name} -o jsonpath={{.spec.local.path}}"));
    (name, path.into())
}

fn the_node_is_adopted_with_its_flags(cluster: &Machines) {
    let (node, master) = (cluster.json("node worker"), cluster.json("node master-1"));
    assert_eq!(node["metadata"]["labels"]["rack"], "r1");
    let taints = node["spec"]["taints"].as_array().expect("it has taints");
    assert!(taints.iter().any(|taint| taint["key"] == "dedicated"), "{taints:?}");
    assert!(node["spec"]["podCIDR"].is_string());
    assert_ne!(node["spec"]["podCIDR"], master["spec"]["podCIDR"]);
}

fn a_pod_gets_its_volumes_and_variables(cluster: &Machines, node: &Machine) {
    cluster.kubectl("create configmap settings --from-literal=key=first");
    cluster.kubectl("create secret generic password --from-literal=key=sesame");
    cluster.kubectl("create service clusterip earlier --tcp=80");
    let published = cluster.eventually_json("configmap kube-root-ca.crt", "it is made", |_| true);
    let authority = &published["data"]["ca.crt"];
    let bundle = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": "roots"}, "spec": {"trustBundle": authority},
    });
    let app = json!({"path": "app", "fieldRef": {"fieldPath": "metadata.labels['app']"}});
    let sources = json!([
        {"serviceAccountToken": {"path": "token", "audience": "vault"}},
        {"clusterTrustBundle": {"name": "roots", "path": "roots"}},
        {"configMap": {"name": "absent", "optional": true}},
    ]);
    let volumes = [
        ("config", json!({"configMap": {"name": "settings"}})),
        ("secret", json!({"secret": {"secretName": "password"}})),
        ("downward", json!({"downwardAPI": {"items": [app]}})),
        ("projected", json!({"projected": {"sources": sources}})),
        ("empty", json!({"emptyDir": {}})),
        ("host", json!({"hostPath": {"path": node.data_dir().join("membership.json")}})),
        ("image", json!({"image": {"reference": "testbox:v2"}})),
        ("data", json!({"persistentVolumeClaim": {"claimName": "data"}})),
        ("scratch", json!({"ephemeral": {"volumeClaimTemplate": {"spec": claim("")["spec"]}}})),
    ];
    let container = json!({
        "args": ["write", "/data/file", "kept", "then", "write", "/scratch/file", "x"],
        "env": [{"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "password", "key": "key"}}}],
        "envFrom": [{"prefix": "SET_", "configMapRef": {"name": "settings"}}],
    });
    apply(cluster, &[bundle, claim("data"), pod("all", container, &volumes)]);
    assert_eq!(wait_ready(cluster, "all")["spec"]["nodeName"], "worker");

    let seen = cluster.kubectl(
        "exec all -- testbox env then write /empty/file x then cat /config/key /secret/key \
         /downward/app /projected/roots /projected/token /host /image/etc/passwd",
    );
    let variables = ["PASSWORD=sesame", "SET_key=first", "EARLIER_SERVICE_PORT=80"];
    let files = ["firstsesameall-----BEGIN CERTIFICATE", "eyJ", "podCidr", "nobody:"];
    for expected in variables.iter().chain(&files) {
        assert!(seen.contains(expected), "no {expected} in:\n{seen}");
    }
    let (_, directory) = volume_of(cluster, "data");
    assert!(directory.starts_with(node.data_dir()), "{}", directory.display());
    eventually("the pod writes to its volume", || directory.join("file").exists().then_some(()));
    wait_for_event(cluster, "all", "Container started", 1);
}

fn a_change_of_a_config_map_reaches_the_pod(cluster: &Machines, value: &str) {
    cluster.kubectl(&format!(r#"patch configmap settings -p {{"data":{{"key":"{value}"}}}}"#));
    wait_for_setting(cluster, value);
}

fn wait_for_setting(cluster: &Machines, value: &str) {
    eventually(&format!("the pod reads {value}"), || {
        (text(&cluster.try_kubectl("exec all -- testbox cat /config/key")) == value).then_some(())
    });
}

fn a_scraper_is_admitted_by_its_token_and_its_role(cluster: &Machines, node: &Machine) {
    let account = "exec all -- testbox cat /var/run/secrets/kubernetes.io/serviceaccount";
    let token = cluster.kubectl(&format!("{account}/token"));
    let ca = cluster.dir().join("ca-of-pods.crt");
    std::fs::write(&ca, cluster.kubectl(&format!("{account}/ca.crt"))).expect("the folder is ours");
    let curl = format!("curl -sS --cacert {} --noproxy '*'", ca.display());
    let scrape = |token: &str| {
        let url = format!("https://{}:10250/metrics/resource", node.address());
        cluster.masters[0].sh(&format!("{curl} --oauth2-bearer {token} {url}"))
    };
    assert_eq!(scrape("wrong").trim(), "Unauthorized");
    assert!(scrape(&token).starts_with("Forbidden (user=system:serviceaccount:default:default"));
    cluster.kubectl("create clusterrole scrape --verb=get --resource=nodes/metrics");
    cluster.kubectl(
        "create clusterrolebinding scrape --clusterrole=scrape --serviceaccount=default:default",
    );
    assert!(scrape(&token).contains("node_cpu_usage_seconds_total"));

    // The certificate holds for the node's name too, but not for the API server's.
    let by_name = |name: &str| {
        let target = format!("--connect-to ::{}: https://{name}:10250/metrics", node.address());
        cluster.masters[0].sh(&format!("{curl} {target} 2>&1 || true"))
    };
    assert_eq!(by_name("worker").trim(), "Unauthorized");
    assert!(by_name("kubernetes").contains("curl: (60)"));
}

fn a_pod_certificate_is_requested_and_repeated_events_are_counted(cluster: &Machines) {
    let source = json!({
        "signerName": "example.com/pods", "keyType": "ED25519", "credentialBundlePath": "bundle",
    });
    let volume = json!({"projected": {"sources": [{"podCertificate": source}]}});
    let probe = json!({"tcpSocket": {"port": 1}, "periodSeconds": 1});
    let unready = pod("unready", json!({"readinessProbe": probe}), &[]);
    apply(cluster, &[pod("signed", json!({}), &[("identity", volume)]), unready]);
    let requests =
        cluster.eventually_items("podcertificaterequests", "the node asks", |all| !all.is_empty());
    let denied = json!({"status": {"conditions": [{
        "type": "Denied", "status": "True", "reason": "Never", "message": "no",
        "lastTransitionTime": requests[0]["metadata"]["creationTimestamp"],
    }]}});
    let name = requests[0]["metadata"]["name"].as_str().expect("it has a name");
    cluster.kubectl(&format!(
        "patch podcertificaterequest {name} --subresource=status --type=merge -p {denied}"
    ));
    wait_for_event(cluster, "signed", "permanently denied", 1);
    wait_for_event(cluster, "unready", "Readiness probe failed", 2);
    cluster.kubectl("delete pod signed unready");
}

/// The test does what the driver's attacher and resizer would.
fn a_csi_volume_is_attached_mounted_and_expanded(cluster: &Machines) {
    let Some(program) = tools::theirs("csi-driver") else {
        return tests::skip("node::a_csi_volume", "needs the CSI driver");
    };
    let disk = cluster.dir().join("disks/one");
    std::fs::create_dir_all(&disk).expect("the folder is ours");
    let driver = include_str!("../../clients/kubernetes/csi/driver.yaml")
        .replace("busybox:test", "testbox:v1")
        .replace("  containers:", "  nodeName: worker\n  containers:")
        .replace("CLIENT", &program.to_string_lossy())
        .replace("HOME", &cluster.dir().to_string_lossy());
    cluster.apply(&driver);
    let claim = include_str!("../../clients/kubernetes/csi/claim.yaml");
    let expandable = "allowVolumeExpansion: true\nprovisioner:";
    cluster.apply(&claim.replace("name: data", "name: csi").replace("provisioner:", expandable));
    let volume = json!({"persistentVolumeClaim": {"claimName": "csi"}});
    apply(cluster, &[pod("user", json!({}), &[("v", volume)])]);
    let wanted =
        cluster.eventually_items("volumeattachments", "it is wanted", |all| all.len() == 1);
    let attachment = wanted[0]["metadata"]["name"].as_str().expect("it has a name");
    let patch = |object: &str, patch: Value| cluster.kubectl(&format!("patch {object} -p {patch}"));
    let attached = json!({"status": {"attached": true}});
    patch(&format!("volumeattachment {attachment} --subresource=status"), attached);
    wait_ready(cluster, "user");
    let calls = cluster.kubectl("logs driver");
    assert!(calls.contains("sesame") && calls.contains("vault"), "no secret or token:\n{calls}");

    patch("pvc csi", json!({"spec": {"resources": {"requests": {"storage": "2Mi"}}}}));
    patch("pv disk", json!({"spec": {"capacity": {"storage": "2Mi"}}}));
    let pending = json!({"allocatedResourceStatuses": {"storage": "NodeResizePending"}});
    patch("pvc csi --subresource=status", json!({"status": pending}));
    cluster.eventually_json("pvc csi", "the node expands it", |claim| {
        claim["status"]["capacity"]["storage"] == "2Mi"
    });

    cluster.kubectl("delete csinode worker");
    cluster.eventually_json("csinode worker", "the driver is listed again", |node| {
        node["spec"]["drivers"][0]["name"] == "dir.example.com"
    });
    cluster.kubectl("delete pod user");
    cluster.eventually_items("volumeattachments", "it is detached", <[Value]>::is_empty);
    cluster.kubectl("delete pod/driver pvc/csi pv/disk");
}

/// Returns a file that the pod's container writes.
fn write_static_pod(node: &Machine, name: &str) -> PathBuf {
    let (folder, started) = (node.data_dir().join("pod-manifests"), format!("{name}.started"));
    let container = json!({"args": ["write", format!("/host/{started}"), "x"]});
    let host = json!({"hostPath": {"path": node.data_dir()}});
    let manifest = pod(name, container, &[("host", host)]).to_string();
    std::fs::write(folder.join(format!("{name}.json")), manifest).expect("the folder exists");
    node.data_dir().join(started)
}

fn a_static_pod_gets_a_mirror_pod(cluster: &Machines, node: &Machine) {
    write_static_pod(node, "static");
    write_static_pod(node, "dropped");
    wait_ready(cluster, "dropped-worker");
    let mirror = wait_ready(cluster, "static-worker");
    assert_eq!(mirror["metadata"]["ownerReferences"][0]["name"], "worker");
}

fn a_restart_writes_to_no_pod_and_survives_a_refused_label(cluster: &Machines, node: &Machine) {
    let versions = || cluster.kubectl("get pods -o jsonpath={.items[*].metadata.resourceVersion}");
    let before = versions();
    node.terminate();
    node.start(
        &[&FLAGS[..], &["--node-label=node-role.kubernetes.io/control-plane=true"]].concat(),
    );
    wait_for_event(cluster, "worker", "--node-label is not applied", 1);
    a_change_of_a_config_map_reaches_the_pod(cluster, "third");
    assert_eq!(versions(), before);
}

fn without_a_master_containers_restart_and_watches_then_catch_up(
    cluster: &Machines,
    node: &Machine,
) {
    let (master, pod) = (&cluster.masters[0], cluster.json("pod all"));
    let uid = pod["metadata"]["uid"].as_str().expect("it has a uid");
    let file = volume_of(cluster, "data").1.join("file");
    master.terminate();
    std::fs::remove_file(&file).expect("the pod has written it");
    for pid in cluster.pids_of(uid) {
        kill(Pid::from_raw(pid), Signal::SIGKILL).expect("the container runs");
    }
    eventually("the container runs again, with its claim", || file.exists().then_some(()));

    node.freeze();
    master.start(&[]);
    let patched = cluster.kubectl(
        r#"patch configmap settings -p {"data":{"key":"missed"}} -o jsonpath={..resourceVersion}"#,
    );
    // A master that starts after the compaction has the change in no history.
    let exact = format!("/api/v1/nodes?resourceVersionMatch=Exact&resourceVersion={patched}");
    eventually("the change is compacted", || {
        // A revision is compacted only after later ones.
        cluster.kubectl("create secret generic filler");
        cluster.kubectl("delete secret filler");
        text(&cluster.try_kubectl(&format!("get --raw {exact}"))).contains("too old").then_some(())
    });
    master.terminate();
    master.start(&[]);
    node.thaw();
    wait_for_setting(cluster, "missed");
    eventually("it has listed again", || node.log().contains("history is compacted").then_some(()));
    cluster.eventually_json("pod all", "the restart is reported", |pod| {
        pod["status"]["containerStatuses"][0]["restartCount"] == 1
    });
}

/// Starts the node's `up` without a route to the master, which comes back after `meanwhile`.
fn start_without_a_master(cluster: &Machines, node: &Machine, meanwhile: impl FnOnce()) {
    let master = cluster.masters[0].address();
    node.sh(&format!("ip route add unreachable {master}"));
    node.spawn(&mut node.up_command(&FLAGS));
    node.wait_for("no master answers");
    meanwhile();
    node.sh(&format!("ip route del unreachable {master}"));
}

fn static_pods_follow_their_files_without_a_master(cluster: &Machines, node: &Machine) {
    let mirror = cluster.json("pod dropped-worker");
    let uid = mirror["metadata"]["annotations"]["kubernetes.io/config.hash"].as_str();
    let dropped = node.data_dir().join("pods").join(uid.expect("it names its static pod"));
    node.terminate();
    assert!(dropped.exists());
    std::fs::remove_file(node.data_dir().join("pod-manifests/dropped.json")).expect("it is there");
    let started = write_static_pod(node, "early");
    start_without_a_master(cluster, node, || {
        eventually("the new static pod runs", || started.exists().then_some(()));
        eventually("the dropped one is removed", || (!dropped.exists()).then_some(()));
    });
    node.wait_ready();
    wait_ready(cluster, "early-worker");
    let mirrors = "pods --field-selector=metadata.name=dropped-worker";
    cluster.eventually_items(mirrors, "its mirror pod goes", <[Value]>::is_empty);
    let restarts = cluster.kubectl("get pod all static-worker -o jsonpath={..restartCount}");
    assert_eq!(restarts, "1 0");
}

fn files_are_removed_only_while_the_policy_says_so(cluster: &Machines, node: &Machine) {
    let (retained, kept) = volume_of(cluster, "data");
    let (_, scratch) = volume_of(cluster, "all-scratch");
    cluster.kubectl("delete pod all");
    eventually("the pod's own volume is reclaimed", || (!scratch.exists()).then_some(()));

    node.freeze();
    cluster.kubectl("delete pvc data");
    let orders = |node: &Value| node["metadata"]["annotations"].to_string().contains("pvc-");
    cluster.eventually_json("node worker", "the removal waits for the node", |node| {
        node["metadata"]["annotations"].to_string().contains(&retained)
    });
    cluster.kubectl(&format!(
        r#"patch pv {retained} -p {{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}"#
    ));
    cluster.eventually_json("node worker", "the removal is called off", |node| {
        !node["metadata"]["annotations"].to_string().contains(&retained)
    });
    node.thaw();
    cluster.eventually_items("pv", "the volumes are gone", <[Value]>::is_empty);
    cluster.eventually_json("node worker", "no order is left", |node| !orders(node));
    // A later order is carried out, so the node has seen the earlier one.
    let volume = json!({"persistentVolumeClaim": {"claimName": "later"}});
    apply(cluster, &[claim("later"), pod("later", json!({}), &[("data", volume)])]);
    wait_ready(cluster, "later");
    assert!(kept.join("file").exists());
}

/// No master ever lists the pods for this run of the kubelet.
fn a_node_that_was_deleted_while_away_stops_its_pods(cluster: &Machines, node: &Machine) {
    let uid = cluster.kubectl("get pod later -o jsonpath={.metadata.uid}");
    node.terminate();
    cluster.kubectl("delete node worker");
    start_without_a_master(cluster, node, || assert!(!cluster.pids_of(&uid).is_empty()));
    assert!(node.wait().is_some_and(|status| !status.success()));
    assert!(node.last_output().contains("no longer the node"), "{}", node.last_output());
    eventually("the pod has stopped", || cluster.pids_of(&uid).is_empty().then_some(()));
}
