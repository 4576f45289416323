//! What clients count on, and the recorded answers of `tests/suites/apidiff` do not hold.

use std::process::Stdio;

use api::kinds::{EVENT, SECRET, SERVICE_ACCOUNT};
use api::{Key, bytes, object, time};
use registry::{key, token};
use serde_json::{Value, json};
use store_client::Txn;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{Api, PATIENCE, WEB, pki, tls};

const CORE: &str = "/api/v1/namespaces/default";

impl Api {
    async fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.do_(&["get", "--raw", path]).await).expect("JSON")
    }

    /// The first `count` events of a watch.
    async fn watched(&self, path: &str, from: &str, count: usize) -> Vec<Value> {
        let path = format!("{path}?watch=1&resourceVersion={from}");
        let mut command = self.command("admin", &["get", "--raw", &path]);
        let mut kubectl = command.stdout(Stdio::piped()).spawn().expect("kubectl runs");
        let mut lines = BufReader::new(kubectl.stdout.take().expect("piped")).lines();
        let mut events = Vec::new();
        while events.len() < count {
            let line = tokio::time::timeout(PATIENCE, lines.next_line()).await;
            let line = line.expect("an event comes").expect("text").expect("the watch lasts");
            events.push(serde_json::from_str(&line).expect("JSON"));
        }
        events
    }

    /// The whole response to a request with headers and body in `rest`.
    async fn raw(&self, method: &str, path: &str, rest: &str) -> String {
        tls::ask(&pki(self.folder.path().join("pki")), self.address, method, path, rest).await
    }
}

#[track_caller]
fn has(object: &Value, wanted: &Value) {
    for (field, value) in wanted.as_object().expect("an object") {
        assert_eq!(object.get(field), Some(value), "{field} of {object}");
    }
}

