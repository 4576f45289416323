//! Writes to a mock that answers with the refusals of kube-apiserver, and the update's merge.

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::names::FIELD_MANAGER;
use crate::work::resource::ObjectId;
use api::kinds::POD;
use api::managed::{Entry, Manager, Managers, Type};

const NEW_FIELD: &str = "spec.preventPodSchedulingIfMissing";

fn object(value: Value) -> Object {
    Object::from_value(value).expect("an object")
}

fn pod(containers: &Value) -> Object {
    let metadata = json!({"namespace": "a", "name": "web"});
    let spec = json!({"containers": containers});
    object(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
}

fn not_declared(path: &str) -> String {
    format!(
        "failed to create typed patch object (/a; storage.k8s.io/v1, Kind=CSIDriver): .{path}: \
         field not declared in schema"
    )
}

/// Refuses a request, or else returns its body. Returns the request's first line and its body.
async fn answer(stream: TcpStream, refusal: Option<&String>) -> (String, String) {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).await.unwrap() > 0);
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    let body = String::from_utf8(body).unwrap();
    let (code, text) = match refusal {
        Some(why) => (500, json!({"kind": "Status", "message": why}).to_string()),
        None => (200, body.clone()),
    };
    let fields = format!("connection: close\r\ncontent-length: {}", text.len());
    stream
        .write_all(format!("HTTP/1.1 {code} X\r\n{fields}\r\n\r\n{text}").as_bytes())
        .await
        .unwrap();
    (head.lines().next().unwrap().to_owned(), body)
}

/// Writes to a member that first gives these refusals. Returns the requests too.
async fn written(
    resource: &str,
    config: &Object,
    refusals: &[String],
) -> (Result<Written, Error>, Vec<(String, String)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let file = tempfile::NamedTempFile::new().unwrap();
    let kubeconfig = json!({
        "current-context": "a",
        "clusters": [{"name": "a", "cluster": {"server": server}}],
        "contexts": [{"name": "a", "context": {"cluster": "a"}}],
    });
    std::fs::write(&file, kubeconfig.to_string()).unwrap();
    let options =
        user_client::Options { kubeconfig: Some(file.path().into()), ..Default::default() };
    let (settings, context) = user_client::Client::settings(&options).await.unwrap();
    let api = Api::Kubeconfig(user_client::Client::new(settings, context).unwrap());
    let id = ObjectId::new(resource, config.namespace(), config.name());
    let spec = Spec { object: id, version: "v1".into(), ..Spec::default() };
    let mut requests = Vec::new();
    let serve = async {
        while let Ok((stream, _)) = listener.accept().await {
            requests.push(answer(stream, refusals.get(requests.len())).await);
        }
    };
    let result = tokio::select! {
        result = write(&api, &spec, config, None) => result,
        () = serve => panic!("the mock has stopped"),
    };
    (result, requests)
}

#[tokio::test]
async fn an_older_member_gets_an_object_without_the_new_default_and_never_without_a_choice() {
    let driver = |value: bool| {
        let spec = json!({"attachRequired": false, "seLinuxMount": false, "preventPodSchedulingIfMissing": value});
        object(
            json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": "a"}, "spec": spec}),
        )
    };
    let refusals = [not_declared(NEW_FIELD), not_declared("spec.seLinuxMount")];
    let (result, _) = written("csidrivers.storage.k8s.io", &driver(false), &refusals).await;
    let Written { copy, omitted } = result.unwrap();
    assert_eq!(copy.get("/spec"), Some(&json!({"attachRequired": false})));
    assert_eq!(omitted, [NEW_FIELD, "spec.seLinuxMount"]);

    let (result, requests) = written("csidrivers.storage.k8s.io", &driver(true), &refusals).await;
    assert!(result.err().unwrap().message().contains(NEW_FIELD));
    assert_eq!(requests.len(), 1);
}

