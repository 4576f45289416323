//! The back end of a node that has joined: requests of the Kubernetes API.
//!
//! The API sends `null` for some unset fields, as Go does, and leaves the type out of a list's
//! items. Every object is brought back to its stored form here, so nothing above sees the difference.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{Method, Request, Response};
use hyper::body::Incoming;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};
use tokio_util::sync::CancellationToken;

use api::lifecycle::{DeleteOptions, Propagation, Subresource};
use api::rbac::Attributes;
use api::user::Actor;
use api::{Key, Kind, Object, Status, token};
use component_client::{Lines, LinesError};
use pki::jwt::SigningKeys;

use super::{Backend, Driver, Edit, Failure, Lead, Record, Reply, Scope, Sink, Watch};
use crate::Caches;
use crate::checkpoint::Checkpoint;

const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
/// The `User-Agent`. Its part before the slash becomes the field manager of a node's writes.
const AGENT: &str = concat!("kubelet/", env!("CARGO_PKG_VERSION"));
/// Objects per page of a list, as in client-go.
const PAGE: usize = 500;
/// Attempts before a writer that keeps losing races gets the conflict.
const ATTEMPTS_MAX: usize = 16;
/// The largest event of a watch: JSON escapes can make an object several times its stored size.
const EVENT_BYTES_MAX: usize = 16 << 20;
/// A server sends a bookmark every minute, so a watch that is silent for this long is stuck.
const SILENCE_MAX: Duration = Duration::from_secs(300);
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

#[derive(Clone)]
pub(super) struct Remote {
    pub(super) client: component_client::Client,
    pub(super) checkpoint: Option<Checkpoint>,
}

impl Driver for Remote {
    fn without_webhooks(&self) -> Backend {
        Backend::new(self.clone())
    }

    fn get<'a>(&'a self, kind: &'a Kind, key: &'a Key) -> Reply<'a, Object> {
        Box::pin(async move {
            let response =
                self.send(Method::GET, &path(kind, key, "")?, JSON, Bytes::new()).await?;
            as_stored(kind, component_client::read_json(response).await?)
        })
    }

    fn create<'a>(&'a self, _: &'a Actor, kind: &'a Kind, object: Object) -> Reply<'a, Object> {
        Box::pin(async move {
            let path = collection(kind, object.namespace());
            as_stored(kind, self.json(Method::POST, &path, object.as_value()).await?)
        })
    }

    fn modify<'a>(
        &'a self,
        _: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        subresource: Subresource,
        seen: Option<Object>,
        change: Edit<'a>,
    ) -> Reply<'a, Object> {
        Box::pin(async move {
            let path = path(kind, key, subresource.name())?;

            // Try the caller's copy first, which saves a read unless that copy is stale.
            if let Some(mut seen) = seen {
                change(&mut seen)?;
                // Managed fields are half of the object, and the server keeps its own if none are
                // sent.
                seen.remove("/metadata/managedFields");
                if let Some(written) = self.update(kind, &path, &seen).await? {
                    return Ok(written);
                }
            }

            // Read, change and write, as client-go's `RetryOnConflict`.
            for _ in 0..ATTEMPTS_MAX {
                let current = self.get(kind, key).await?;
                let mut next = current.clone();
                change(&mut next)?;
                let next = as_stored(kind, next.into_value())?;
                if next == current {
                    return Ok(current);
                }
                if let Some(written) = self.update(kind, &path, &next).await? {
                    return Ok(written);
                }
            }

            Err(Status::modified(kind, &key.name))
        })
    }

    fn set_fields<'a>(
        &'a self,
        _: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        fields: Map<String, Value>,
    ) -> Reply<'a, Object> {
        Box::pin(async move {
            let body = Value::from(fields).to_string().into();
            let response =
                self.send(Method::PATCH, &path(kind, key, "")?, MERGE_PATCH, body).await?;
            as_stored(kind, component_client::read_json(response).await?)
        })
    }

    fn delete<'a>(
        &'a self,
        _: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        options: &'a DeleteOptions,
    ) -> Reply<'a, Object> {
        Box::pin(async move {
            let path = path(kind, key, "")?;
            match self.json(Method::DELETE, &path, &delete_options(options)).await? {
                // Most kinds answer with a Status in place of the object.
                answer if answer["kind"] == "Status" => Ok(Object::new(kind, key)),
                answer => as_stored(kind, answer),
            }
        })
    }

    fn widen(&self, _: &Kind, scope: Scope) -> Scope {
        scope
    }

    fn list<'a>(
        &'a self,
        kind: &'a Kind,
        scope: &'a Scope,
        sink: Sink<'a>,
    ) -> Reply<'a, i64, Failure> {
        Box::pin(async move { Ok(self.list_pages(kind, scope, sink).await?) })
    }

    fn watch<'a>(
        &'a self,
        kind: &'a Kind,
        scope: &'a Scope,
        revision: i64,
    ) -> Reply<'a, Box<dyn Watch>, Failure> {
        Box::pin(async move {
            let watch = self.open_watch(kind, scope, revision).await?;
            Ok(Box::new(watch) as Box<dyn Watch>)
        })
    }

    fn checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoint.as_ref()
    }

    fn reports_progress(&self) -> bool {
        false
    }

    fn newest_revision(&self) -> BoxFuture<'_, Option<i64>> {
        Box::pin(async move { None })
    }

    fn request_token<'a>(
        &'a self,
        _: &'a SigningKeys,
        account: &'a Key,
        request: &'a token::Request,
    ) -> Reply<'a, (String, Timestamp)> {
        Box::pin(self.post_token_request(account, request))
    }

    fn review_token<'a>(&'a self, _: &'a SigningKeys, token: &'a str) -> Reply<'a, Option<Actor>> {
        Box::pin(self.post_token_review(token))
    }

    fn review_access<'a>(
        &'a self,
        _: &'a Caches,
        user: &'a Actor,
        wanted: &'a Attributes<'a>,
    ) -> Reply<'a, bool> {
        Box::pin(self.post_access_review(user, wanted))
    }

    fn lead<'a>(
        &'a self,
        _: &'a str,
        identity: Option<&'a str>,
        stop: CancellationToken,
        mut work: Lead<'a>,
    ) -> Reply<'a, (), !> {
        if identity.is_none() {
            return work(stop);
        }

        // Elections are held in the store, so a node wins none.
        Box::pin(async move {
            stop.cancelled().await;
            Ok(())
        })
    }
}

