//! The audit log: who asked for what and how it ended, as `audit.k8s.io/v1` Events, one a line.

mod policy;

use std::io::Write;
use std::net::IpAddr;
use std::sync::Arc;

use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::policy::{AuditConfig, Level, Policy, Stage};
use super::body;
use super::respond::Body;
use api::rbac::Attributes;
use api::{Status, time};
use registry::Actor;
use registry::annotations::Annotations;

const API_VERSION: &str = "audit.k8s.io/v1";
/// A longer response is omitted from its event, which is annotated as truncated.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const USER_AGENT_MAX: usize = 1024;

/// A policy, and where its events go.
pub struct Audit {
    policy: Policy,
    log: Mutex<Box<dyn Write + Send>>,
}

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Audit {}
impl std::panic::UnwindSafe for Audit {}

impl Audit {
    /// Reads the policy from YAML or JSON.
    pub fn new(policy: &str, log: Box<dyn Write + Send>) -> Result<Self, String> {
        Ok(Self { policy: Policy::parse(policy)?, log: Mutex::new(log) })
    }

    /// Opens the record of a request, unless its audit level is `None`. An unauthenticated sender
    /// has no user name.
    pub(super) fn begin(
        self: &Arc<Self>,
        head: &Parts,
        source: Option<IpAddr>,
        sender: Option<&Actor>,
        (attributes, version): (&Attributes<'_>, &str),
    ) -> Option<AuditRecord> {
        let config = self.policy.config(&sender.cloned().unwrap_or_default(), attributes);
        if config.level == Level::None {
            return None;
        }
        let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let agent = header("user-agent").unwrap_or("");
        let id = header("audit-id").filter(|id| !id.is_empty());
        // The addresses that proxies claim, then the connection's own.
        let claimed = ["x-forwarded-for", "x-real-ip"]
            .into_iter()
            .filter_map(header)
            .flat_map(|list| list.split(','));
        let mut sources: Vec<_> =
            claimed.filter_map(|ip| ip.trim().parse().ok()).chain(source).collect();
        sources.dedup();
        let mut event = json!({
            "kind": "Event", "apiVersion": API_VERSION, "level": config.level,
            "auditID": id.map_or_else(|| uuid::Uuid::new_v4().to_string(), str::to_owned),
            "requestURI": head.uri.path_and_query().map(ToString::to_string),
            "verb": attributes.verb,
            "user": sender.map_or_else(|| json!({}), |sender| json!(sender)),
            "sourceIPs": sources,
            "userAgent": agent.get(..USER_AGENT_MAX).unwrap_or(agent),
            "requestReceivedTimestamp": time::micros(Timestamp::now()),
        });
        if attributes.path.is_none() {
            let Attributes { group, resource, subresource, namespace, name, .. } = *attributes;
            let fields = [
                ("apiGroup", group),
                ("apiVersion", version),
                ("resource", resource),
                ("subresource", subresource),
                ("namespace", namespace),
                ("name", name),
            ];
            event["objectRef"] = fields.into_iter().filter(|(_, text)| !text.is_empty()).collect();
        }
        let audit = Arc::clone(self);
        let annotations = Annotations::current();
        let long_running = attributes.verb == "watch"
            || matches!(
                attributes.subresource,
                "attach" | "exec" | "log" | "portforward" | "proxy"
            );
        let mut record =
            AuditRecord { audit, config, event, annotations, long_running, response: None };
        record.write(Stage::RequestReceived);
        Some(record)
    }
}

/// The audit state of one request. Its last event is written on drop: at the end of the response,
/// or when the client disconnects earlier.
pub(super) struct AuditRecord {
    audit: Arc<Audit>,
    config: AuditConfig,
    event: Value,
    annotations: Annotations,
    /// The response is a stream, which may last as long as the client likes.
    long_running: bool,
    /// The media type and the body so far, if the response is to be logged.
    response: Option<(String, Vec<u8>)>,
}

impl AuditRecord {
    pub(super) fn impersonated(&mut self, user: &Actor) {
        self.event["impersonatedUser"] = json!(user);
    }

    /// Notes the body of the request, and the name of what it creates.
    pub(super) fn received(&mut self, headers: &HeaderMap, bytes: &[u8]) {
        let unnamed = self.event["verb"] == "create" && self.event["objectRef"]["name"].is_null();
        if bytes.is_empty() || (self.config.level < Level::Request && !unnamed) {
            return;
        }
        let media = body::media_type(headers);
        let patch = media.split_once('+').map(|(_, syntax)| format!("application/{syntax}"));
        let Ok((object, _)) = body::decode(&patch.unwrap_or(media), bytes) else { return };
        if let Some(name) = object["metadata"]["name"].as_str().filter(|_| unnamed) {
            self.event["objectRef"]["name"] = name.into();
        }
        if self.config.level >= Level::Request {
            self.attach("requestObject", object);
        }
    }

