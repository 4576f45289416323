//! What careless clients do, and that others are served meanwhile.

use api::limits;
use api::{Object, kinds};
use futures_util::FutureExt as _;
use registry::{Actor, Registry, WriteOptions};
use serde_json::{Value, json};
use store_client::Store;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::hook::Hook;
use super::{Api, pki, tls};

/// Uploads at one time: more than there are places for requests that write.
const UPLOADS: usize = 210;
/// Writes that dial a webhook at one time. All at once could overflow its listen backlog of 128, and
/// on a busy machine miss the API server's time limit for connecting.
const DIALS: usize = 25;

/// Goal: a body that does not come keeps no place from those who have theirs.
#[tokio::test(flavor = "multi_thread")]
async fn slow_uploads_keep_nobody_out() {
    let Some(api) = Api::start().await else { return };
    let pki = pki(api.folder.path().join("pki"));
    let mut uploads = Vec::new();
    for _ in 0..UPLOADS {
        let mut upload = tls::connect(&pki, api.address).await;
        let head = "POST /api/v1/namespaces/default/configmaps HTTP/1.1\r\nHost: x\r\n\
                    Content-Type: application/json\r\nContent-Length: 1000\r\n\r\n{";
        upload.write_all(head.as_bytes()).await.expect("sent");
        uploads.push(upload);
    }
    api.do_(&["get", "configmaps"]).await;
    api.do_(&["create", "configmap", "mine"]).await;
    drop(uploads);
    api.end().await;
}

/// Goal: a list of many frames is complete, in each form, and reads as if it had been made whole.
#[tokio::test(flavor = "multi_thread")]
async fn long_lists_come_piece_by_piece() {
    const COUNT: usize = 700;
    let Some(api) = Api::start().await else { return };
    let store = Store::from_channel(api.node.connect());
    let registry = Registry::new(store, registry::Config::default());
    let (actor, options) = (Actor::system("tester"), WriteOptions::default());
    for nth in 0..COUNT {
        let made = json!({
            "metadata": {"name": format!("c{nth:03}"), "namespace": "default"},
            "data": {"fill": "x".repeat(500)},
        });
        let made = Object::from_value(made).expect("an object");
        registry.create(&actor, &kinds::CONFIG_MAP, made, &options).await.expect("created");
    }
    let path = "/api/v1/namespaces/default/configmaps";
    let list = |query: &str| {
        let path = format!("{path}{query}");
        let api = &api;
        async move {
            let text = api.do_(&["get", "--raw", &path]).await;
            serde_json::from_str::<Value>(&text).expect("JSON")
        }
    };
    let whole = list("").await;
    assert_eq!(whole["items"].as_array().map(Vec::len), Some(COUNT));
    assert_eq!(whole["kind"], "ConfigMapList");
    assert_eq!(whole["items"][COUNT - 1]["metadata"]["name"], format!("c{:03}", COUNT - 1));
    assert_eq!(list("?pretty=true").await, whole);
    // Whoever has it whole in memory knows its length.
    let pki = pki(api.folder.path().join("pki"));
    let answer = tls::ask(&pki, api.address, "GET", path, "\r\n").await;
    assert!(answer.contains("transfer-encoding: chunked\r\n"), "{}", &answer[..400]);
    let packed = tls::ask(&pki, api.address, "GET", path, "Accept-Encoding: gzip\r\n\r\n").await;
    assert!(packed.contains("content-encoding: gzip\r\n") && packed.len() < answer.len() / 2);
    let page = list("?limit=300").await;
    assert_eq!(page["items"].as_array().map(Vec::len), Some(300));
    assert_eq!(page["metadata"]["remainingItemCount"], COUNT - 300);
    let table = api.do_(&["get", "configmaps"]).await;
    assert_eq!(table.lines().count(), COUNT + 1, "names and a line of columns");
    api.end().await;
}

/// Goal: small bodies that stand for huge objects are refused, and nothing of them is stored.
#[tokio::test(flavor = "multi_thread")]
async fn bodies_beyond_a_limit_are_refused() {
    let Some(api) = Api::start().await else { return };
    api.line("create configmap c").await;
    let before = api.line("get configmap c -o json").await;
    let nested = "[".repeat(limits::DEPTH_MAX + 1) + &"]".repeat(limits::DEPTH_MAX + 1);
    let level = |n: usize| format!("a{n}: &a{n} [{}]\n", format!("*a{}, ", n - 1).repeat(9));
    let aliases = format!("a0: &a0 x\n{}", (1..8).map(level).collect::<String>());
    let long_aliases = format!("a: &a {}\nb: [{}]", "x".repeat(100_000), "*a, ".repeat(1000));
    let test = json!({"op": "test", "path": "/kind", "value": "ConfigMap"});
    let operations = Value::from(vec![test; limits::PATCH_OPERATIONS_MAX + 1]).to_string();
    // Each copy doubles the depth.
    let copies =
        (0..16).map(|n| json!({"op": "copy", "from": "/a", "path": "/a".repeat((1 << n) + 1)}));
    let copies: Value =
        [json!({"op": "add", "path": "/a", "value": {}})].into_iter().chain(copies).collect();
    let (pki, path) =
        (pki(api.folder.path().join("pki")), "/api/v1/namespaces/default/configmaps/c");
    for (method, media, body, code, words) in [
        ("PUT", "json", nested, 400, "recursion limit"),
        ("PUT", "yaml", aliases, 400, "YAML"),
        ("PUT", "yaml", long_aliases, 400, "YAML"),
        ("PATCH", "json-patch+json", operations, 413, "maximum operations"),
        ("PATCH", "json-patch+json", copies.to_string(), 422, "rejected our request"),
    ] {
        let rest = format!("Content-Type: application/{media}\r\n\r\n{body}");
        let answer = tls::ask(&pki, api.address, method, path, &rest).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {code} ")) && answer.contains(words),
            "{body:.40}: {answer:.600}"
        );
    }
    assert_eq!(api.line("get configmap c -o json").await, before);
    api.end().await;
}

