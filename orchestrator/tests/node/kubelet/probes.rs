//! Probes and lifecycle hooks of real containers, and the effects of their results.

use super::*;

#[test]
fn readiness_follows_the_probe() {
    in_private_network(|| async {
        let node = Node::start("probe").await;
        let mut good = testbox("c", &["http", "8080"]);
        good["readinessProbe"] =
            json!({"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 1});
        let mut bad = testbox("c", &["http", "8080"]);
        bad["readinessProbe"] = json!({"tcpSocket": {"port": 9}, "periodSeconds": 1});
        let mut sick = testbox("c", &["http", "8080"]);
        sick["livenessProbe"] =
            json!({"tcpSocket": {"port": 9}, "periodSeconds": 1, "failureThreshold": 1});
        node.create("good", json!({"containers": [good]})).await;
        node.create("bad", json!({"containers": [bad]})).await;
        node.create("sick", json!({"terminationGracePeriodSeconds": 1, "containers": [sick]}))
            .await;
        let ready = |pod: &Object| {
            pod.condition("Ready").is_some_and(|condition| condition["status"] == "True")
        };
        node.wait("good", "ready", ready).await;
        let bad = node.running("bad").await;
        assert!(!ready(&bad));
        node.wait("sick", "restarted", |pod| {
            container(pod, "/restartCount").as_i64().is_some_and(|count| count >= 1)
        })
        .await;
        assert!(!ready(&node.pod("bad").await));
        node.end().await;
    });
}

#[test]
fn a_restart_of_the_kubelet_changes_no_readiness() {
    in_private_network(|| async {
        let mut node = Node::start("keeps").await;
        let mut slow = testbox("c", &["http", "8080"]);
        slow["readinessProbe"] =
            json!({"tcpSocket": {"port": 8080}, "initialDelaySeconds": 1, "periodSeconds": 3600});
        node.create("slow", json!({"containers": [slow]})).await;
        let ready = |pod: &Object| pod.condition("Ready").cloned().unwrap_or_default();
        let before = node.wait("slow", "ready", |pod| ready(pod)["status"] == "True").await;
        node.kill_kubelet().await;
        node.start_kubelet().await;
        // Pods that were here before come first: once this one runs, the other is taken over.
        node.create("next", json!({"containers": [testbox("c", &["http"])]})).await;
        node.running("next").await;
        assert_eq!(ready(&node.pod("slow").await), ready(&before));
        node.end().await;
    });
}

#[test]
fn sidecars_and_hooks_frame_the_main_container() {
    in_private_network(|| async {
        let node = Node::start("frame").await;
        let mut sidecar = testbox("side", &["http", "8081"]);
        sidecar["restartPolicy"] = "Always".into();
        sidecar["startupProbe"] = json!({"httpGet": {"path": "healthz", "port": 8081}});
        let mut main = testbox("c", &["get", "127.0.0.1:8081", "1"]);
        main["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 1}}});
        let spec = json!({
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 5,
            "initContainers": [sidecar, testbox("i", &["get", "127.0.0.1:8081", "1"])],
            "containers": [main],
        });
        node.create("framed", spec).await;
        let done =
            node.wait("framed", "done", |pod| pod.text("/status/phase") == Some("Succeeded")).await;
        for (nth, name) in ["side", "i"].into_iter().enumerate() {
            let state = done.get(&format!("/status/initContainerStatuses/{nth}/state/terminated"));
            assert!(state.is_some(), "{name} has ended: {:#}", done.as_value());
        }

        let mut hooked = testbox("c", &["http", "8080"]);
        hooked["lifecycle"] = json!({"postStart": {"httpGet": {"port": 9}}});
        node.create("hooked", json!({"terminationGracePeriodSeconds": 1, "containers": [hooked]}))
            .await;
        node.wait("hooked", "restarted", |pod| {
            container(pod, "/restartCount").as_i64().is_some_and(|count| count >= 1)
        })
        .await;
        node.event("FailedPostStartHook", "PostStartHook failed").await;
        node.end().await;
    });
}

#[test]
fn programs_in_the_container_answer_probes_and_hooks() {
    in_private_network(|| async {
        let node = Node::start("exec").await;
        let exec = |words: &[&str]| {
            let command = [&["/bin/testbox"], words].concat();
            json!({"command": command})
        };
        let mut good = testbox("c", &["sleep", "1000"]);
        good["lifecycle"] = json!({"postStart": {"exec": exec(&["write", "/tmp/up", "yes"])}});
        good["readinessProbe"] = json!({"exec": exec(&["cat", "/tmp/up"])});
        let mut sick = testbox("c", &["sleep", "1000"]);
        sick["livenessProbe"] = json!({"exec": exec(&["write", "/no/such/place", "x"]),
            "periodSeconds": 1, "failureThreshold": 1});
        node.create("good", json!({"containers": [good]})).await;
        node.create("sick", json!({"containers": [sick]})).await;
        node.wait("good", "ready", |pod| {
            pod.condition("Ready").is_some_and(|condition| condition["status"] == "True")
        })
        .await;
        node.wait("sick", "restarted", |pod| {
            container(pod, "/restartCount").as_i64().is_some_and(|count| count >= 1)
        })
        .await;
        node.end().await;
    });
}
