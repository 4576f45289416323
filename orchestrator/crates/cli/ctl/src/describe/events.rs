//! The events at the end of a description.

use serde_json::Value;
use user_client::with_query;

use super::beside;
use super::page::{Page, or};
use crate::get::reader::{Reader, field_value};
use crate::print::text;

/// The events about an object. A user who may not read events still gets the rest.
pub(super) async fn of(object: &Value, reader: &Reader) -> Vec<Value> {
    let kind = text(&object["kind"]);
    let metadata = &object["metadata"];
    let name = text(&metadata["name"]);
    let namespace = text(&metadata["namespace"]);
    let mirrored = metadata["annotations"]["kubernetes.io/config.mirror"].as_str();
    // Kubelets use the name of their node as its UID, and report on a static pod, not its mirror.
    let uids = match (kind, mirrored) {
        ("Node", _) => vec![text(&metadata["uid"]), name],
        ("Pod", Some(uid)) => vec![uid],
        _ => vec![text(&metadata["uid"])],
    };
    let mut events = Vec::new();
    for uid in uids {
        let fields = [("name", name), ("namespace", namespace), ("kind", kind), ("uid", uid)];
        let known = fields.iter().filter(|(field, value)| *field != "uid" || !value.is_empty());
        let terms =
            known.map(|(field, value)| format!("involvedObject.{field}={}", field_value(value)));
        let selector = Vec::from_iter(terms).join(",");
        let path =
            with_query(&beside(object, "/api/v1", "events"), &[("fieldSelector", &selector)]);
        events.extend(reader.list(&path).await.unwrap_or_default());
    }
    events
}

pub(super) fn describe(page: &mut Page, mut events: Vec<Value>) {
    if events.is_empty() {
        return page.line("Events:\t<none>");
    }
    events.sort_by(|left, right| text(&left["lastTimestamp"]).cmp(text(&right["lastTimestamp"])));
    page.realign();
    page.line("Events:\n  Type\tReason\tAge\tFrom\tMessage\n  ----\t------\t----\t----\t-------");
    for event in &events {
        page.line(&row(page, event));
    }
}

fn row(page: &Page, event: &Value) -> String {
    let first = page.fill(event, "{eventTime:age?}");
    let first = first.unwrap_or_else(|| page.text(event, "{firstTimestamp:age|<unknown>}"));
    let repeated = match event["count"].as_i64() {
        _ if event["series"].is_object() => {
            "{series.lastObservedTime:age|<unknown>} (x{series.count|0}"
        }
        Some(2..) => "{lastTimestamp:age|<unknown>} (x{count}",
        _ => "",
    };
    let age = match page.text(event, repeated).as_str() {
        "" => first,
        last => format!("{last} over {first})"),
    };
    let source = or(text(&event["source"]["component"]), text(&event["reportingComponent"]));
    let part = page.text(event, "{involvedObject.fieldPath?}: ");
    let message = advice::with_missing_flags(text(&event["message"]).trim());
    format!("{}\t{age}\t{source}\t{part}{message}", page.text(event, "  {type}\t{reason}"))
}
