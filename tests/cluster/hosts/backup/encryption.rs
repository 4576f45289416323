//! Secrets encrypted at rest.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::world::text;

use super::{assert_refused, assert_says, etcdctl, fails, orchestrator, secret, succeeds};

/// A value, and how the store's JSON has it.
const PLAIN: [&str; 2] = ["hunter2hunter2!", "aHVudGVyMmh1bnRlcjIh"];
const KEYS: &str = "pki/encryption-config.json";

fn stored(cluster: &Cluster, name: &str) -> String {
    text(&etcdctl(cluster, &format!("get --print-value-only /registry/secrets/default/{name}")))
}

/// The name of the key that encrypts a Secret.
fn key_of(cluster: &Cluster, name: &str) -> String {
    let stored = stored(cluster, name);
    let rest = stored.strip_prefix("k8s:enc:aesgcm:v1:").unwrap_or_else(|| panic!("{stored}"));
    rest.split(':').next().expect("a name").to_owned()
}

/// All that the store holds, its history included.
fn whole_store(cluster: &Cluster) -> String {
    assert!(etcdctl(cluster, "snapshot save whole.db").status.success());
    String::from_utf8_lossy(&fs::read(cluster.dir().join("whole.db")).expect("saved")).into_owned()
}

#[test]
fn keys_change_while_the_cluster_runs_and_old_forms_leave_the_store() {
    if !tests::root("keys_change_while_the_cluster_runs_and_old_forms_leave_the_store") {
        return;
    }
    let cluster = Cluster::up("backup-keys");
    cluster.kubectl(&format!("create secret generic old --from-literal=k={}", PLAIN[0]));
    let filler = |nth| format!("{{apiVersion: v1, kind: Secret, metadata: {{name: s{nth}}}}}");
    cluster.apply(&format!("---\n{}", Vec::from_iter((0..40).map(filler)).join("\n---\n")));
    assert!(whole_store(&cluster).contains(PLAIN[1]));
    fails(&cluster, "secrets-encrypt rotate-keys", "not encrypted");
    assert_says(&succeeds(&cluster, "secrets-encrypt enable"), "41 rewritten");
    assert!(!whole_store(&cluster).contains(PLAIN[1]));
    let first = key_of(&cluster, "old");

    // A client writes all the while.
    let done = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let rounds = (0..50).take_while(|nth| *nth == 0 || !done.load(Ordering::Relaxed));
            rounds.map(|nth| cluster.kubectl(&format!("create secret generic w{nth}"))).count()
        });
        succeeds(&cluster, "secrets-encrypt rotate-keys");
        done.store(true, Ordering::Relaxed);
        writer.join().expect("every write succeeds")
    });
    succeeds(&cluster, "secrets-encrypt rotate-keys");
    assert!(!whole_store(&cluster).contains(&first));
    assert!(!fs::read_to_string(cluster.data_dir().join(KEYS)).expect("there").contains(&first));
    assert_eq!(cluster.items("secrets").len(), 41 + written);
    cluster.kubectl("create secret generic new");
    assert_eq!(key_of(&cluster, "new"), key_of(&cluster, "old"));

    // The kubelet reads a Secret, and follows it.
    cluster.apply(
        "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec:\n  volumes: [{name: s, secret: \
         {secretName: old}}]\n  containers: [{name: c, image: 'testbox:v1', args: [http], \
         volumeMounts: [{name: s, mountPath: /s}]}]",
    );
    cluster.kubectl("wait --for=condition=Ready pod/p --timeout=60s");
    let uid = cluster.kubectl("get pod p -o jsonpath={.metadata.uid}");
    let mounted = || {
        let mut pids = cluster.pids_of(&uid).into_iter();
        pids.find_map(|pid| fs::read_to_string(format!("/proc/{pid}/root/s/k")).ok())
    };
    assert_eq!(mounted().as_deref(), Some(PLAIN[0]));
    cluster.kubectl(r#"patch secret old -p {"stringData":{"k":"changed"}}"#);
    eventually("the volume follows", || mounted().filter(|value| value == "changed"));

    succeeds(&cluster, "secrets-encrypt disable");
    assert_says(&stored(&cluster, "old"), r#""kind":"Secret""#);
    assert_says(&succeeds(&cluster, "secrets-encrypt status"), "Encryption Status: Disabled");
}

#[test]
fn an_interrupted_change_is_finished_and_a_missing_key_is_an_error() {
    if !tests::root("an_interrupted_change_is_finished_and_a_missing_key_is_an_error") {
        return;
    }
    let mut cluster = Cluster::up_with("backup-lost", &["--no-node"]);
    cluster.kubectl("create secret generic a --from-literal=k=v");
    cluster.terminate();
    cluster.flags.push("--secrets-encryption".into());
    cluster.up_again();
    let first = key_of(&cluster, "a");
    assert!(etcdctl(&cluster, "snapshot save first.db").status.success());
    lone_api_servers_decrypt_or_say_why_not(&cluster);
    cluster.terminate();

    // As a crash leaves it: a new key is in the file, and nothing is rewritten.
    let path = cluster.data_dir().join(KEYS);
    let mut file: serde_json::Value =
        serde_json::from_slice(&fs::read(&path).expect("there")).expect("JSON");
    let keys = file["resources"][0]["providers"][0]["aesgcm"]["keys"].as_array_mut();
    let next = serde_json::json!({"name": "next", "secret": format!("{}=", "A".repeat(43))});
    keys.expect("upstream's format").insert(0, next);
    fs::write(&path, file.to_string()).expect("ours");
    assert_says(&succeeds(&cluster, "secrets-encrypt status"), "A change is unfinished");
    cluster.up_again();
    assert_eq!((key_of(&cluster, "a").as_str(), secret(&cluster, "a").as_str()), ("next", "v"));
    assert_says(&cluster.process.output(), "encrypted with next; 1 rewritten");
    cluster.terminate();
    succeeds(&cluster, "secrets-encrypt rotate-keys");
    fails(&cluster, "snapshot restore first.db --force", &format!("its key {first} is missing"));

    fs::remove_file(&path).expect("ours");
    assert_refused(&mut cluster.up_command(), "cannot decrypt /registry/secrets/default/a");
    assert!(!path.exists(), "no new key takes the place of the lost ones");
    fails(&cluster, "secrets-encrypt delete-unreadable", "nothing was deleted");
    assert_says(
        &succeeds(&cluster, "secrets-encrypt delete-unreadable --force"),
        "deleted default/a",
    );
    cluster.up_again();
    assert!(cluster.items("secrets").is_empty());
}

/// Goal: a store that an earlier release took over keeps starting, and loses nothing.
#[test]
fn secrets_that_kube_apiserver_encrypted_are_left_as_they_are() {
    if !tests::root("secrets_that_kube_apiserver_encrypted_are_left_as_they_are") {
        return;
    }
    let mut cluster = Cluster::up_with("backup-theirs", &["--no-node"]);
    cluster.kubectl("create secret generic ours --from-literal=k=v");
    let theirs = ["aescbc", "aesgcm"].map(|name| (name, format!("k8s:enc:{name}:v1:key1:x")));
    for (name, value) in &theirs {
        let put = format!("put /registry/secrets/default/{name} {value}");
        assert!(etcdctl(&cluster, &put).status.success());
    }
    cluster.terminate();
    cluster.flags.push("--secrets-encryption".into());
    cluster.up_again();
    assert_says(&cluster.process.output(), "(2, first default/aescbc)");
    assert_says(&succeeds(&cluster, "secrets-encrypt rotate-keys"), "1 rewritten");
    assert_eq!(cluster.kubectl("get secrets -o name"), "secret/ours\n");
    for (name, value) in &theirs {
        assert_says(&text(&cluster.try_kubectl(&format!("get secret {name}"))), "cannot be read");
        assert_eq!(stored(&cluster, name).trim(), value);
    }
}

/// Starts `apiserver` on a copy of the certificates, first without the keys.
fn lone_api_servers_decrypt_or_say_why_not(cluster: &Cluster) {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    fs::create_dir_all(data.join("pki")).expect("ours");
    let pki =
        super::names(&cluster.data_dir().join("pki")).into_iter().map(|it| format!("pki/{it}"));
    for name in pki.chain(["format".to_owned()]).filter(|name| name != KEYS) {
        fs::copy(cluster.data_dir().join(&name), data.join(name)).expect("ours");
    }
    let mut command = orchestrator(&cluster.world, dir.path(), "apiserver --api-port 6444");
    let _server = Process::start(&mut command, &dir.path().join("log"));
    let list = || cluster.try_kubectl("get secrets -o name --server https://127.0.0.1:6444");
    eventually("the list fails", || text(&list()).contains("is missing").then_some(()));
    fs::copy(cluster.data_dir().join(KEYS), data.join(KEYS)).expect("ours");
    assert_eq!(text(&list()), "secret/a\n");
}
