//! OpenTelemetry's protocol for logs, as protobuf over HTTP. Pure.
//!
//! The messages have only the fields that we use, and a `oneof` is the one choice that we make.

use prost::Message;
use serde_json::Value;

use crate::archive::{Level, nanoseconds};
use crate::sink::answer::{Answer, Cause, Refusal, shorten};
use crate::sink::record::{Owner, Record};

/// With these words and the status 400, Loki rejects some lines and has stored the others.
const LOKI_LINE_ERRORS: [&str; 5] = [
    "has timestamp too old",
    "has timestamp too new",
    "while adding an entry with length",
    "entry too far behind",
    "entry out of order",
];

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
struct PartialSuccess {
    #[prost(uint64, tag = "1")]
    rejected_log_records: u64,
    #[prost(string, tag = "2")]
    error_message: String,
}

/// `google.rpc.Status`, the body of an error.
#[derive(Message)]
struct Status {
    #[prost(bytes = "vec", optional, tag = "2")]
    message: Option<Vec<u8>>,
}

pub(crate) fn encode(records: &[Record], node: &str) -> Vec<u8> {
    let is_same_resource = |a: &Record, b: &Record| (a.stream, a.fields) == (b.stream, b.fields);
    let streams = records.chunk_by(is_same_resource).map(|records| ResourceLogs {
        resource: resource(&records[0], node),
        scope_logs: ScopeLogs { log_records: records.iter().map(log_record).collect() },
    });
    ExportLogsServiceRequest { resource_logs: streams.collect() }.encode_to_vec()
}

/// Reads a response.
pub(crate) fn answer(status: u16, body: &[u8]) -> Answer {
    let message = Status::decode(body).ok().and_then(|status| status.message);
    let message = message.as_deref().unwrap_or(body);
    if let Some(refusal) = Refusal::of_response(status, message) {
        if status == 400
            && let Some(rejected) = rejected_by_loki(&String::from_utf8_lossy(message))
        {
            return Answer::Stored { rejected, reason: refusal.reason };
        }
        return Answer::Refused(refusal);
    }

    let partial = partial_success(body);
    // A login page, or the user interface on a wrong port. Any other success has stored the lines.
    if partial.is_none() && body.trim_ascii_start().starts_with(b"<") {
        return Answer::Refused(Cause::Unreachable.because("the answer is a web page, not OTLP's"));
    }

    let PartialSuccess { rejected_log_records, error_message } = partial.unwrap_or_default();
    let rejected = usize::try_from(rejected_log_records).unwrap_or(usize::MAX);
    Answer::Stored { rejected, reason: shorten(&error_message) }
}

/// Reads the `partial_success` of a response. Some receivers answer in JSON, which writes a 64-bit
/// number as a string or as a number.
fn partial_success(body: &[u8]) -> Option<PartialSuccess> {
    let Ok(json) = serde_json::from_slice::<Value>(body) else {
        return ExportLogsServiceResponse::decode(body).ok()?.partial_success;
    };
    let partial = &json["partialSuccess"];
    let count = &partial["rejectedLogRecords"];
    Some(PartialSuccess {
        rejected_log_records: count.as_u64().or_else(|| count.as_str()?.parse().ok())?,
        error_message: partial["errorMessage"].as_str().unwrap_or_default().to_owned(),
    })
}

/// The number of lines that Loki has rejected, if its error is only about single lines. It counts them
/// as "3 errors like: …; 2 errors like: …", or as "total ignored: 5 out of 9".
fn rejected_by_loki(text: &str) -> Option<usize> {
    let blames_lines = |text: &str| LOKI_LINE_ERRORS.iter().any(|words| text.contains(words));
    if !blames_lines(text) || !text.split(" errors like: ").skip(1).all(blames_lines) {
        return None;
    }

    let is_no_digit = |letter: char| !letter.is_ascii_digit();
    let groups = text.rsplit(" errors like: ").skip(1).map(|rest| rest.rsplit(is_no_digit).next());
    let totals = text.split("total ignored: ").skip(1).map(|rest| rest.split(is_no_digit).next());
    let counts = groups.chain(totals).filter_map(|digits| digits?.parse().ok());
    Some(counts.fold(0, usize::saturating_add).max(1))
}

/// Describes a line's container, with the names of OpenTelemetry's semantic conventions.
fn resource(record: &Record, node: &str) -> Resource {
    let source = &record.source;
    let label = ["app.kubernetes.io/name", "app"].iter().find_map(|key| source.labels.get(key));
    let workload = record.owners().last();
    let workload = workload.map(|(Owner::Workload { name, .. } | Owner::Other { name, .. })| name);
    let mut attributes = vec![
        attribute("service.name", label.or(workload).unwrap_or(&source.pod)),
        attribute("k8s.namespace.name", &source.namespace),
        attribute("k8s.pod.name", &source.pod),
        attribute("k8s.pod.uid", &source.uid),
        attribute("k8s.container.name", &source.container),
        attribute("k8s.node.name", node),
    ];

    attributes.extend(record.image().map(|image| attribute("container.image.name", image)));
    for owner in record.owners() {
        match owner {
            Owner::Workload { field, name } => {
                attributes.push(attribute(&format!("k8s.{field}.name"), name));
            }
            Owner::Other { kind, name } => {
                attributes.push(attribute("k8s.owner.kind", kind));
                attributes.push(attribute("k8s.owner.name", name));
            }
        }
    }
    for (key, value) in record.labels() {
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
