//! Admission and conversion webhooks.

use api::{Key, Object, kinds};
use base64::Engine as _;
use registry::annotations::Annotations;
use registry::{Config, WriteOptions};
use serde_json::{Value, json};

use super::hook::{Hook, SERVICE};
use super::{Actor, Api, Registry, Store, WEB};

fn answer(head: &http::request::Parts, review: &Value) -> Value {
    let request = &review["request"];
    let add = |path: &str, value: Value| {
        let patch = json!([{"op": "add", "path": path, "value": value}]).to_string();
        let patch = base64::engine::general_purpose::STANDARD.encode(patch);
        json!({"allowed": true, "patchType": "JSONPatch", "patch": patch, "warnings": ["patched"]})
    };
    let containers = request["object"]["spec"]["containers"].as_array().map_or(0, Vec::len);
    let mut response = match head.uri.path() {
        "/limit" => add("/spec/containers/0/resources/limits", json!({"cpu": containers})),
        "/inject" => add("/spec/containers/-", json!({"name": "sidecar", "image": "s:1"})),
        "/intolerant" => add("/spec/tolerations", json!([])),
        "/replicas" => add("/spec/replicas", json!(7)),
        "/deny" => json!({"allowed": false, "status": {"code": 403, "message": "not today"}}),
        "/advise" => json!({"allowed": false, "warnings": ["naïve"]}),
        "/array" => {
            let patch = br#"[{"op": "add", "path": "/data", "value": {"cut": "a\ud83d"}}]"#;
            json!({"allowed": true, "patchType": "JSONPatch", "patch": patch.to_vec()})
        }
        "/managers" => {
            add("/metadata/managedFields", json!([{"manager": "a", "operation": "Update"}]))
        }
        "/owners" => {
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "a", "uid": "1"});
            add("/metadata/ownerReferences", json!([owner, owner]))
        }
        "/query" => json!({"allowed": true, "warnings": [head.uri.query()]}),
        "/moved" | "/found" => return json!("deny"),
        "/moved/again" => return json!("again"),
        "/moved/plain" => {
            return format!("http://{}/deny", head.headers["host"].to_str().expect("ASCII")).into();
        }
        "/convert" => {
            let objects = request["objects"].as_array().into_iter().flatten().map(|one| {
                let size = one.get("size").or_else(|| one.get("length"));
                let mut one = json!({"kind": one["kind"], "metadata": one["metadata"], "apiVersion": request["desiredAPIVersion"]});
                // Pruning drops the field that the version does not have.
                json_patch::merge(&mut one, &json!({"size": size, "length": size}));
                one
            });
            json!({"result": {"status": "Success"}, "convertedObjects": objects.collect::<Value>()})
        }
        _ => return Value::Null,
    };
    response["uid"] = request["uid"].clone();
    json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response})
}

