//! The bulk API of Elasticsearch and OpenSearch. Pure.

use serde_json::{Map, Value, json};

use crate::record::{Record, Verdict};

/// Of the daily indexes and their template.
pub(crate) const NAME: &str = "orchestrator-logs";

/// The errors that are about one document. All others, such as a full disk, may pass.
const OF_DOCUMENT: [&str; 4] = [
    "mapper_parsing_exception",
    "document_parsing_exception",
    "strict_dynamic_mapping_exception",
    "illegal_argument_exception",
];

/// Without it the first line decides the types: one that looks like a date would make `message` a
/// date, and every other line of that day invalid.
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

/// `create` with a fixed id stores a line once, however often it is sent.
pub(crate) fn encode(records: &[Record], node: &str, into_daily_indexes: bool) -> Vec<u8> {
    let mut body = Vec::new();
    for record in records {
        let mut action = json!({"create": {"_id": record.id()}});
        if into_daily_indexes {
            let day = record.line.time.strftime("%Y.%m.%d");
            action["create"]["_index"] = format!("{NAME}-{day}").into();
        }
        for line in [action, document(record, node)] {
            serde_json::to_writer(&mut body, &line).expect("a JSON value serialises");
            body.push(b'\n');
        }
    }
    body
}

/// The fields of the Elastic Common Schema, and Filebeat's `kubernetes`, by which people search.
fn document(record: &Record, node: &str) -> Value {
    let Record { source, line, .. } = record;
    // With their dots, `app` and `app.kubernetes.io/name` would be a string and an object of one name.
    let labels = source.labels.iter().filter(|_| record.with_labels);
    let labels = Map::from_iter(labels.map(|(key, value)| (key.replace('.', "_"), value.into())));
    let mut document = json!({
        "@timestamp": line.time.to_string(),
        "message": line.text,
        "stream": line.output.name(),
        "log": {"offset": line.position},
        "host": {"name": node},
        "container": {"name": source.container, "image": {"name": source.image}},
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
    if let Some(level) = line.level {
        document["log"]["level"] = level.name().into();
    }
    for (kind, name) in source.owners.iter().filter_map(|owner| owner.split_once('/')) {
        let kind = kind.to_lowercase();
        if document["kubernetes"][&kind].is_null() {
            document["kubernetes"][kind] = json!({"name": name});
        }
    }
    document
}

/// A verdict for each of `count` documents, from the body of a successful response.
pub(crate) fn verdicts(body: &[u8], count: usize) -> Result<Vec<Verdict>, String> {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    let items = answer["items"].as_array().filter(|items| items.len() == count);
    let items = items.ok_or("the answer is not that of a bulk API")?;
    let verdict = |item: &Value| {
        let (status, error) = (&item["create"]["status"], &item["create"]["error"]);
        let kind = error["type"].as_str().unwrap_or_default();
        let reason =
            || format!("{status} {kind}: {}", error["reason"].as_str().unwrap_or_default());
        match status.as_u64() {
            Some(200..300 | 409) => Verdict::Accepted,
            Some(400) if OF_DOCUMENT.contains(&kind) => Verdict::Rejected(reason()),
            _ => Verdict::Later(reason()),
        }
    };
    Ok(items.iter().map(verdict).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fault_of_the_document_gives_a_line_up() {
        let item = |status, kind| json!({"create": {"status": status, "error": {"type": kind}}});
        let items = [
            item(201, ""),
            item(409, "version_conflict_engine_exception"),
            item(400, "mapper_parsing_exception"),
            item(400, "index_closed_exception"),
            item(429, "cluster_block_exception"),
        ];
        let body = json!({"errors": true, "items": items}).to_string();
        use Verdict::{Accepted, Later, Rejected};
        let all = verdicts(body.as_bytes(), 5).unwrap();
        assert!(matches!(all[..], [Accepted, Accepted, Rejected(_), Later(_), Later(_)]));
        assert!(verdicts(body.as_bytes(), 6).is_err());
        assert!(verdicts(b"<html>Welcome</html>", 1).is_err());
    }
}