#[tokio::test]
async fn a_repeated_variable_is_created_whole_and_text_survives_an_apply() {
    let env = json!([{"name": "A", "value": "1\u{85}2\u{7f}"}, {"name": "A", "value": "$(A)3"}]);
    let (result, requests) = written("pods", &pod(&json!([{"name": "c", "env": env}])), &[]).await;
    assert!(requests[0].0.starts_with("POST /api/v1/namespaces/a/pods?fieldValidation=Strict"));
    assert_eq!(result.unwrap().copy.get("/spec/containers/0/env"), Some(&env));

    let (_, requests) = written("pods", &pod(&json!([{"name": "c", "env": [env[0]]}])), &[]).await;
    let (line, body) = &requests[0];
    assert!(line.starts_with("PATCH ") && body.contains(r"1\u00852\u007f"), "{line} {body}");
}

#[test]
fn unknown_fields_are_read_from_both_kinds_of_refusal() {
    let several = "failed to create typed patch object (a/b; /v1, Kind=Pod): errors:\n  \
                   .spec.containers[name=\"a b.c\"].ports[containerPort=1,protocol=\"TCP\"].x: field \
                   not declared in schema\n  .spec.y: field not declared in schema";
    let strict = "Pod in version \"v1\" cannot be handled as a Pod: strict decoding error: unknown \
                  field \"spec.containers[0].ports[1].x\", unknown field \"spec.y\"";
    for refusal in [several, strict] {
        let fields = Vec::from_iter(defaults::unknown_fields(refusal));
        assert_eq!(fields, ["spec.containers.ports.x", "spec.y"]);
    }
    assert!(defaults::unknown_fields("spec.y: Invalid value: [: immutable").is_empty());
}

#[test]
fn a_field_goes_only_if_it_has_its_default_in_every_item() {
    let without = |field: &str, values: [&str; 2]| {
        let containers = values.map(|value| json!({"name": value, field: value}));
        defaults::without(&POD, &pod(&json!(containers)), &format!("spec.containers.{field}"))
    };
    let bare = pod(&json!([{"name": "File"}, {"name": "File"}]));
    assert_eq!(without("terminationMessagePolicy", ["File"; 2]), Some(bare.clone()));
    assert_eq!(without("terminationMessagePolicy", ["File", "FallbackToLogsOnError"]), None);
    assert_eq!(without("newerThanTheAgent", ["File"; 2]), None);
    assert_eq!(defaults::without(&POD, &bare, "spec.absent"), None);
}

#[test]
fn an_update_prunes_the_last_manifest_and_keeps_the_fields_of_others() {
    let of = Type::of(&POD);
    let first =
        pod(&json!([{"name": "c", "args": ["old"], "env": [{"name": "A", "valueFrom": {}}]}]));
    let injected = pod(&json!([{"name": "c", "env": [{"name": "B"}]}, {"name": "proxy"}]));
    let live_with = |updates: Option<String>| {
        let mut live = object(of.merge(first.as_value(), injected.as_value()));
        live.set("/spec/nodeName", "unowned");
        let owners = [(FIELD_MANAGER, updates, &first), ("mesh", None, &injected)];
        let entries = owners.map(|(name, updates, set)| {
            let mut fields = of.fields(set.as_value());
            fields.strip_identity();
            let manager = Manager { name: name.into(), updates, subresource: String::new() };
            (manager, Entry { api_version: "v1".into(), fields, ..Entry::default() })
        });
        Managers(entries.into()).write(&mut live);
        live
    };
    let twice = [json!({"name": "A", "value": "1"}), json!({"name": "A", "value": "2"})];
    let second = pod(&json!([{"name": "c", "env": twice}]));
    let env = json!([twice[0], {"name": "B"}, twice[1]]);
    let mut expected = pod(&json!([{"name": "c", "env": env}, {"name": "proxy"}]));
    expected.set("/spec/nodeName", "unowned");
    for updates in [None, Some("v1".to_owned())] {
        let live = live_with(updates.clone());
        assert_eq!(update::is_needed(&POD, &first, Some(&live)), updates.is_some());
        assert!(update::is_needed(&POD, &second, Some(&live)));
        assert_eq!(update::applied(&POD, &second, &live), *expected.as_value());
    }
}