/// A configuration with one webhook for each path, with its operations, resources and more fields.
fn configuration(kind: &str, hooks: &[[&str; 4]]) -> String {
    let hooks = hooks.iter().map(|[path, operations, resources, more]| {
        format!(
            "
- name: {path}.example.com
  sideEffects: None
  admissionReviewVersions: [v1]
  clientConfig: {{caBundle: BUNDLE, url: 'https://127.0.0.1:PORT/{path}'}}
  rules:
  - {{apiGroups: ['*'], apiVersions: [v1], operations: [{operations}], resources: [{resources}]}}
  {more}"
        )
    });
    let head = "apiVersion: admissionregistration.k8s.io/v1\nmetadata: {name: hooks}";
    format!(
        "{head}\nkind: {kind}WebhookConfiguration\nwebhooks:{}",
        hooks.collect::<Vec<_>>().concat()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_ends_at_its_timeout_and_a_refusal_has_warnings() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    api.line("create secret generic a").await;
    let hooks = [
        ["silent", "CREATE", "secrets", "timeoutSeconds: 30"],
        ["advise", "DELETE", "secrets", ""],
    ];
    api.apply(&[], &hook.fill(&configuration("Validating", &hooks))).await.succeeded();
    // A large body is worked on in another way.
    for bytes in [1, 100_000] {
        let secret = json!({"metadata": {"name": "b"}, "stringData": {"a": "x".repeat(bytes)}});
        let path = "/api/v1/namespaces/default/secrets?timeout=300ms";
        let said = api.feed(&["create", "--raw", path, "-f", "-"], &secret.to_string()).await;
        assert!(said.err.contains("in the time allotted"), "{}", said.err);
    }
    let refused = api.fail(&["delete", "secret", "a"]).await;
    assert!(refused.starts_with("Warning: naïve\n"), "{refused}");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mutating_webhooks_patch_in_order_and_again() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    let hooks = [
        ["limit", "CREATE", "pods", "reinvocationPolicy: IfNeeded"],
        ["inject", "CREATE", "pods", "objectSelector: {matchLabels: {run: a}}"],
        ["replicas", "UPDATE", "deployments, deployments/scale", ""],
    ];
    api.apply(&[], &hook.fill(&configuration("Mutating", &hooks))).await.succeeded();
    let shown = "jsonpath={..limits.cpu},{..imagePullPolicy},{.status.qosClass}";
    let said = api.kubectl(&["run", "a", "--image=i", "-o", shown]).await;
    assert_eq!((&*said.out, &*said.err), ("2,Always IfNotPresent,Burstable", "Warning: patched\n"));
    assert_eq!(api.do_(&["run", "b", "--image=i", "-o", shown]).await, "1,Always,Burstable");

    api.apply(&[], WEB).await.succeeded();
    api.line("scale deployment/web --replicas=1").await;
    // What the hook takes back is no change.
    let patch = r#"patch deployment/web -p {"spec":{"replicas":2}} -o jsonpath={.spec.replicas},{..generation}"#;
    assert_eq!(api.line(patch).await, "7,2");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_audited_and_repeated_after_a_change_by_a_built_in_plugin() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    let hooks = [
        ["silent", "CREATE", "pods", "failurePolicy: Ignore\n  timeoutSeconds: 1"],
        ["intolerant", "CREATE", "pods", "reinvocationPolicy: IfNeeded"],
    ];
    api.apply(&[], &hook.fill(&configuration("Mutating", &hooks))).await.succeeded();

    let mut pod = Object::new(&kinds::POD, &Key::namespaced("default", "a"));
    pod.set("/spec", json!({"containers": [{"name": "a", "image": "i"}]}));
    let component = api.registry();
    let (actor, options) = (Actor::system("system:x"), WriteOptions::default());
    let annotations = Annotations::default();
    let creation = component.create(&actor, &kinds::POD, pod, &options);
    annotations.clone().collect(creation).await.expect("it is admitted");

    let noted = annotations.take();
    assert_eq!(
        noted["failed-open.mutation.webhook.admission.k8s.io/round_0_index_0"],
        "silent.example.com"
    );
    assert!(noted["patch.webhook.admission.k8s.io/round_0_index_1"].contains("/spec/tolerations"));
    assert_eq!(
        noted["mutation.webhook.admission.k8s.io/round_1_index_1"],
        r#"{"configuration":"hooks","webhook":"intolerant.example.com","mutated":true}"#
    );
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_and_a_reserved_suffix_guard_the_configurations_of_webhooks() {
    let Some(api) = Api::start().await else { return };
    let empty = configuration("Validating", &[]) + " []";
    let reserved = empty.replace("name: hooks", "name: a.static.k8s.io");
    api.apply(&[], &reserved).await.failed("reserved for static manifest-based configurations");
    api.apply(&[], &empty).await.succeeded();

    let groups = [kinds::ADMISSION_GROUP];
    let rule = json!({"apiGroups": groups, "apiVersions": ["v1"], "operations": ["*"], "resources": ["*"]});
    api.policy("*", "false", json!({"matchConstraints": {"resourceRules": [rule]}})).await;
    api.may_not("admin", "label validatingwebhookconfiguration hooks a=b", "denied request").await;
    api.may_not("admin", "delete validatingwebhookconfiguration hooks", "denied request").await;
    api.line("delete validatingadmissionpolicy p").await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deletion_of_a_collection_is_admitted_without_a_name() {
    let Some(api) = Api::start().await else { return };
    api.line("create secret generic a").await;
    api.policy("secrets", "has(request.name)", json!({})).await;
    api.may_not("admin", "delete --raw /api/v1/namespaces/default/secrets", "denied request").await;
    api.line("delete secret a").await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn validating_webhooks_refuse_clients_and_components() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    let component = Registry::new(Store::from_channel(api.node.connect()), Config::default());
    let create = async |name: &str, dry_run| {
        let (actor, options) =
            (Actor::system("system:x"), WriteOptions { dry_run, ..WriteOptions::default() });
        let map = Object::new(&kinds::CONFIG_MAP, &Key::namespaced("default", name));
        component.create(&actor, &kinds::CONFIG_MAP, map, &options).await
    };
    create("old", false).await.expect("no hook yet");
    api.line("run p --image=i").await;
    let only = "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}}\n  \
                matchConditions: [{name: a, expression: \"request.name != 'free'\"}]";
    let all = hook.fill(&configuration("Validating", &[["deny", "'*'", "'*/*'", only]]));
    api.apply(&[], &all.replace("!= 'free'", "!=")).await.failed("compilation failed");
    api.apply(&[], &all).await.succeeded();
    for line in
        ["create configmap new", "label configmap/old a=b", "delete configmap/old", "exec p -- ls"]
    {
        let said = api.kubectl(&line.split(' ').collect::<Vec<_>>()).await;
        said.failed("admission webhook \"deny.example.com\" denied the request: not today");
    }
    let is_exec = |review: &Value| review["request"]["object"]["command"] == json!(["ls"]);
    assert!(hook.seen.lock().expect("no panic").iter().any(is_exec));
    api.line("create configmap free").await;
    api.line("create configmap new -n kube-system").await;
    let heard =
        async { while create("new", true).await.err().is_none_or(|why| why.code != 403) {} };
    tokio::time::timeout(super::PATIENCE, heard).await.expect("another process hears of it");

    // A server that another authority vouches for, and one that is silent.
    let stranger = Hook::start(answer, None).await;
    api.apply(&[], &all.replace(&hook.fill("BUNDLE"), &stranger.fill("BUNDLE"))).await.succeeded();
    api.kubectl(&["create", "configmap", "new"]).await.failed("invalid peer certificate");
    let silent = hook.fill(&configuration(
        "Validating",
        &[["silent", "CREATE", "configmaps", "timeoutSeconds: 1"]],
    ));
    api.apply(&[], &silent).await.succeeded();
    api.kubectl(&["create", "configmap", "new"])
        .await
        .failed("/silent?timeout=1s\": context deadline exceeded");
    api.apply(&[], &format!("{silent}\n  failurePolicy: Ignore")).await.succeeded();
    api.line("create configmap new").await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhooks_path_is_cleaned_and_its_redirects_are_followed() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    let plain = hook.fill(&configuration("Validating", &[["deny", "CREATE", "secrets", ""]]));
    for (path, expected) in [
        ("//a/.././deny/", "not today"),
        ("/moved", "not today"),
        // A 302 makes a GET of the request, so the webhook gets no review.
        ("/found", "expected response.uid"),
        ("/moved/again", "stopped after 10 redirects"),
        ("/moved/plain", "does not use HTTPS"),
    ] {
        api.apply(&[], &plain.replace("/deny'", &format!("{path}'"))).await.succeeded();
        api.kubectl(&["create", "secret", "generic", "a"]).await.failed(expected);
    }
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_gets_the_clients_options_and_its_patches_are_read_as_by_go() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    let more = "timeoutSeconds: 30\n  objectSelector: {matchLabels: {a: b}}";
    let hooks =
        ["array", "managers", "owners", "query"].map(|path| [path, "CREATE", "configmaps", more]);
    api.apply(&[], &hook.fill(&configuration("Mutating", &hooks))).await.succeeded();

    let path = "/api/v1/namespaces/default/configmaps?timeout=19s&fieldValidation=Strict";
    let sent = r#"{"metadata": {"name": "a", "labels": {"a": "b"}}}"#;
    let said = api.feed(&["create", "--raw", path, "-f", "-"], sent).await;
    let made: Value = serde_json::from_str(&said.out).expect(&said.err);
    assert_eq!(made["data"]["cut"], "a\u{fffd}");
    assert_eq!(made["metadata"]["managedFields"][0]["fieldsType"], "FieldsV1");
    assert_eq!(made["metadata"]["ownerReferences"].as_array().map(Vec::len), Some(1));
    for warning in ["outdated mutating admission", "after mutating admission happens", "timeout=1"]
    {
        assert!(said.err.contains(warning), "{}", said.err);
    }
    assert_eq!(
        hook.seen.lock().expect("no panic")[0]["request"]["options"],
        json!({"apiVersion": "meta.k8s.io/v1", "kind": "CreateOptions", "fieldValidation": "Strict"})
    );

    let reviews = configuration("Validating", &[["deny", "CREATE", "tokenreviews", ""]]);
    let said = api.apply(&[], &hook.fill(&reviews.replace("'*'", "authentication.k8s.io"))).await;
    assert!(said.err.contains("tokenreviews.authentication.k8s.io is excluded"), "{}", said.err);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_definition_is_established_only_with_a_valid_ca_bundle_and_keeps_one() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    let placeholder = hook.fill(&ROPES.replace("BUNDLE", "Cg=="));
    api.apply(&[], &placeholder).await.succeeded();
    api.line("wait --for=condition=Established=False crd/ropes.example.com").await;
    let reasons = api.line("get crd/ropes.example.com -o jsonpath={.status..reason}").await;
    assert!(reasons.contains("InvalidCABundle"), "{reasons}");

    api.apply(&[], &hook.fill(ROPES)).await.succeeded();
    api.line("wait --for=condition=Established crd/ropes.example.com").await;
    api.apply(&[], &placeholder).await.failed("unable to load root certificates");
    api.end().await;
}

const ROPES: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ropes.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: ropes, kind: Rope}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig: {caBundle: BUNDLE, service: {namespace: default, name: hook, port: PORT, path: /convert}}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer}}}}}
  - name: v2
    served: true
    storage: false
    selectableFields: [{jsonPath: .length}]
    schema: {openAPIV3Schema: {type: object, properties: {length: {type: integer, maximum: 9}}}}