impl Remote {
    /// Writes an object back, on the condition of its `resourceVersion`; `None` after a conflict.
    async fn update(
        &self,
        kind: &Kind,
        path: &str,
        object: &Object,
    ) -> Result<Option<Object>, Status> {
        match self.json(Method::PUT, path, object.as_value()).await {
            Err(status) if status.is_conflict() => Ok(None),
            written => as_stored(kind, written?).map(Some),
        }
    }

    async fn list_pages(&self, kind: &Kind, scope: &Scope, sink: Sink<'_>) -> Result<i64, Status> {
        let first = format!("{}limit={PAGE}", list_path(kind, scope));
        let mut path = first.clone();
        loop {
            let response = self.send(Method::GET, &path, JSON, Bytes::new()).await?;
            let mut page = component_client::read_json(response).await?;
            for item in page.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
                sink(record(kind, item.take(), true)?);
            }

            match page["metadata"]["continue"].as_str().unwrap_or_default() {
                "" => return revision_of(&page),
                token => path = format!("{first}&continue={}", escape(token)),
            }
        }
    }

    async fn open_watch(
        &self,
        kind: &Kind,
        scope: &Scope,
        revision: i64,
    ) -> Result<Events, Status> {
        let query = list_path(kind, scope);
        let path = format!("{query}watch=true&allowWatchBookmarks=true&resourceVersion={revision}");
        let response = self.send(Method::GET, &path, JSON, Bytes::new()).await?;
        if !response.status().is_success() {
            return Err(component_client::read_json(response)
                .await
                .err()
                .unwrap_or_else(malformed));
        }

        Ok(Events { kind: kind.clone(), lines: Lines::new(response.into_body(), EVENT_BYTES_MAX) })
    }

    /// Sends a JSON body, and reads the JSON of the response.
    pub(super) async fn json(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, Status> {
        component_client::read_json(self.send(method, path, JSON, body.to_string().into()).await?)
            .await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        media: &'static str,
        body: Bytes,
    ) -> Result<Response<Incoming>, Status> {
        let request = Request::builder().method(method).uri(path).header(USER_AGENT, AGENT);
        let request = request.header(ACCEPT, JSON).header(CONTENT_TYPE, media).body(body);
        self.client.send(request.map_err(Status::internal)?).await
    }
}