/// Goal: a loop over one large object is told the limit, and holds up no other write.
#[tokio::test(flavor = "multi_thread")]
async fn a_rewrite_loop_is_refused_and_others_write_on() {
    let Some(api) = Api::start().await else { return };
    api.line("create rolebinding all --clusterrole=cluster-admin --user=jane").await;
    api.line("create configmap state").await;
    api.line("create configmap other").await;
    let (pki, jane) = (pki(api.folder.path().join("pki")), "Impersonate-User: jane\r\n");
    let patch = async |user: &str, name: &str, data: Value| {
        let path = format!("/api/v1/namespaces/default/configmaps/{name}");
        let body = json!({"data": data});
        let rest = format!("{user}Content-Type: application/merge-patch+json\r\n\r\n{body}");
        tls::ask(&pki, api.address, "PATCH", &path, &rest).await
    };
    let is_done = |answer: &str| answer.starts_with("HTTP/1.1 200 ");
    let mut answer = patch(jane, "state", json!({"fill": "x".repeat(1_000_000)})).await;
    let mut rewrites = 0;
    while is_done(&answer) {
        rewrites += 1;
        assert!(rewrites < 1000, "the loop is not refused");
        answer = patch(jane, "state", json!({"nth": rewrites.to_string()})).await;
    }
    assert!(rewrites > 64 && answer.starts_with("HTTP/1.1 429 "), "{rewrites}: {answer:.600}");
    assert!(answer.contains("retry-after: 1") && answer.contains("1 MiB a second"), "{answer}");
    assert!(is_done(&patch(jane, "other", json!({"a": "b"})).await));
    assert!(is_done(&patch("", "state", json!({"fill": null})).await), "an admin can repair it");
    api.end().await;
}

pub(super) const SILENT_WEBHOOK: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: silent}
webhooks:
- name: silent.example.test
  clientConfig: {url: 'https://127.0.0.1:PORT', caBundle: BUNDLE}
  rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 30
";

/// Sends a write on each connection, and waits until the silent webhook holds them all.
async fn send_until_held(connections: &mut [TlsStream<TcpStream>], request: &str, hook: &Hook) {
    let seen = || hook.seen.lock().expect("no panic").len();
    let expected = seen() + connections.len();
    for connection in &mut *connections {
        connection.write_all(request.as_bytes()).await.expect("sent");
        connection.flush().await.expect("sent");
    }

    let deadline = tokio::time::Instant::now() + super::PATIENCE;
    while seen() < expected {
        for connection in &mut *connections {
            let mut answer = Vec::with_capacity(4096);
            let read = connection.read_buf(&mut answer).now_or_never();
            assert!(read.is_none(), "a write has ended: {}", String::from_utf8_lossy(&answer));
        }
        assert!(tokio::time::Instant::now() < deadline, "only {} writes reach the webhook", seen());
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

/// Goal: while a webhook holds all writes, users are told to come back, reads go on, and an
/// administrator can remove the webhook, also without priority and fairness.
#[tokio::test(flavor = "multi_thread")]
async fn an_overloaded_server_says_429_and_can_be_mended() {
    let Some(api) = Api::start_with(|config| config.is_flow_control_disabled = true).await else {
        return;
    };
    let hook = Hook::start(|_, _| Value::Null, None).await;
    api.apply(&[], &hook.fill(SILENT_WEBHOOK)).await.succeeded();
    api.line("create rolebinding all --clusterrole=cluster-admin --user=jane").await;
    let (pki, path) = (pki(api.folder.path().join("pki")), "/api/v1/namespaces/default/secrets");
    let body = r#"{"metadata":{"name":"s"}}"#;
    let create =
        format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut held = Vec::new();
    for _ in 0..limits::WRITES_MAX {
        held.push(tls::connect(&pki, api.address).await);
    }
    for batch in held.chunks_mut(DIALS) {
        send_until_held(batch, &create, &hook).await;
    }

    let (jane, absent) = ("Impersonate-User: jane\r\n\r\n", format!("{path}/absent"));
    let refused = tls::ask(&pki, api.address, "DELETE", &absent, jane).await;
    assert!(
        refused.starts_with("HTTP/1.1 429 ") && refused.contains("retry-after: 1"),
        "{refused}"
    );
    let webhook = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/silent";
    for (method, path, rest) in [("GET", path, jane), ("DELETE", webhook, "\r\n")] {
        let answer = tls::ask(&pki, api.address, method, path, rest).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    }
    drop(held);
    api.end().await;
}
