//! An extension API server behind an `APIService`.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use apiserver::{ExtensionTrust, extension_trust};
use registry::{Config, Registry};
use serde_json::{Value, json};
use store_client::Store;

use super::hook::{Hook, SERVICE};
use super::{Api, pki, tls};

const API_SERVICE: &str = "
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.example.com}
spec:
  {group: example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 1, caBundle: BUNDLE,
   service: {namespace: default, name: hook, port: PORT}}
";

/// Serves one kind, whose objects show the headers of the request.
fn answer(head: &http::request::Parts, _: &Value) -> Value {
    if head.uri.path() == "/apis/example.com/v1" {
        // Four replicas hang: probed one after another, they would take 28 seconds.
        static PROBES: AtomicUsize = AtomicUsize::new(0);
        if PROBES.fetch_add(1, SeqCst) < 4 {
            return Value::Null;
        }
        let echoes =
            json!({"name": "echoes", "kind": "Echo", "namespaced": false, "verbs": ["get"]});
        return json!({"kind": "APIResourceList", "groupVersion": "example.com/v1", "resources": [echoes]});
    }
    if head.uri.path() == "/openapi/v3" {
        return json!({"paths": {"apis/example.com/v1": {}}});
    }
    if head.uri.path() == "/openapi/v3/apis/example.com/v1" {
        let name = "x-kubernetes-group-version-kind";
        let kind = json!({"group": "example.com", "version": "v1", "kind": "Echo"});
        return json!({
            "paths": {"/apis/example.com/v1/echoes/{name}": {"get": {name: kind}}},
            "components": {"schemas": {"Echo": {"description": "Says it again.", name: [kind]}}},
        });
    }
    if head.uri.path().ends_with("/moved") {
        return "/version".into();
    }
    let headers = format!("{:?}", head.headers);
    json!({"apiVersion": "example.com/v1", "kind": "Echo", "metadata": {"name": "e"}, "headers": headers})
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_authorized_and_proxied_with_their_user() {
    let Some(api) = Api::start().await else { return };
    api.line("wait --for=create apiservice/v1.apps").await;
    let published = "get -n kube-system configmap/extension-apiserver-authentication";
    let authority =
        api.line(&format!("{published} -o jsonpath={{.data.requestheader-client-ca-file}}")).await;
    let hook = Hook::start(answer, Some(&authority)).await;
    api.apply(&[], &hook.fill(API_SERVICE)).await.succeeded();
    api.line("wait --for=condition=Available=False apiservice/v1.example.com").await;
    assert!(api.line("get apiservices").await.contains("False (ServiceNotFound)"));
    let path = "/apis/example.com/v1/echoes/e";
    api.kubectl(&["get", "--raw", path]).await.failed("ServiceUnavailable");
    api.apply(&[], SERVICE).await.succeeded();
    api.line("wait --timeout=27s --for=condition=Available apiservice/v1.example.com").await;
    assert!(api.line("api-resources").await.contains("echoes"));
    assert!(api.line("explain echoes").await.contains("Says it again."));

    let get = ["get", "echoes", "e", "-o", "jsonpath={.headers}"];
    api.as_user("jane", &get).await.failed("Forbidden");
    api.line("create clusterrole e --verb=get --resource=echoes").await;
    api.line("create clusterrolebinding e --clusterrole=e --user=jane").await;
    let headers = api.as_user("jane", &get).await.out;
    assert!(
        headers.contains(r#""x-remote-user": "jane""#) && !headers.contains("jane-token"),
        "{headers}"
    );
    let pki = pki(api.folder.path().join("pki"));
    let claims = "X-Remote-Group: claimed\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n";
    let echoed = tls::ask(&pki, api.address, "GET", &format!("{path}/part/of/it"), claims).await;
    assert!(echoed.contains("10.0.0.1, 127.0.0.1"), "{echoed}");
    api.may_not("admin", "get --raw /apis/apps/v1/nodes/n/proxy/x", "could not find the requested")
        .await;
    assert!(echoed.contains("system:masters") && !echoed.contains("claimed"), "{echoed}");
    api.kubectl(&["get", "echoes", "moved"]).await.failed("attempted to redirect");
    a_handshake_shows_which_ca_is_trusted(&api, &authority, &pki.ca_pem).await;
    api.end().await;
}

async fn a_handshake_shows_which_ca_is_trusted(api: &Api, trusted: &str, other: &str) {
    let registry = Registry::new(Store::from_channel(api.node.connect()), Config::default());
    for (cas, expected) in [
        ([other, trusted], ExtensionTrust::NewCa),
        ([trusted, other], ExtensionTrust::OnlyOldCa),
        ([other, other], ExtensionTrust::Unknown),
    ] {
        let cas = cas.map(str::trim).join("\n");
        let replicas = Box::pin(extension_trust(&registry, &cas)).await.expect("listed");
        let hook = replicas.iter().find(|(name, _)| name.contains("127.0.0.1"));
        assert_eq!(hook.map(|(_, trust)| *trust), Some(expected));
    }
}

/// What [`keep`] has, by path below `namespaces/`. An object called `held` has a finalizer.
static KEPT: Mutex<Vec<&str>> = Mutex::new(Vec::new());

/// Serves notes, which can be deleted as a collection, and memos, which cannot.
fn keep(head: &http::request::Parts, _: &Value) -> Value {
    let Some(path) = head.uri.path().strip_prefix("/apis/example.com/v1/namespaces/") else {
        let resource = |name, verbs: &[&str]| {
            json!({
                "name": name, "kind": name, "namespaced": true, "verbs": verbs,
            })
        };
        return json!({"kind": "APIResourceList", "groupVersion": "example.com/v1", "resources": [
            resource("notes", &["list", "delete", "deletecollection"]),
            resource("memos", &["list", "delete"]),
            resource("readings", &["list"]),
        ]});
    };
    assert_eq!(
        head.headers["x-remote-user"],
        "system:serviceaccount:kube-system:namespace-controller"
    );
    let mut kept = KEPT.lock().expect("no panic");
    if head.method == http::Method::DELETE && !path.ends_with("/memos") {
        kept.retain(|one| !one.starts_with(path) || one.ends_with("/held"));
    }
    let item = |name: &str| {
        let finalizers = Vec::from_iter((name == "held").then_some("example.com/hold"));
        json!({"metadata": {"name": name, "finalizers": finalizers}})
    };
    let names = kept.iter().filter_map(|one| one.strip_prefix(path)?.strip_prefix('/'));
    json!({"items": names.map(item).collect::<Vec<_>>()})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_ends_after_its_aggregated_objects() {
    let Some(api) = Api::start().await else { return };
    let controllers = api.control();
    *KEPT.lock().expect("no panic") = vec![
        "a/notes/one",
        "a/notes/held",
        "a/memos/one",
        "a/memos/two",
        "a/readings/one",
        "b/notes/one",
    ];
    let hook = Hook::start(keep, None).await;
    api.apply(&[], &hook.fill(API_SERVICE)).await.succeeded();
    api.line("wait --for=condition=Available=False apiservice/v1.example.com").await;
    api.line("create namespace a").await;
    api.line("delete namespace a --wait=false").await;
    let holds = r#"get namespace a -o jsonpath={.status.conditions[?(@.status=="True")].message}"#;
    let undiscovered = "Discovery failed for some groups, 1 failing: unable to retrieve the complete \
                        list of server APIs: example.com/v1: service unavailable";
    api.until(holds, undiscovered).await;

    api.apply(&[], SERVICE).await.succeeded();
    let held = "Some resources are remaining: notes.example.com has 1 resource instances \
                Some content in the namespace has finalizers remaining: example.com/hold in 1 \
                resource instances";
    api.until(holds, held).await;
    KEPT.lock().expect("no panic").retain(|one| *one != "a/notes/held");
    api.until("get namespace a --ignore-not-found", "").await;
    assert_eq!(*KEPT.lock().expect("no panic"), ["a/readings/one", "b/notes/one"]);
    drop(controllers);
    api.end().await;
}