";

#[tokio::test(flavor = "multi_thread")]
async fn versions_are_converted_by_a_webhook_and_selected_by_their_fields() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    api.apply(&[], &hook.fill(&ROPES.replace(".length", ".size")))
        .await
        .failed("is an invalid path");
    api.apply(&[], &format!("{SERVICE}\n---{}", hook.fill(ROPES))).await.succeeded();
    api.line("wait --for=condition=Established crd/ropes.example.com").await;
    let rope = |version, name, field| {
        format!(
            "apiVersion: example.com/{version}\nkind: Rope\nmetadata: {{name: {name}}}\n{field}"
        )
    };
    let first = api
        .apply(&["-o=jsonpath={.metadata.resourceVersion}"], &rope("v1", "a", "size: 1"))
        .await
        .out;
    api.apply(&[], &rope("v2", "b", "length: 2")).await.succeeded();
    api.apply(&[], &rope("v2", "c", "length: 10")).await.failed("less than or equal to 9");
    api.apply(&["--field-manager=other"], &rope("v2", "a", "length: 3"))
        .await
        .failed("\"kubectl\": .size");
    api.apply(&[], &rope("v2", "a", "length: 3")).await.succeeded();
    assert_eq!(api.line("get ropes.v1.example.com -o jsonpath={..size},{..length}").await, "3 2,");
    assert_eq!(
        api.line("get ropes.v2.example.com --field-selector=length=2 -o name").await,
        "rope.example.com/b\n"
    );
    let watch = "/apis/example.com/v2/ropes?watch=1&timeoutSeconds=2&fieldSelector=length=1";
    let left = api.line(&format!("get --raw {watch}&resourceVersion={first}")).await;
    assert!(left.contains("DELETED") && left.contains(r#""length":1"#), "{left}");
    drop(hook);
    // The cache cannot convert this change, and must not answer without it.
    api.line("label ropes.v1.example.com a new=label").await;
    api.kubectl(&["get", "ropes.v2.example.com"])
        .await
        .failed("conversion webhook for example.com/v1, Kind=Rope failed");
    api.kubectl(&["delete", "ropes.v2.example.com", "b"]).await.failed("conversion webhook");
    // It still exists. Its manager wrote the other version.
    api.line("label ropes.v1.example.com b still=writable").await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_converted_object_gets_no_defaults_of_the_requested_version() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    let ropes = hook.fill(&ROPES.replace("maximum: 9", "default: 9"));
    api.apply(&[], &format!("{SERVICE}\n---{ropes}")).await.succeeded();
    api.line("wait --for=condition=Established crd/ropes.example.com").await;
    api.apply(&[], "apiVersion: example.com/v1\nkind: Rope\nmetadata: {name: a}").await.succeeded();

    for path in ["ropes", "namespaces/default/ropes/a"] {
        let text = api.line(&format!("get --raw /apis/example.com/v2/{path}")).await;
        let body: Value = serde_json::from_str(&text).expect("JSON");
        let rope = body.pointer("/items/0").unwrap_or(&body);
        assert_eq!(rope["metadata"]["name"], "a");
        assert_eq!(rope["apiVersion"], "example.com/v2");
        assert_eq!(rope.get("length"), None);
    }
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_share_one_conversion_of_each_change() {
    let Some(api) = Api::start().await else { return };
    let hook = Hook::start(answer, None).await;
    api.apply(&[], &format!("{SERVICE}\n---{}", hook.fill(ROPES))).await.succeeded();
    api.line("wait --for=condition=Established crd/ropes.example.com").await;
    let watch = "get --raw /apis/example.com/v2/ropes?watch=1&timeoutSeconds=2";
    api.line(watch).await;
    let since = api.registry().newest_revision().await.expect("a store");
    let rope = "apiVersion: example.com/v1\nkind: Rope\nmetadata: {name: a}\nsize: 1";
    api.apply(&[], rope).await.succeeded();
    for _ in 0..2 {
        let events = api.line(&format!("{watch}&resourceVersion={since}")).await;
        assert!(events.contains(r#""length":1"#), "{events}");
    }
    assert_eq!(hook.seen.lock().expect("no panic").len(), 1);
    api.end().await;
}
