//! What the server writes to flow schemas and priority levels: the upkeep of the default objects,
//! and the `Dangling` condition. Pure.

use jiff::Timestamp;
use serde_json::json;

use api::kinds::flow_control::bootstrap::{self, EXEMPT, Specs, is_mandatory};
use api::kinds::{FLOW_SCHEMA, PRIORITY_LEVEL_CONFIGURATION};
use api::{Key, Kind, Object, time};

/// The annotation that says whether the server owns an object's `spec`.
pub(super) const AUTOUPDATE: &str = "apf.kubernetes.io/autoupdate-spec";

#[derive(Debug, PartialEq)]
pub(super) enum Write {
    Create(Object),
    Update(Object),
    Delete(Object),
    ApplyStatus(Object),
}

/// The default levels and the default schemas.
pub(super) fn defaults() -> [Vec<Object>; 2] {
    let objects = |kind: &Kind, specs: Specs| {
        Vec::from_iter(specs.into_iter().map(|(name, spec)| {
            let mut object = Object::new(kind, &Key::cluster(name));
            object.set_annotation(AUTOUPDATE, "true");
            object.set("/spec", spec);
            object
        }))
    };
    [
        objects(&PRIORITY_LEVEL_CONFIGURATION, bootstrap::priority_levels()),
        objects(&FLOW_SCHEMA, bootstrap::flow_schemas()),
    ]
}

pub(super) fn find<'a>(objects: &'a [Object], name: &str) -> Option<&'a Object> {
    objects.iter().find(|object| object.name() == name)
}

/// The writes that restore the defaults of a kind, and remove those of other versions.
pub(super) fn upkeep(stored: &[Object], defaults: &[Object]) -> Vec<Write> {
    let restored = defaults.iter().filter_map(|default| match find(stored, default.name()) {
        Some(stored) => revised(stored, default).map(Write::Update),
        None => Some(Write::Create(default.clone())),
    });
    let obsolete = stored.iter().filter(|object| {
        autoupdate(object) == Some(true) && find(defaults, object.name()).is_none()
    });
    restored.chain(obsolete.cloned().map(Write::Delete)).collect()
}

/// A stored default object with its annotation and `spec` restored; `None` if nothing changes.
fn revised(stored: &Object, default: &Object) -> Option<Object> {
    // Without the annotation, a spec that was ever changed is the administrator's.
    let is_owned = is_mandatory(stored.name())
        || autoupdate(stored).unwrap_or_else(|| stored.generation() == 1);

    let mut revised = stored.clone();
    if autoupdate(stored) != Some(is_owned) {
        revised.set_annotation(AUTOUPDATE, &is_owned.to_string());
    }
    // The shares of the exempt level are always the administrator's.
    if is_owned && stored.as_value()["spec"].get(EXEMPT).is_none() {
        revised.copy(default, "/spec");
    }
    (revised != *stored).then_some(revised)
}

/// The value of [`AUTOUPDATE`], read as by Go's `strconv.ParseBool`.
fn autoupdate(object: &Object) -> Option<bool> {
    match object.annotation(AUTOUPDATE)? {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// The write that corrects a schema's `Dangling` condition, if it is wrong.
pub(super) fn dangling(schema: &Object, levels: &[Object], now: Timestamp) -> Option<Write> {
    let level = schema.text("/spec/priorityLevelConfiguration/name")?;
    let (status, reason, ending) = match find(levels, level) {
        Some(_) => ("False", "Found", "and it exists"),
        None => ("True", "NotFound", "but there is no such object"),
    };
    let message = format!(
        "This FlowSchema references the PriorityLevelConfiguration object named {level:?} {ending}"
    );
    let new = json!({
        "type": "Dangling", "status": status, "reason": reason, "message": message,
        "lastTransitionTime": time::seconds(now),
    });

    let old = schema.condition("Dangling");
    if old.is_some_and(|old| {
        ["status", "reason", "message"].iter().all(|field| old[field] == new[field])
    }) {
        return None;
    }

    let mut applied = Object::new(&FLOW_SCHEMA, &schema.key());
    applied.set("/status/conditions", [new]);
    Some(Write::ApplyStatus(applied))
}
