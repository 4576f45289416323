//! The bulk API of Elasticsearch and OpenSearch. Pure.

use serde_json::{Map, Value, json};

use crate::sink::answer::{Answer, Cause, Refusal};
use crate::sink::record::{Owner, Record};

/// The name of the index template, and the prefix of the daily indexes.
pub(crate) const NAME: &str = "orchestrator-logs";

/// Errors with the status 400 that are about an index. The last ones have the type
/// `illegal_argument_exception`, like some errors of one document.
const INDEX_ERRORS: [&str; 6] = [
    "index_closed_exception",
    "invalid_index_name_exception",
    "validation_exception",
    "Validation Failed",
    "no write index",
    "pipeline with id",
];

/// The index template. Without it the first line decides the types: one that looks like a date would
/// make `message` a date, and every other line of that day invalid.
pub(crate) fn template() -> Value {
    let keyword = json!({"type": "keyword", "ignore_above": 1024});
    json!({
        "index_patterns": [format!("{NAME}-*")],
        "template": {
            "settings": {"auto_expand_replicas": "0-1"},
            "mappings": {
                "date_detection": false,
                "dynamic_templates": [{"names": {"match_mapping_type": "string", "mapping": keyword}}],
                "properties": {"@timestamp": {"type": "date_nanos"}, "message": {"type": "text"}},
            },
        },
    })
}

/// Encodes a request. The action `create` with a fixed id stores a line once, however often sent.
pub(crate) fn encode(records: &[Record], node: &str, into_daily_indexes: bool) -> Vec<u8> {
    let mut body = Vec::new();
    for record in records {
        let mut action = json!({"create": {"_id": record.id()}});
        if into_daily_indexes {
            let day = record.day.strftime("%Y.%m.%d");
            action["create"]["_index"] = format!("{NAME}-{day}").into();
        }
        for line in [action, document(record, node)] {
            serde_json::to_writer(&mut body, &line).expect("a JSON value serialises");
            body.push(b'\n');
        }
    }
    body
}

/// A line's document, with the fields of the Elastic Common Schema and Filebeat's `kubernetes`.
fn document(record: &Record, node: &str) -> Value {
    let Record { source, line, .. } = record;
    // With their dots, `app` and `app.kubernetes.io/name` would be a string and an object of one name.
    let labels = record.labels().map(|(key, value)| (key.replace('.', "_"), value.into()));
    let labels = Map::from_iter(labels);
    let mut document = json!({
        "@timestamp": line.time.to_string(),
        "message": line.text,
        "stream": line.output.name(),
        "log": {"offset": line.position},
        "host": {"name": node},
        "container": {"name": source.container},
        "orchestrator": {
            "type": "kubernetes",
            "namespace": source.namespace,
            "resource": {"type": "pod", "name": source.pod},
        },
        "kubernetes": {
            "namespace": source.namespace,
            "node": {"name": node},
            "pod": {"name": source.pod, "uid": source.uid},
            "container": {"name": source.container},
            "labels": labels,
        },
    });

    if let Some(image) = record.image() {
        document["container"]["image"] = json!({"name": image});
    }
    if let Some(level) = record.level() {
        document["log"]["level"] = level.name().into();
    }
    for owner in record.owners() {
        let (field, value) = match owner {
            Owner::Workload { field, name } => (field, json!({"name": name})),
            Owner::Other { kind, name } => ("owner", json!({"kind": kind, "name": name})),
        };
        document["kubernetes"][field] = value;
    }
    document
}

/// Reads the response to a request of `count` documents.
pub(crate) fn answer(status: u16, body: &[u8], count: usize) -> Answer {
    if let Some(refusal) = Refusal::of_response(status, body) {
        return Answer::Refused(refusal);
    }

    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    match answer["items"].as_array().filter(|items| items.len() == count) {
        // Servers that imitate the API may leave out the items.
        _ if answer["errors"] == false => Answer::Each(vec![None; count]),
        Some(items) => Answer::Each(items.iter().map(verdict).collect()),
        // VictoriaLogs answers with an empty body if it cannot read one of the documents.
        None => Answer::Refused(Cause::Unknown.because("the answer is not that of a bulk API")),
    }
}

/// Reads one item of a response. `None` if its document is stored.
fn verdict(item: &Value) -> Option<Refusal> {
    // Its one key is the action, which imitations may call `index`.
    let item = item.as_object().and_then(|item| item.values().next()).unwrap_or(item);
    let status = item["status"].as_u64().unwrap_or(0);
    let error = &item["error"];
    // With 409, an earlier request has stored the document.
    if matches!(status, 200..300 | 409) {
        return None;
    }

    let parts = [error, &error["type"], &error["reason"], &error["caused_by"]["reason"]];
    let text = Vec::from_iter(parts.into_iter().filter_map(Value::as_str)).join(": ");
    // A reason may quote the line, so only its beginning is the server's own.
    let own = text.trim_start_matches("illegal_argument_exception: ");
    let cause = match status {
        400 if INDEX_ERRORS.iter().any(|words| own.starts_with(words)) => Cause::Index,
        400 if own.starts_with("Document contains at least one immense term") => Cause::TooLarge,
        400 | 422 => Cause::Invalid,
        413 => Cause::TooLarge,
        429 if !own.starts_with("cluster_block_exception") => Cause::Shard,
        401 | 403 | 404 | 429 | 502.. => Cause::Index,
        _ => Cause::Unknown,
    };
    Some(cause.because(&format!("{status} {text}")))
}
