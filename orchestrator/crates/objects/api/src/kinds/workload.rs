//! Defaults, validation and table cells shared by Deployments, ReplicaSets and other workloads.

use serde_json::{Map, Value};

use super::pod;
use crate::LabelSelector;
use crate::defaults::{Fields, inner};
use crate::object::Object;
use crate::table::or_none;
use crate::validate::error::{Causes, Path, integer, text};
use crate::validate::{meta, names};

/// Sets the defaults of the pod template.
pub(super) fn default_template(spec: &mut Fields) {
    if let Some(spec) = inner(spec, "template").and_then(|template| inner(template, "spec")) {
        pod::apply_spec(spec);
    }
}

/// The spec, or an empty one.
pub(super) fn spec(object: &Object) -> Value {
    object.get("/spec").cloned().unwrap_or_else(|| Value::Object(Map::new()))
}

/// Validates that these fields are not negative.
pub(super) fn validate_non_negative(
    spec: &Value,
    path: &Path,
    fields: &[&str],
    causes: &mut Causes,
) {
    for field in fields {
        causes.not_negative(&path.child(field), spec.get(*field));
    }
}

/// Validates the selector and the template, which the selector must match.
pub(super) fn validate_selector_and_template(
    spec: &Value,
    path: &Path,
    kind: &str,
    causes: &mut Causes,
) {
    let field = path.child("selector");
    let selector = spec.get("selector");
    match selector {
        None => causes.required(&field, ""),
        Some(selector) => {
            let count = causes.count();
            meta::selector(selector, &field, causes);
            if causes.count() > count {
                return causes.invalid(&field, selector.clone(), "invalid label selector");
            }

            let none = |part: &str| match selector.get(part) {
                Some(Value::Object(map)) => map.is_empty(),
                Some(Value::Array(list)) => list.is_empty(),
                _ => true,
            };
            if none("matchLabels") && none("matchExpressions") {
                let why = format!("empty selector is invalid for {kind}");
                causes.invalid(&field, selector.clone(), &why);
            }
        }
    }

    let path = path.child("template");
    let Some(template) = spec.get("template") else {
        causes.required(&path, "");
        return;
    };
    validate_selector_matches(selector, template, &path, causes);
    pod::check_template(template, &path, causes);
}

/// The template must have `restartPolicy: Always` and no deadline. `owner` is the workload's kind.
pub(super) fn validate_restart_always(spec: &Value, path: &Path, owner: &str, causes: &mut Causes) {
    let path = path.child("template").child("spec");
    let Some(spec) = spec.pointer("/template/spec") else { return };
    if text(spec, "restartPolicy") != "Always" {
        causes.supported(&path.child("restartPolicy"), spec.get("restartPolicy"), &["Always"]);
    }
    if spec.get("activeDeadlineSeconds").is_some() {
        let why = format!("activeDeadlineSeconds in {owner} is not Supported");
        causes.forbidden(&path.child("activeDeadlineSeconds"), &why);
    }
}

/// The selector must match the template's labels. An absent selector matches nothing.
pub(super) fn validate_selector_matches(
    selector: Option<&Value>,
    template: &Value,
    path: &Path,
    causes: &mut Causes,
) {
    let labels = template.pointer("/metadata/labels");
    let matched = selector.is_some_and(|selector| {
        LabelSelector::from_json(selector).is_none_or(|selector| selector.matches_labels(labels))
    });
    if !matched {
        let given = labels.cloned().unwrap_or(Value::Null);
        let why = "`selector` does not match template `labels`";
        causes.invalid(&path.child("metadata").child("labels"), given, why);
    }
}

/// Validates a number of pods or a percentage, which if `bounded` may not exceed 100%.
pub(super) fn validate_int_or_percent(
    value: Option<&Value>,
    path: &Path,
    bounded: bool,
    causes: &mut Causes,
) {
    match value {
        Some(Value::String(text)) if percent(text).is_none() => {
            let why = "a valid percent string must be a numeric string followed by an ending \
                       '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')";
            causes.invalid(path, text.as_str(), why);
        }
        Some(Value::String(text)) if bounded && percent(text).is_some_and(|share| share > 100) => {
            causes.invalid(path, text.as_str(), "must not be greater than 100%");
        }
        value => causes.not_negative(path, value),
    }
}

/// Whether a number or percentage is zero or absent.
pub(super) fn is_zero_or_unset(value: Option<&Value>) -> bool {
    match value {
        Some(Value::String(text)) => percent(text) == Some(0),
        Some(number) => number.as_i64() == Some(0),
        None => true,
    }
}

/// The number in `25%`.
fn percent(text: &str) -> Option<u32> {
    let digits = text.strip_suffix('%')?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok()).flatten()
}

/// The warning about a workload's name that is not a DNS label.
pub(super) fn name_warning(object: &Object) -> Option<String> {
    label_warning(object, "Pod names and hostnames")
}

/// The warning about a name that is used in `used_in` and is not a DNS label.
pub(super) fn label_warning(object: &Object, used_in: &str) -> Option<String> {
    let why = names::dns_label(object.name());
    (!why.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in {used_in}, which can result in \
             surprising behavior; a DNS label is recommended: [{}]",
            why.join(" ")
        )
    })
}

// ---- cells ----

/// A number, zero when absent.
pub(super) fn int(object: &Object, pointer: &str) -> i64 {
    object.int(pointer).unwrap_or(0)
}

/// One field of all containers of the template.
pub(super) fn containers(object: &Object, field: &str) -> Value {
    let all = object.items("/spec/template/spec/containers").iter();
    let parts: Vec<String> =
        all.filter_map(|container| Some(container.get(field)?.as_str()?.to_owned())).collect();
    parts.join(",").into()
}

/// The selector as text.
pub(super) fn selector(object: &Object) -> Value {
    let selector = object.get("/spec/selector").and_then(LabelSelector::from_json);
    or_none(selector.map(|selector| selector.to_text()).as_deref())
}

/// No count in a status may be negative, and no subset of the replicas may exceed the total.
/// `ready` is the name of `readyReplicas` in the kind's error message.
pub(super) fn check_status(before: &Object, after: &Object, ready: &str, causes: &mut Causes) {
    let status = &after["status"];
    let path = Path::root("status");
    for (field, count) in after["status"].as_object().into_iter().flatten() {
        causes.not_negative(&path.child(field), Some(count));
    }

    let mut at_most = |part: &str, whole: &str, shown: &str| {
        if integer(status, part) > integer(status, whole) {
            causes.invalid(
                &path.child(part),
                integer(status, part),
                &format!("cannot be greater than {shown}"),
            );
        }
    };
    for part in [
        "fullyLabeledReplicas",
        "currentReplicas",
        "updatedReplicas",
        "readyReplicas",
        "availableReplicas",
    ] {
        if status.get(part).is_some() {
            at_most(part, "replicas", "status.replicas");
        }
    }
    at_most("availableReplicas", "readyReplicas", ready);

    if after.int("/status/collisionCount") < before.int("/status/collisionCount") {
        causes.invalid(
            &path.child("collisionCount"),
            integer(status, "collisionCount"),
            "cannot be decremented",
        );
    }
}