/// Method: the Event is stored as an early release did, without any zero value.
#[tokio::test(flavor = "multi_thread")]
async fn unset_fields_are_written_as_go_writes_them() {
    let Some(api) = Api::start().await else { return };
    let old = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "default"}});
    let put =
        Txn::new().put(key::object(&EVENT, &Key::namespaced("default", "e")), old.to_string());
    api.registry().store().txn(put).await.expect("stored");
    let core = json!({
        "eventTime": null, "firstTimestamp": null, "lastTimestamp": null,
        "involvedObject": {}, "source": {}, "reportingComponent": "", "reportingInstance": "",
    });
    let newer = json!({"eventTime": null, "deprecatedLastTimestamp": null, "regarding": {}});
    for (root, wanted) in [(CORE, core), ("/apis/events.k8s.io/v1/namespaces/default", newer)] {
        let events = format!("{root}/events");
        has(&api.get(&format!("{events}/e")).await, &wanted);
        has(&api.get(&events).await["items"][0], &wanted);
        // The watch starts the cache, from which the next lists come.
        has(&api.watched(&events, "", 1).await[0]["object"], &wanted);
        for query in ["", "?pretty=1"] {
            has(&api.get(&format!("{events}{query}")).await["items"][0], &wanted);
        }
    }

    let container =
        json!({"name": "c", "image": "x", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let spec = json!({"containers": [container], "volumes": [{"name": "v", "projected": {}}]});
    let pod =
        api.post(&format!("{CORE}/pods"), json!({"metadata": {"name": "p"}, "spec": spec})).await;
    has(&pod["spec"]["volumes"][0]["projected"], &json!({"sources": null}));
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "n1"}});
    api.post(&format!("{CORE}/pods/p/binding"), binding).await;
    let pod = api.get(&format!("{CORE}/pods/p")).await;
    has(&pod["status"]["conditions"][0], &json!({"lastProbeTime": null}));
    let remove = json!([{"op": "remove", "path": "/status/conditions/0/lastProbeTime"}]);
    api.line(&format!("patch pod p --subresource=status --type=json -p {remove}")).await;

    api.apply(&[], WEB).await.succeeded();
    let web = api.get("/apis/apps/v1/namespaces/default/deployments/web").await;
    assert_eq!(web["spec"]["template"]["metadata"], json!({"labels": {"app": "web"}}));
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_strategic_patch_may_name_another_type() {
    let Some(api) = Api::start().await else { return };
    api.apply(&[], WEB).await.succeeded();
    let patch =
        json!({"apiVersion": "extensions/v1beta1", "kind": "Deployment", "spec": {"replicas": 5}});
    for part in ["", "--subresource=scale "] {
        let line = format!("patch deployment web {part}-p {patch} -o jsonpath={{.spec.replicas}}");
        assert_eq!(api.line(&line).await, "5");
        api.may_not("admin", &format!("{line} --type=merge"), "does not match").await;
    }
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_tells_of_itself() {
    let Some(api) = Api::start().await else { return };
    let index = api.get("/").await;
    let paths = index["paths"].as_array().expect("a list");
    assert!(paths.contains(&json!("/apis/apps/v1")), "{index}");
    for path in paths.iter().filter_map(Value::as_str) {
        let answer = api.raw("HEAD", path, "\r\n").await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{path}: {answer}");
    }
    let address = &api.get("/api").await["serverAddressByClientCIDRs"][0]["serverAddress"];
    assert_eq!(*address, api.address.to_string());

    let object =
        |kind| format!("Accept: application/json;g=config.k8s.io;v=v1beta1;as={kind}\r\n\r\n");
    let (port, yaml) = (api.address.port(), "Accept: application/yaml\r\n\r\n");
    for (path, rest, wanted) in [
        ("/statusz", "\r\n", "Binary version: 1.37.0\n"),
        ("/statusz", &object("Statusz"), r#""emulationVersion":"1.37""#),
        ("/statusz", &object("Flagz"), "HTTP/1.1 406 "),
        ("/flagz", "Accept: */*\r\n\r\n", &format!("\nsecure-port={port}\n")),
        ("/flagz", &object("Flagz"), r#""service-node-port-range":"30000-32767""#),
        ("/apis/apps", yaml, "\nkind: APIGroup\n"),
        ("/api/v1/nodes?watch=1", yaml, "\nreason: NotAcceptable\n"),
        ("/api/v1/nodes/none", yaml, "\nreason: NotFound\n"),
        ("/api/v1/nodes/none?pretty=1", "\r\n", "\n  \"reason\": \"NotFound\""),
    ] {
        let answer = api.raw("GET", path, rest).await;
        assert!(answer.contains(wanted), "{path}: {answer}");
    }
    api.may_not("jane", "get --raw /flagz", "cannot get path").await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_shows_its_steps() {
    let Some(api) = Api::start().await else { return };
    let from = api.line("run p --image=x -o jsonpath={.metadata.resourceVersion}").await;
    api.line("delete pod p").await;
    let events = api.watched(&format!("{CORE}/pods"), &from, 2).await;
    assert_eq!(Vec::from_iter(events.iter().map(|one| &one["type"])), ["MODIFIED", "DELETED"]);
    for event in events {
        assert!(event["object"]["metadata"]["deletionTimestamp"].is_string(), "{event}");
    }

    let held = json!({"metadata": {"name": "held", "finalizers": ["a.test/b"]}});
    api.post(&format!("{CORE}/configmaps"), held).await;
    for (query, code) in [("?orphanDependents=false", 202), ("", 200)] {
        let answer = api.raw("DELETE", &format!("{CORE}/configmaps/held{query}"), "\r\n").await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {code} ")), "{answer}");
    }
    api.end().await;
}

/// Method: no controller runs. The test counts once, as upstream's does when a quota is new.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_raises_the_usage_that_its_quota_shows() {
    let Some(api) = Api::start().await else { return };
    api.line("create quota q --hard=pods=5,secrets=5").await;
    let counted = json!({"status": {"used": {"pods": "0", "secrets": "0"}}});
    api.line(&format!("patch quota q --subresource=status -p {counted}")).await;
    for line in ["run a --image=x", "run b --image=x", "run c --image=x --dry-run=server"] {
        api.line(line).await;
    }
    let quota = api.get(&format!("{CORE}/resourcequotas/q")).await;
    assert_eq!(quota["status"]["used"], json!({"pods": "2", "secrets": "0"}));
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_use_of_legacy_tokens_is_tracked() {
    let Some(api) = Api::start().await else { return };
    let is_day = |text: &Value| {
        text.as_str().is_some_and(|day| time::parse(&format!("{day}T00:00:00Z")).is_some())
    };
    let name = "kube-apiserver-legacy-service-account-token-tracking";
    let tracking = api.get(&format!("/api/v1/namespaces/kube-system/configmaps/{name}")).await;
    assert!(is_day(&tracking["data"]["since"]), "{tracking}");

    api.line("create serviceaccount robot").await;
    let (registry, key) = (api.registry(), Key::namespaced("default", "robot"));
    let account = registry.get(&SERVICE_ACCOUNT, &key).await.expect("it is there");
    let token = token::legacy(&pki(api.folder.path().join("pki")).token_keys, &account, "robot");
    let secret =
        json!({"metadata": {"name": "robot"}, "data": {"token": bytes::encode(token.as_bytes())}});
    api.post(&format!("{CORE}/secrets"), secret).await;
    assert_eq!(api.review(&token, &[]).await["authenticated"], true);
    let secret = registry.get(&SECRET, &key).await.expect("it is there");
    assert!(is_day(&secret.label("kubernetes.io/legacy-token-last-used").into()), "{secret:?}");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_creates_only_mirror_pods_that_refer_to_nothing() {
    let Some(api) = Api::start().await else { return };
    let node = api.post("/api/v1/nodes", json!({"metadata": {"name": "n1"}})).await;
    let uid = &node["metadata"]["uid"];
    let owner =
        json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true});
    let mirror = json!({
        "metadata": {
            "name": "p", "ownerReferences": [owner],
            "annotations": {"kubernetes.io/config.mirror": "hash"},
        },
        "spec": {
            "nodeName": "n1", "priorityClassName": "system-node-critical",
            "containers": [{"name": "c", "image": "x"}],
        },
    });
    let create = |pointer: &str, value: Value| {
        let mut pod = mirror.clone();
        object::set(&mut pod, pointer, value);
        let post = api.posting(&format!("{CORE}/pods"), &pod);
        format!("{post} --as=system:node:n1 --as-group=system:nodes")
    };
    let volume = |source: &str, body: Value| json!([{"name": "v", source: body}]);
    let token = json!({"sources": [{"serviceAccountToken": {"path": "t"}}]});
    let variable = json!([{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]);
    for (pointer, value, refusal) in [
        ("/metadata/annotations", json!({}), "can only create mirror pods"),
        ("/spec/nodeName", json!("n2"), "spec.nodeName set to itself"),
        ("/metadata/ownerReferences", json!([]), "with an owner reference set to itself"),
        ("/metadata/ownerReferences/0/controller", json!(false), "a controller owner reference"),
        ("/metadata/ownerReferences/0/blockOwnerDeletion", json!(true), "must not set block"),
        ("/metadata/ownerReferences/0/uid", json!("earlier"), "UID mismatch"),
        ("/spec/serviceAccountName", json!("default"), "may not reference service accounts"),
        ("/spec/imagePullSecrets", json!([{"name": "s"}]), "may not reference secrets"),
        ("/spec/containers/0/env", variable, "may not reference secrets"),
        ("/spec/volumes", volume("projected", token), "ServiceAccountToken volume projections"),
        ("/spec/volumes", volume("configMap", json!({"name": "c"})), "reference configmaps"),
        ("/spec/volumes", volume("csi", json!({"driver": "d"})), "reference csidrivers"),
        ("/spec/resourceClaims", json!([{"name": "c", "resourceClaimName": "c"}]), "static pods"),
    ] {
        api.may_not("admin", &create(pointer, value), refusal).await;
    }
    api.line(&create("/spec/volumes", volume("hostPath", json!({"path": "/srv"})))).await;
    let spec = api.get(&format!("{CORE}/pods/p")).await["spec"].take();
    assert_eq!((spec.get("serviceAccountName"), spec["volumes"].get(1)), (None, None));
    assert_eq!(spec["priority"], 2_000_001_000);
    api.may_not("admin", "annotate pod p kubernetes.io/config.mirror-", "may not remove").await;
    api.end().await;
}

/// Method: the bodies are canonical JSON, so the server recognizes the parts that it wrote last.
/// A refusal can make it forget them, so a write precedes each one.
#[tokio::test(flavor = "multi_thread")]
async fn an_update_that_repeats_stored_parts_is_checked_and_stored_whole() {
    let Some(api) = Api::start().await else { return };
    api.do_(&["create", "deployment", "web", "--image=testbox:1"]).await;
    let path = "/apis/apps/v1/namespaces/default/deployments/web";
    let put = async |subresource: &str, pointer: &str, value: Value| {
        let mut sent = api.get(path).await;
        object::set(&mut sent, pointer, value);
        let url = format!("{path}{subresource}?fieldValidation=Strict&fieldManager=echo");
        let rest = format!("Content-Type: application/json\r\n\r\n{sent}");
        (sent, api.raw("PUT", &url, &rest).await)
    };
    let cases = [
        ("", "/spec/replicas", json!(2), json!("two"), 400),
        ("", "/spec/replicas", json!(3), json!(-1), 422),
        ("/status", "/status", json!({"replicas": 1}), json!({"replicaz": 1}), 400),
        ("/status", "/status/replicas", json!(2), json!(-1), 422),
        ("", "/metadata/labels/a", json!("b"), json!(1), 400),
    ];
    for (subresource, pointer, good, bad, code) in cases {
        let (sent, answer) = put(subresource, pointer, good).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{pointer}: {answer}");
        let stored = api.get(path).await;
        for part in ["/metadata/labels", "/spec", "/status"] {
            assert_eq!(stored.pointer(part), sent.pointer(part), "{pointer}");
        }
        let entries = stored["metadata"]["managedFields"].as_array().expect("a list");
        for manager in ["kubectl-create", "echo"] {
            assert!(entries.iter().any(|entry| entry["manager"] == manager), "{stored}");
        }
        let (_, answer) = put(subresource, pointer, bad).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {code} ")), "{pointer}: {answer}");
        assert_eq!(api.get(path).await, stored, "{pointer}");
    }
    // The changed spec gets its default again, which leaves nothing to write.
    let (sent, answer) = put("", "/spec/revisionHistoryLimit", Value::Null).await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert_eq!(api.get(path).await["metadata"], sent["metadata"]);
    api.end().await;
}
