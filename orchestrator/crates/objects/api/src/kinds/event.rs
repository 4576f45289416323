//! Events: reports of something that happened, gone after an hour.
//!
//! They are served as `v1`, the storage version, and as `events.k8s.io/v1`. The two differ only in
//! field names.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::EVENT;
use crate::object::Object;
use crate::table::{Layout, column, name, wide};
use crate::time;
use crate::validate::error::{Causes, Path, integer, text};
use crate::validate::{Limits, names};
use object_model::kind::strategy::{
    DeleteStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};
use object_model::kind::{Kind, Resource};

/// Fields by their names in `v1` and in `events.k8s.io/v1`.
const NAMES: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
    ("reportingComponent", "reportingController"),
];

/// Core `v1` Events, the storage version.
pub(super) struct Events;

impl KindStrategy for Events {
    fn resource(&self) -> Resource {
        Resource::new("", "Event", "events").short("ev")
    }
}

impl Scheme for Events {
    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[
            ("involvedObject.kind", "/involvedObject/kind"),
            ("involvedObject.namespace", "/involvedObject/namespace"),
            ("involvedObject.name", "/involvedObject/name"),
            ("involvedObject.uid", "/involvedObject/uid"),
            ("involvedObject.apiVersion", "/involvedObject/apiVersion"),
            ("involvedObject.resourceVersion", "/involvedObject/resourceVersion"),
            ("involvedObject.fieldPath", "/involvedObject/fieldPath"),
            ("reason", "/reason"),
            ("reportingComponent", "/reportingComponent"),
            ("source", "/source/component"),
            ("type", "/type"),
        ]
    }
}

impl UpdateStrategy for Events {
    fn allow_create_on_update(&self) -> bool {
        true
    }
}

impl DeleteStrategy for Events {
    fn has_ttl(&self) -> bool {
        true
    }
}

impl Validation for Events {
    fn validate(&self, event: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(event, causes);
    }

    fn validate_name(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }

    fn validate_version(&self, _: Option<&Object>, event: &Object, causes: &mut Causes) {
        check_reporter(event.shallow(), "reportingComponent", causes);
    }
}

impl TableConvertor for Events {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Events: CreateStrategy, Allocation);

/// `events.k8s.io/v1` Events.
pub(super) struct EventsV1;

impl KindStrategy for EventsV1 {
    fn resource(&self) -> Resource {
        Resource::new("events.k8s.io", "Event", "events").short("ev")
    }
}

impl Scheme for EventsV1 {
    fn storage_kind(&self) -> Option<&Kind> {
        Some(&EVENT)
    }

    fn convert_from_storage(&self, mut event: Object) -> Object {
        // Only `v1` writes these when they are empty.
        for field in ["/reportingComponent", "/reportingInstance"] {
            if event.text(field) == Some("") {
                event.remove(field);
            }
        }
        rename(event, "events.k8s.io/v1", NAMES.into_iter())
    }

    fn convert_to_storage(&self, event: Object) -> Object {
        rename(event, "v1", NAMES.into_iter().map(|(stored, own)| (own, stored)))
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[
            ("regarding.kind", "/regarding/kind"),
            ("regarding.namespace", "/regarding/namespace"),
            ("regarding.name", "/regarding/name"),
            ("regarding.uid", "/regarding/uid"),
            ("regarding.apiVersion", "/regarding/apiVersion"),
            ("regarding.resourceVersion", "/regarding/resourceVersion"),
            ("regarding.fieldPath", "/regarding/fieldPath"),
            ("reason", "/reason"),
            ("reportingController", "/reportingController"),
            ("type", "/type"),
        ]
    }
}

impl Validation for EventsV1 {
    fn validate_version(&self, before: Option<&Object>, after: &Object, causes: &mut Causes) {
        check_reporter(after.shallow(), "reportingController", causes);
        match before {
            Some(before) => check_change(before, after, causes),
            None => check_new(after.shallow(), causes),
        }
        if let Some(series) = after
            .get("/series")
            .filter(|new| before.and_then(|old| old.get("/series")) != Some(new))
        {
            if integer(series, "count") < 2 {
                causes.invalid(&Path::root("series.count"), "", "should be at least 2");
            }
            causes.require_fields(series, &["lastObservedTime"], &Path::root("series"));
        }
    }
}