    pub(super) fn refused(&mut self, status: &Status) {
        self.event["responseStatus"] = status.to_value();
    }

    /// Wraps the response, so that the record is completed when the body ends.
    pub(super) fn follow(mut self, mut response: Response<Body>) -> Response<Body> {
        self.event["responseStatus"]["metadata"] = json!({});
        self.event["responseStatus"]["code"] = response.status().as_u16().into();
        if let Some(id) =
            self.event["auditID"].as_str().and_then(|id| HeaderValue::from_str(id).ok())
        {
            response.headers_mut().insert("audit-id", id);
        }
        if self.long_running {
            self.write(Stage::ResponseStarted);
        } else if self.config.level == Level::RequestResponse
            && self.event.get("objectRef").is_some()
        {
            self.response = Some((body::media_type(response.headers()), Vec::new()));
        } else {
            return response;
        }
        let tee = move |frame: http_body::Frame<bytes::Bytes>| {
            self.sent(frame.data_ref().map_or(&[][..], |data| data));
            frame
        };
        response.map(|body| body.map_frame(tee).boxed_unsync())
    }

    fn sent(&mut self, data: &[u8]) {
        if self
            .response
            .take_if(|(_, so_far)| so_far.len() + data.len() > RESPONSE_BYTES_MAX)
            .is_some()
        {
            self.annotations.insert("audit.k8s.io/truncated", "true");
        }
        if let Some((_, so_far)) = &mut self.response {
            so_far.extend(data);
        }
    }

    fn attach(&mut self, field: &str, mut object: Value) {
        let strip = |object: &mut Value| {
            let metadata = object.get_mut("metadata").and_then(Value::as_object_mut);
            metadata.and_then(|metadata| metadata.remove("managedFields"));
        };
        if self.config.omit_managed_fields {
            strip(&mut object);
            object
                .get_mut("items")
                .and_then(Value::as_array_mut)
                .into_iter()
                .flatten()
                .for_each(strip);
            let rows = object.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten();
            rows.filter_map(|row| row.get_mut("object")).for_each(strip);
        }
        self.event[field] = object;
    }

    fn write(&mut self, stage: Stage) {
        if self.config.omit_stages.contains(&stage) {
            return;
        }
        self.event["stage"] = json!(stage);
        self.event["stageTimestamp"] = time::micros(Timestamp::now()).into();
        for (key, value) in self.annotations.take() {
            self.event["annotations"][key] = value.into();
        }
        let line = format!("{}\n", self.event);
        let mut log = self.audit.log.lock();
        if let Err(error) = log.write_all(line.as_bytes()) {
            logging::error!(%error, "an audit event cannot be written");
        }
    }
}

impl Drop for AuditRecord {
    fn drop(&mut self) {
        if let Some((media, bytes)) = self.response.take()
            && let Ok((object, _)) = body::decode(&media, &bytes)
        {
            self.attach("responseObject", object);
        }
        if self.event.get("responseStatus").is_none() {
            self.event["responseStatus"] =
                json!({"metadata": {}, "code": 200, "message": "Connection closed early"});
        }
        self.write(Stage::ResponseComplete);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The events of one request from 10.0.0.3, which gets this answer if any.
    async fn events(subresource: &str, response: Option<&'static str>) -> Vec<Value> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitManagedFields: true, \
                      rules: [{level: RequestResponse}]}";
        let audit = Audit::new(policy, Box::new(file.reopen().expect("opens"))).expect("a policy");
        let request = http::Request::get("/")
            .header("audit-id", "7")
            .header("x-forwarded-for", "10.0.0.1, x, 10.0.0.2");
        let head = request.body(()).expect("a request").into_parts().0;
        let attributes = Attributes { subresource, ..Attributes::default() };
        let record =
            Arc::new(audit).begin(&head, "10.0.0.3".parse().ok(), None, (&attributes, "v1"));
        if let Some((record, response)) = record.zip(response) {
            let response = record.follow(Response::new(crate::respond::full(response)));
            response.into_body().collect().await.expect("reads");
        }
        let log = std::fs::read_to_string(file.path()).expect("reads");
        log.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    #[tokio::test]
    async fn events_tell_the_origin_and_nothing_that_a_pod_has_said() {
        let table = Some(r#"{"rows": [{"object": {"metadata": {"managedFields": []}}}]}"#);
        let last = events("", table).await.remove(1);
        assert_eq!(last["auditID"], "7");
        assert_eq!(last["sourceIPs"], json!(["10.0.0.1", "10.0.0.2", "10.0.0.3"]));
        assert_eq!(last["responseObject"]["rows"][0]["object"]["metadata"], json!({}));
        assert_eq!(events("proxy", table).await[2].get("responseObject"), None);
        assert_eq!(
            events("", None).await[1]["responseStatus"]["message"],
            "Connection closed early"
        );
    }
}