/// The response to a watch: one event a line.
struct Events {
    kind: Kind,
    lines: Lines<Incoming>,
}

impl Watch for Events {
    fn next<'a>(&'a mut self, sink: Sink<'a>) -> Reply<'a, Option<i64>, Failure> {
        Box::pin(async move { Ok(self.read(sink).await?) })
    }
}

impl Events {
    async fn read(&mut self, sink: Sink<'_>) -> Result<Option<i64>, Status> {
        match tokio::time::timeout(SILENCE_MAX, self.lines.next()).await {
            Ok(Ok(Some(line))) => deliver(&self.kind, &line, sink).map(Some),
            // A silent watch counts as ended, so that the reflector opens another.
            Ok(Ok(None)) | Err(_) => Ok(None),
            Ok(Err(LinesError::TooLong)) => Err(Status::too_large(EVENT_BYTES_MAX)),
            Ok(Err(LinesError::Broken(why))) => {
                Err(Status::unavailable(format!("the watch broke off: {why}")))
            }
        }
    }
}

/// Delivers one event of a watch, and returns its revision. A revision changes at most one object,
/// so a watch can resume after any event.
fn deliver(kind: &Kind, line: &[u8], sink: Sink<'_>) -> Result<i64, Status> {
    let mut event: Value = serde_json::from_slice(line).map_err(|_| malformed())?;
    let object = event.get_mut("object").ok_or_else(malformed)?.take();
    let exists = match event["type"].as_str() {
        Some("ADDED" | "MODIFIED") => true,
        Some("DELETED") => false,
        Some("BOOKMARK") => return revision_of(&object),
        Some("ERROR") => return Err(component_client::refusal(&object)),
        _ => return Err(malformed()),
    };

    let record = record(kind, object, exists)?;
    let revision = record.revision;
    sink(record);
    Ok(revision)
}

fn record(kind: &Kind, value: Value, exists: bool) -> Result<Record, Status> {
    let revision = revision_of(&value)?;
    let mut object = as_stored(kind, value)?;
    object.remove("/metadata/resourceVersion");
    object.remove("/metadata/selfLink");

    let json = if exists {
        Some(serde_json::to_vec(object.as_value()).expect("JSON values always encode").into())
    } else {
        None
    };
    Ok(Record::of_json(object.key(), revision, json))
}

fn revision_of(value: &Value) -> Result<i64, Status> {
    let text = value["metadata"]["resourceVersion"].as_str();
    text.and_then(|text| text.parse().ok()).ok_or_else(malformed)
}

fn malformed() -> Status {
    Status::internal("the API server's answer cannot be read")
}

