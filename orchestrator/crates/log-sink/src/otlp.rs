//! OpenTelemetry's protocol for logs, as protobuf over HTTP. Pure.
//!
//! The messages have only the fields that we use, and a `oneof` is the one choice that we make.

use log_archive::{Level, Source, nanoseconds};
use prost::Message;

use crate::record::Record;

#[derive(Message)]
struct ExportLogsServiceRequest {
    #[prost(message, repeated, tag = "1")]
    resource_logs: Vec<ResourceLogs>,
}

#[derive(Message)]
struct ResourceLogs {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, required, tag = "2")]
    scope_logs: ScopeLogs,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeLogs {
    #[prost(message, repeated, tag = "2")]
    log_records: Vec<LogRecord>,
}

#[derive(Message)]
struct LogRecord {
    #[prost(fixed64, tag = "1")]
    time_unix_nano: u64,
    #[prost(int32, tag = "2")]
    severity_number: i32,
    #[prost(string, tag = "3")]
    severity_text: String,
    #[prost(message, required, tag = "5")]
    body: AnyValue,
    #[prost(message, repeated, tag = "6")]
    attributes: Vec<KeyValue>,
    #[prost(fixed64, tag = "11")]
    observed_time_unix_nano: u64,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

#[derive(Message)]
struct AnyValue {
    #[prost(string, required, tag = "1")]
    string_value: String,
}

#[derive(Message)]
struct ExportLogsServiceResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Message)]
pub(crate) struct PartialSuccess {
    #[prost(uint64, tag = "1")]
    pub(crate) rejected_log_records: u64,
    #[prost(string, tag = "2")]
    pub(crate) error_message: String,
}

pub(crate) fn encode(records: &[Record], node: &str) -> Vec<u8> {
    let streams = records.chunk_by(|a, b| a.stream == b.stream).map(|records| ResourceLogs {
        resource: resource(&records[0].source, node),
        scope_logs: ScopeLogs { log_records: records.iter().map(log_record).collect() },
    });
    ExportLogsServiceRequest { resource_logs: streams.collect() }.encode_to_vec()
}

/// What the body of a successful response says was rejected; `None` if it is not OTLP's.
pub(crate) fn rejected(body: &[u8]) -> Option<PartialSuccess> {
    if body.trim_ascii() == b"{}" {
        return Some(PartialSuccess::default());
    }
    Some(ExportLogsServiceResponse::decode(body).ok()?.partial_success.unwrap_or_default())
}

/// The names of OpenTelemetry's semantic conventions.
fn resource(source: &Source, node: &str) -> Resource {
    let label = ["app.kubernetes.io/name", "app"].iter().find_map(|key| source.labels.get(key));
    let workload = source.owner().and_then(|owner| Some(owner.split_once('/')?.1));
    let mut attributes = vec![
        attribute("service.name", label.or(workload).unwrap_or(&source.pod)),
        attribute("k8s.namespace.name", &source.namespace),
        attribute("k8s.pod.name", &source.pod),
        attribute("k8s.pod.uid", &source.uid),
        attribute("k8s.container.name", &source.container),
        attribute("k8s.node.name", node),
        attribute("container.image.name", &source.image),
    ];
    for (kind, name) in source.owners.iter().filter_map(|owner| owner.split_once('/')) {
        // The owner of a static pod is its node, which is named above.
        if kind != "Node" {
            attributes.push(attribute(&format!("k8s.{}.name", kind.to_lowercase()), name));
        }
    }
    for (key, value) in source.labels.iter() {
        attributes.push(attribute(&format!("k8s.pod.label.{key}"), value));
    }
    Resource { attributes }
}

fn log_record(record: &Record) -> LogRecord {
    let line = &record.line;
    let time = nanoseconds(line.time).try_into().unwrap_or(0);
    LogRecord {
        time_unix_nano: time,
        observed_time_unix_nano: time,
        severity_number: line.level.map_or(0, severity),
        severity_text: line.level.map(Level::name).unwrap_or_default().to_uppercase(),
        body: AnyValue { string_value: line.text.clone() },
        attributes: vec![
            attribute("log.iostream", line.output.name()),
            attribute("log.record.uid", &record.id()),
        ],
    }
}

fn severity(level: Level) -> i32 {
    match level {
        Level::Trace => 1,
        Level::Debug => 5,
        Level::Info => 9,
        Level::Warn => 13,
        Level::Error => 17,
        Level::Fatal => 21,
    }
}

fn attribute(key: &str, value: &str) -> KeyValue {
    KeyValue { key: key.to_owned(), value: AnyValue { string_value: value.to_owned() } }
}