impl TableConvertor for EventsV1 {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(EventsV1: CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation);

fn rename(
    mut event: Object,
    api_version: &str,
    names: impl Iterator<Item = (&'static str, &'static str)>,
) -> Object {
    let fields = event.content_mut();
    for (from, to) in names {
        if let Some(value) = fields.remove(from) {
            fields.insert(to.to_owned(), value);
        }
    }
    fields.insert("apiVersion".into(), api_version.into());
    event
}

/// An event must be in the namespace of its involved object.
fn check(object: &Object, causes: &mut Causes) {
    let involved = object.text("/involvedObject/namespace").unwrap_or("");
    let own = object.namespace().unwrap_or("");
    let is_timed = object.get("/eventTime").is_some();
    let fits = match involved {
        "" => own == "default" || (is_timed && own == "kube-system"),
        _ => is_timed || involved == own,
    };
    if !fits {
        let path = Path::root("involvedObject").child("namespace");
        causes.invalid(&path, involved, "does not match event.namespace");
    }
}

/// An event with an `eventTime` needs a reporter and an action. `controller` is this version's name
/// for the reporter field.
fn check_reporter(event: &Value, controller: &str, causes: &mut Causes) {
    if event["eventTime"].is_null() {
        return;
    }
    let name = text(event, "reportingComponent");
    let path = Path::root(controller);
    if name.is_empty() {
        causes.required(&path, "");
    }
    causes.invalid_all(&path, name, names::qualified_name(name));
    causes.require_fields(event, &["reportingInstance", "action", "reason"], &Path::root(""));
    for (field, max) in
        [("reportingInstance", 128), ("action", 128), ("reason", 128), ("message", 1024)]
    {
        if text(event, field).len() > max {
            causes.invalid(&Path::root(field), "", &format!("can have at most {max} characters"));
        }
    }
}

/// In `events.k8s.io` a new event has none of the deprecated fields.
fn check_new(event: &Value, causes: &mut Causes) {
    causes.optional_name(&event["metadata"], "name", &Path::root("metadata"), names::dns_subdomain);
    causes.require_fields(event, &["eventTime"], &Path::root(""));
    let kind = text(event, "type");
    if kind != "Normal" && kind != "Warning" {
        causes.invalid(&Path::root("type"), "", &format!("has invalid value: {kind}"));
    }
    for field in ["firstTimestamp", "lastTimestamp", "count", "source"] {
        if event.get(field).is_some_and(|value| *value != json!({})) {
            causes.invalid(&Path::root(field), "", "needs to be unset");
        }
    }
}

/// In `events.k8s.io` only the series of an event changes.
fn check_change(before: &Object, after: &Object, causes: &mut Causes) {
    let fields: BTreeSet<&str> = before.differences(after).collect();
    for field in fields.into_iter().filter(|field| *field != "metadata" && *field != "series") {
        causes.unchanged_at(
            before,
            after,
            &format!("/{field}"),
            &field.replace("Component", "Controller"),
        );
    }
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Last Seen"),
        column("Type"),
        column("Reason"),
        column("Object"),
        wide("Subobject"),
        wide("Source"),
        column("Message"),
        wide("First Seen"),
        wide("Count"),
        wide("Name"),
    ],
    cells,
};

