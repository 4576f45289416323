//! The variables, identity and files that a pod's spec gives to its container.

use super::*;

#[test]
fn configuration_reaches_the_container() {
    in_private_network(|| async {
        let node = Node::start("config").await;
        let mut pod = json!({
            "restartPolicy": "Never", "hostname": "box",
            "securityContext": {"runAsUser": 1000, "runAsGroup": 1001, "fsGroup": 1002},
            "initContainers": [testbox("i", &[])],
            "containers": [{
                "name": "c", "image": "testbox:v2", "workingDir": "/shared",
                "args": ["env", "then", "id", "then", "cat", "a", "/config/key", "/meta/labels",
                         "/mem/x", "/etc/hosts", "then", "write", "/config/no", "x"],
                "env": [
                    {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
                    {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
                    {"name": "KEY", "valueFrom": {"configMapKeyRef": {"name": "cm", "key": "key"}}},
                    {"name": "BOTH", "value": "$(NODE)/$(KEY)"},
                ],
                "volumeMounts": [
                    {"name": "s", "mountPath": "/shared"}, {"name": "cm", "mountPath": "/config"},
                    {"name": "d", "mountPath": "/meta"}, {"name": "m", "mountPath": "/mem"}],
            }],
            "volumes": [
                {"name": "s", "emptyDir": {}}, {"name": "m", "emptyDir": {"medium": "Memory"}},
                {"name": "cm", "configMap": {"name": "cm"}},
                {"name": "d", "downwardAPI": {"items": [
                    {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}},
            ],
        });
        pod["initContainers"][0]["volumeMounts"] = json!([
            {"name": "s", "mountPath": "/shared"}, {"name": "m", "mountPath": "/mem"}]);
        pod["initContainers"][0]["args"] =
            json!(["write", "/shared/a", "from init\n", "then", "write", "/mem/x", "in memory\n"]);
        node.create("full", pod).await;
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": "cm", "namespace": "default"}, "data": {"key": "value\n"}});
        let map = Object::from_value(map).expect("an object");
        node.registry
            .create(&actor(), &CONFIG_MAP, map, &WriteOptions::default())
            .await
            .expect("is new");
        let pod =
            node.wait("full", "over", |pod| pod.text("/status/phase") == Some("Failed")).await;
        let (_, log) = node.logs("/containerLogs/default/full/c").await;
        let ip = pod.text("/status/podIP").unwrap_or("none").to_owned();
        for line in [
            "TESTBOX_VERSION=v2",
            "HOSTNAME=box",
            "NODE=node",
            "KEY=value",
            "BOTH=node/value",
            "KUBERNETES_SERVICE_HOST=10.96.0.1",
            "Uid: 1000 1000 1000 1000",
            "Gid: 1001 1001 1001 1001",
            "Groups: 1001 1002",
            "from init",
            "value",
        ] {
            assert!(log.lines().any(|found| found == line), "no {line:?} in {log}");
        }
        // A file of the downward API has no newline at its end.
        assert!(log.contains("app=\"full\"in memory"), "{log}");
        assert!(log.contains("IP=10.244.0."), "{log} {ip}");
        assert!(log.contains("Read-only file system"), "{log}");
        node.end().await;
    });
}