/// An object as the store would give it.
fn as_stored(kind: &Kind, mut value: Value) -> Result<Object, Status> {
    // In a custom resource a null may be data.
    if kind.scheme().custom_resource().is_none() {
        remove_nulls(&mut value);
    }

    let mut object = Object::from_value(value).ok_or_else(malformed)?;
    object.set("/apiVersion", kind.api_version());
    object.set("/kind", kind.kind.as_str());
    Ok(object)
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.retain(|_, field| {
            remove_nulls(field);
            !field.is_null()
        }),
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

fn escape(text: &str) -> impl std::fmt::Display {
    utf8_percent_encode(text, ESCAPED)
}

/// The path of a kind's objects, in one namespace or in all.
fn collection(kind: &Kind, namespace: Option<&str>) -> String {
    let root = if kind.group.is_empty() { "api" } else { "apis" };
    let version = kind.api_version();
    let plural = &kind.plural;
    match namespace {
        Some(namespace) if kind.namespaced => {
            format!("/{root}/{version}/namespaces/{}/{plural}", escape(namespace))
        }
        _ => format!("/{root}/{version}/{plural}"),
    }
}

/// The path of an object, or of one of its subresources.
pub(super) fn path(kind: &Kind, key: &Key, subresource: &str) -> Result<String, Status> {
    // Without a name it would be the path of all objects.
    if key.name.is_empty() {
        return Err(Status::not_found(kind, ""));
    }

    let object = format!("{}/{}", collection(kind, key.namespace.as_deref()), escape(&key.name));
    Ok(if subresource.is_empty() { object } else { format!("{object}/{subresource}") })
}

/// The path of a list or a watch, ready for further parameters.
pub(crate) fn list_path(kind: &Kind, scope: &Scope) -> String {
    let selected = |namespace, field: &str, value: &str| {
        // The escapes of a field selector. Names in a pod's spec are not all validated.
        let value = value.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
        format!("{}?fieldSelector={field}%3D{}&", collection(kind, namespace), escape(&value))
    };

    match scope {
        Scope::All => format!("{}?", collection(kind, None)),
        Scope::Summaries => format!("/orchestrator/v1/summaries/{}?", kind.plural),
        Scope::Namespace(namespace) => format!("{}?", collection(kind, Some(namespace))),
        Scope::Node(node) => selected(None, "spec.nodeName", node),
        Scope::Named(key) => selected(key.namespace.as_deref(), "metadata.name", &key.name),
    }
}

fn delete_options(options: &DeleteOptions) -> Value {
    let propagation = options.propagation.map(|policy| match policy {
        Propagation::Background => "Background",
        Propagation::Foreground => "Foreground",
        Propagation::Orphan => "Orphan",
    });

    let mut body = json!({
        "apiVersion": "v1", "kind": "DeleteOptions",
        "gracePeriodSeconds": options.grace_period_seconds,
        "propagationPolicy": propagation,
        "preconditions": {
            "uid": options.preconditions.uid,
            "resourceVersion": options.preconditions.resource_version,
        },
        "dryRun": options.dry_run.then_some(["All"]),
        "ignoreStoreReadErrorWithClusterBreakingPotential":
            options.ignore_read_error.then_some(true),
    });
    remove_nulls(&mut body);
    body
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds::{LEASE, NODE, POD, SECRET};

    fn delivered(event: &Value) -> (Result<i64, Status>, Vec<Record>) {
        let mut records = Vec::new();
        let line = event.to_string();
        (deliver(&POD, line.as_bytes(), &mut |record| records.push(record)), records)
    }

    #[test]
    fn an_object_arrives_as_it_is_stored() {
        let metadata = json!({"namespace": "a", "name": "p", "resourceVersion": "7"});
        let status = json!({"conditions": [{"type": "Ready", "lastProbeTime": null}]});
        let object = json!({"metadata": metadata, "status": status});
        let (revision, records) = delivered(&json!({"type": "ADDED", "object": object}));
        assert_eq!((revision, &records[0].key), (Ok(7), &Key::namespaced("a", "p")));
        let stored = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": metadata,
            "status": {"conditions": [{"type": "Ready"}]},
        });
        assert_eq!(records[0].object().map(|pod| pod.map(Object::into_value)), Some(Ok(stored)));
        let (revision, records) = delivered(&json!({"type": "DELETED", "object": object}));
        assert_eq!((revision, &records[0].value), (Ok(7), &None));
    }

    #[test]
    fn bookmarks_move_the_revision_and_errors_end_the_watch() {
        let object = json!({"metadata": {"resourceVersion": "9"}});
        let (revision, records) = delivered(&json!({"type": "BOOKMARK", "object": object}));
        assert_eq!((revision, records.len()), (Ok(9), 0));
        let gone = json!({"type": "ERROR", "object": Status::expired("too old").to_value()});
        assert!(delivered(&gone).0.is_err_and(|status| status.is_expired()));
        for odd in [json!([]), json!({"type": "ADDED", "object": 1}), json!({"object": object})] {
            assert_eq!(delivered(&odd).0, Err(malformed()), "{odd}");
        }
    }

    #[test]
    fn a_name_cannot_change_the_meaning_of_a_request() {
        let lease = path(&LEASE, &Key::namespaced("a", "b/c?d"), "status");
        let expected = "/apis/coordination.k8s.io/v1/namespaces/a/leases/b%2Fc%3Fd/status";
        assert_eq!(lease.as_deref(), Ok(expected));
        assert!(path(&NODE, &Key::cluster(""), "").is_err());
        assert_eq!(
            list_path(&SECRET, &Scope::Named(Key::namespaced("a", "b,c&d"))),
            "/api/v1/namespaces/a/secrets?fieldSelector=metadata.name%3Db%5C%2Cc%26d&"
        );
    }
}