/// The table cells for either version of an event.
fn cells(event: &Object, now: Timestamp) -> Vec<Value> {
    let text = |older: &str, newer: &str| {
        let given = |pointer| event.text(pointer).filter(|text| !text.is_empty());
        given(older).or_else(|| given(newer)).unwrap_or("").to_owned()
    };
    let involved =
        |field: &str| text(&format!("/involvedObject/{field}"), &format!("/regarding/{field}"));
    let since = |at: &str| time::parse(at).map(|at| time::age(at, now));
    let unknown = || "<unknown>".to_owned();
    let first = since(&text("/firstTimestamp", "/deprecatedFirstTimestamp"))
        .or_else(|| since(&text("/eventTime", "/eventTime")))
        .unwrap_or_else(unknown);
    let last = since(&text("/series/lastObservedTime", "/lastTimestamp"))
        .or_else(|| since(&text("/lastTimestamp", "/deprecatedLastTimestamp")))
        .unwrap_or_else(|| first.clone());
    let count = ["/series/count", "/count", "/deprecatedCount"]
        .into_iter()
        .find_map(|pointer| event.int(pointer).filter(|count| *count > 0));
    let source = [
        text("/source/component", "/deprecatedSource/component"),
        text("/source/host", "/deprecatedSource/host"),
    ];
    let reporter = [
        text("/reportingComponent", "/reportingController"),
        text("/reportingInstance", "/reportingInstance"),
    ];
    let mut source: Vec<String> = source
        .into_iter()
        .zip(reporter)
        .map(|(old, new)| if old.is_empty() { new } else { old })
        .collect();
    source.pop_if(|instance| instance.is_empty());
    vec![
        last.into(),
        text("/type", "/type").into(),
        text("/reason", "/reason").into(),
        format!("{}/{}", involved("kind").to_lowercase(), involved("name"))
            .trim_end_matches('/')
            .into(),
        involved("fieldPath").into(),
        source.join(", ").into(),
        text("/message", "/note").trim().into(),
        first.into(),
        json!(count.unwrap_or(1)),
        name(event),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::EVENT_V1;
    use crate::table::shown;
    use crate::validate::testing::fields;

    #[test]
    fn an_event_survives_the_trip() {
        let event = json!({
            "apiVersion": "v1", "kind": "Event", "message": "hello", "reason": "Started",
            "involvedObject": {"kind": "Pod"}, "count": 2,
        });
        let stored = Object::from_value(event).expect("an object");
        let shown = EventsV1.convert_from_storage(stored.clone());
        assert_eq!(shown.text("/note"), Some("hello"));
        assert_eq!(shown.api_version(), "events.k8s.io/v1");
        assert_eq!(EventsV1.convert_to_storage(shown), stored);
    }

    #[test]
    fn events_stand_beside_what_they_are_about() {
        let here = json!({
            "metadata": {"namespace": "a"}, "involvedObject": {"namespace": "a", "name": "p"},
        });
        assert!(fields(check, here).is_empty());
        let node = json!({"metadata": {"namespace": "default"}, "involvedObject": {"name": "n"}});
        assert!(fields(check, node).is_empty());
        let there = json!({
            "metadata": {"namespace": "a"}, "involvedObject": {"namespace": "b", "name": "p"},
        });
        assert_eq!(fields(check, there), ["involvedObject.namespace"]);
    }

    #[test]
    fn events_read_alike_in_both_forms() {
        let older = json!({
            "type": "Normal", "reason": "Started", "message": " up ",
            "involvedObject": {"kind": "Pod", "name": "p", "fieldPath": "spec.containers{a}"},
            "firstTimestamp": "2026-01-01T00:00:00Z", "lastTimestamp": "2026-01-01T00:04:30Z",
            "count": 4, "source": {"component": "kubelet", "host": "n1"},
        });
        assert_eq!(
            shown(&EVENT, older),
            json!([
                "30s",
                "Normal",
                "Started",
                "pod/p",
                "spec.containers{a}",
                "kubelet, n1",
                "up",
                "5m",
                4,
                "x"
            ])
        );
        let newer = json!({
            "type": "Normal", "reason": "Started", "note": "up",
            "regarding": {"kind": "Pod", "name": "p"},
            "eventTime": "2026-01-01T00:04:00.000000Z", "reportingController": "scheduler",
        });
        assert_eq!(
            shown(&EVENT_V1, newer),
            json!(["60s", "Normal", "Started", "pod/p", "", "scheduler", "up", "60s", 1, "x"])
        );
    }
}
