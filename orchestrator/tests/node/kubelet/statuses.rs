//! What a pod's status and events say when it ends, fails or is refused.

use super::*;

/// A registry that has nothing, for as long as the test's runtime runs.
async fn empty_registry() -> String {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let address = listener.local_addr().expect("is bound").to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let answer =
                b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
            let _ = stream.write_all(answer).await;
        }
    });
    address
}

#[test]
fn statuses_say_what_happened() {
    in_private_network(|| async {
        let node = Node::start("status").await;
        let once = |containers: Value| json!({"restartPolicy": "Never", "containers": containers});
        node.create("done", once(json!([testbox("c", &["write", "/dev/termination-log", "bye"])])))
            .await;
        node.create("failed", once(json!([testbox("c", &["exit", "3"])]))).await;
        let mut eater = testbox("c", &["eat", "100"]);
        eater["resources"] = json!({"limits": {"memory": "20Mi"}});
        node.create("eater", once(json!([eater]))).await;
        let registry = empty_registry().await;
        let image = format!("{registry}/nothing:1");
        node.create("absent", json!({"containers": [{"name": "c", "image": image}]})).await;
        node.create(
            "nocmd",
            json!({"containers": [{"name": "c", "image": "testbox:v1", "command": ["/nope"]}]}),
        )
        .await;
        node.create("crash", json!({"containers": [testbox("c", &["exit", "1"])]})).await;
        let plain = testbox("c", &["http"]);
        let volume = json!({"name": "v", "flocker": {"datasetName": "d"}});
        node.create("fancy", json!({"volumes": [volume], "containers": [plain]})).await;

        let done =
            node.wait("done", "done", |pod| pod.text("/status/phase") == Some("Succeeded")).await;
        assert_eq!(container(&done, "/state/terminated/reason"), "Completed");
        assert_eq!(container(&done, "/state/terminated/message"), "bye");
        let failed =
            node.wait("failed", "failed", |pod| pod.text("/status/phase") == Some("Failed")).await;
        assert_eq!(container(&failed, "/state/terminated/exitCode"), 3);
        let eater =
            node.wait("eater", "failed", |pod| pod.text("/status/phase") == Some("Failed")).await;
        assert_eq!(container(&eater, "/state/terminated/reason"), "OOMKilled");
        let absent = node
            .wait("absent", "backing off", |pod| {
                container(pod, "/state/waiting/reason") == "ImagePullBackOff"
            })
            .await;
        let message = container(&absent, "/state/waiting/message").to_string();
        assert!(message.contains("Back-off pulling image"), "{message}");
        assert!(message.contains("ErrImagePull") && message.contains("not found"), "{message}");
        let nocmd = node
            .wait("nocmd", "crash looping", |pod| {
                container(pod, "/state/waiting/reason") == "CrashLoopBackOff"
            })
            .await;
        let last = container(&nocmd, "/lastState/terminated");
        assert_eq!((&last["reason"], &last["exitCode"]), (&json!("StartError"), &json!(128)));
        let crash = node
            .wait("crash", "crash looping", |pod| {
                container(pod, "/state/waiting/reason") == "CrashLoopBackOff"
            })
            .await;
        assert!(container(&crash, "/restartCount").as_i64() >= Some(1), "the first did not wait");
        crashes_are_told(&node).await;
        let fancy = node.wait("fancy", "refused", |pod| pod.text("/status/reason").is_some()).await;
        assert_eq!(fancy.text("/status/phase"), Some("Pending"));
        let message = fancy.text("/status/message").unwrap_or_default();
        assert!(message.contains("spec.volumes[0].flocker"), "{message}");
        for name in ["done", "failed", "eater", "absent", "nocmd", "crash", "fancy"] {
            node.delete(name).await;
        }
        for name in ["done", "failed", "eater", "absent", "nocmd", "crash", "fancy"] {
            node.gone(name).await;
        }
        node.end().await;
    });
}

/// A crash loop is a warning, and a program that does not exist has never started.
async fn crashes_are_told(node: &Node) {
    for name in ["crash", "nocmd"] {
        let uid = node.pod(name).await.uid().to_owned();
        let back_off =
            format!("Back-off restarting failed container c in pod {name}_default({uid})");
        node.event("BackOff", &back_off).await;
    }
    let events = node.events().await;
    let has_event = |name: &str, severity: &str, reason: &str| {
        events.iter().any(|event| {
            event.text("/involvedObject/name") == Some(name)
                && event.text("/type") == Some(severity)
                && event.text("/reason") == Some(reason)
        })
    };
    assert!(has_event("crash", "Warning", "BackOff") && has_event("crash", "Normal", "Started"));
    assert!(!has_event("nocmd", "Normal", "Started"));
}

#[test]
fn a_pod_ends_when_its_containers_have() {
    in_private_network(|| async {
        let node = Node::start("ends").await;
        // It does not listen to SIGTERM.
        let deaf = || testbox("c", &["burn", "60"]);
        node.create(
            "late",
            json!({"activeDeadlineSeconds": 1, "terminationGracePeriodSeconds": 2,
                "containers": [deaf()]}),
        )
        .await;
        let failed =
            node.wait("late", "failed", |pod| pod.text("/status/phase") == Some("Failed")).await;
        assert_eq!(failed.text("/status/reason"), Some("DeadlineExceeded"));
        assert!(container(&failed, "/state/terminated").is_object(), "{:#}", failed.as_value());

        let mut greedy = deaf();
        greedy["resources"] = json!({"requests": {"cpu": "1000"}});
        node.create("greedy", json!({"containers": [greedy]})).await;
        let refused =
            node.wait("greedy", "refused", |pod| pod.text("/status/phase") == Some("Failed")).await;
        assert_eq!(refused.text("/status/reason"), Some("OutOfcpu"));
        for name in ["late", "greedy"] {
            node.delete(name).await;
            node.gone(name).await;
        }
        node.end().await;
    });
}
