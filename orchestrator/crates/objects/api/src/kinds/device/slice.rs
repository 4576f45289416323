//! Validation of ResourceSlices.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::common::{self, LIST_MAX, set};
use crate::kinds::pod;
use crate::kinds::storage::driver_name;
use crate::quantity::{Format, Quantity};
use crate::validate::error::{Causes, Path, entries, items, list, text};
use crate::validate::names;

const PER_DEVICE: &str = "`perDeviceNodeSelection` is set to true in the ResourceSlice spec";

static SEMVER: LazyLock<Regex> = LazyLock::new(|| {
    let number = "(0|[1-9][0-9]*)";
    let word = "[0-9a-zA-Z-]";
    let stage = format!("({number}|[0-9]*[a-zA-Z-]{word}*)");
    let suffixes = format!(r"(-{stage}(\.{stage})*)?(\+{word}+(\.{word}+)*)?");
    Regex::new(&format!(r"^{number}(\.{number}){{2}}{suffixes}$")).expect("a valid pattern")
});

pub(super) fn check(spec: &Value, path: &Path, causes: &mut Causes) {
    driver_name(spec, "driver", path, causes);
    let (pool, within) = (&spec["pool"], &path.child("pool"));
    common::pool_name(pool, "name", within, causes);
    causes.positive(pool, "resourceSliceCount", within);
    causes.at_least(pool, "generation", within, 0, "must be greater than or equal to zero");
    let one = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is \
               required";
    match &nodes(spec, "must be either unset or set to a non-empty string", path, causes)[..] {
        [] => causes.required(path, one),
        [_] => {}
        all => causes.invalid(path, braced(all), &format!("{one}, but multiple fields are set")),
    }
    if let Some(selector) =
        spec.get("nodeSelector").filter(|selector| list(&selector["nodeSelectorTerms"]).len() != 1)
    {
        let why = "must have exactly one node selector term";
        causes.invalid_field(selector, "nodeSelectorTerms", &path.child("nodeSelector"), why);
    }
    if spec.get("sharedCounters").is_some() && spec.get("devices").is_some() {
        causes.invalid(path, "", "only one of `sharedCounters` or `devices` is allowed");
    }
    let is_plain =
        |device: &Value| device["taints"].is_null() && device["consumesCounters"].is_null();
    let max = if list(&spec["devices"]).iter().all(is_plain) { 128 } else { 64 };
    for (path, one) in set(spec, "devices", max, &["name"], path, causes) {
        device(one, &path, causes);
        device_nodes(one, spec["perDeviceNodeSelection"] == true, &path, causes);
    }
    for (path, one) in set(spec, "sharedCounters", 8, &["name"], path, causes) {
        counters(one, "name", &path, causes);
    }
}

/// Checks the ways of naming nodes, and returns those that are used.
fn nodes(owner: &Value, if_empty: &str, path: &Path, causes: &mut Causes) -> Vec<&'static str> {
    causes.optional_name(owner, "nodeName", path, names::dns_subdomain);
    if let Some(selector) = owner.get("nodeSelector") {
        pod::node_selector(selector, &path.child("nodeSelector"), causes);
    }
    let mut used = Vec::new();
    for field in ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"] {
        match &owner[field] {
            Value::Null => {}
            Value::Bool(false) => {
                causes.invalid_field(owner, field, path, "must be either unset or set to true")
            }
            value if value == "" => causes.invalid_field(owner, field, path, if_empty),
            _ => used.push(field),
        }
    }
    used
}

fn braced(fields: &[&str]) -> String {
    format!("{{`{}`}}", fields.join("`, `"))
}

fn device_nodes(device: &Value, has_own: bool, path: &Path, causes: &mut Causes) {
    let one = format!(
        "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {PER_DEVICE}"
    );
    match (&nodes(device, "must not be empty", path, causes)[..], has_own) {
        ([], false) | ([_], true) => {}
        ([], true) => causes.required(path, &one),
        (all, true) => causes.invalid(path, braced(all), &one),
        (_, false) => {
            let why = format!(
                "`nodeName`, `nodeSelector` and `allNodes` can only be set if {PER_DEVICE}"
            );
            causes.invalid(path, Value::Null, &why);
        }
    }
}

fn counters(owner: &Value, name: &str, path: &Path, causes: &mut Causes) {
    causes.name(owner, name, path, names::dns_label);
    let path = path.child("counters");
    match entries(owner, "counters").count() {
        0 => causes.required(&path, ""),
        1..=LIST_MAX => entries(owner, "counters")
            .for_each(|(key, _)| causes.invalid_all(&path, key, names::dns_label(key))),
        count => causes.too_many(&path, count, LIST_MAX),
    }
}

fn device(device: &Value, path: &Path, causes: &mut Causes) {
    causes.format(device, "name", path, names::dns_label);
    let count = entries(device, "attributes").chain(entries(device, "capacity")).count();
    if count > LIST_MAX {
        let why =
            format!("the total number of attributes and capacities must not exceed {LIST_MAX}");
        causes.invalid(path, count, &why);
    }
    for (name, one) in entries(device, "attributes") {
        common::attribute_name(name, "attributes", path, causes);
        attribute(one, &path.child("attributes").key(name), causes);
    }
    for (name, capacity) in entries(device, "capacity") {
        common::attribute_name(name, "capacity", path, causes);
        let Some(policy) = capacity.get("requestPolicy") else { continue };
        let path = path.child("capacity").key(name).child("requestPolicy");
        if device["allowMultipleAllocations"] == true {
            request_policy(policy, text(capacity, "value"), &path, causes);
        } else {
            causes.forbidden(&path, "allowMultipleAllocations must be true");
        }
    }
    causes.max_items(device, "taints", path, 16);
    items(device, "taints", path).for_each(|(path, one)| common::taint(one, &path, causes));
    for (path, one) in set(device, "consumesCounters", 2, &["counterSet"], path, causes) {
        counters(one, "counterSet", &path, causes);
    }
    common::binding_conditions(device, path, causes);
}

fn attribute(attribute: &Value, path: &Path, causes: &mut Causes) {
    causes.max_bytes(attribute, "string", path, 64);
    causes.max_bytes(attribute, "version", path, 64);
    if attribute["version"].as_str().is_some_and(|version| !SEMVER.is_match(version)) {
        let why = "must be a string compatible with semver.org spec 2.0.0";
        causes.invalid_field(attribute, "version", path, why);
    }
    match attribute.as_object().map_or(0, serde_json::Map::len) {
        1 => {}
        0 => causes.invalid(path, "", "must specify one of: `int`, `bool`, `string`, `version`"),
        _ => causes.invalid(path, attribute.clone(), "exactly one value must be specified"),
    }
}

fn amount(text: &str) -> Quantity {
    Quantity::parse(text).unwrap_or_default()
}

fn request_policy(policy: &Value, capacity: &str, path: &Path, causes: &mut Causes) {
    let field = match (policy.get("validValues"), policy.get("validRange")) {
        (None, None) => return,
        (Some(_), None) => "validValues",
        (None, Some(_)) => "validRange",
        (Some(_), Some(_)) => {
            let why = "exactly one policy can be specified, cannot specify \"validValues\" and \
                       \"validRange\" at the same time";
            return causes.forbidden(path, why);
        }
    };
    let Some(default) = policy["default"].as_str() else {
        return causes
            .required(&path.child("default"), &format!("required when {field} is defined"));
    };
    if field == "validRange" {
        return range(&policy[field], default, capacity, &path.child(field), causes);
    }
    let mut seen = Vec::new();
    for (path, value) in set(policy, field, 10, &[], path, causes) {
        let value = value.as_str().unwrap_or("");
        if seen.last() > Some(&amount(value)) {
            causes.invalid(&path, value, "values must be sorted in ascending order");
        }
        if amount(value) > amount(capacity) {
            causes.invalid(
                &path,
                value,
                &format!("option is larger than capacity value: {capacity}"),
            );
        }
        seen.push(amount(value));
    }
    if !seen.contains(&amount(default)) {
        let why = "default value is not valid according to the requestPolicy";
        causes.invalid(&path.child(field), default, why);
    }
}

fn range(range: &Value, default: &str, capacity: &str, path: &Path, causes: &mut Causes) {
    let [min, max, step] = ["min", "max", "step"].map(|field| text(range, field));
    if min.is_empty() {
        return causes.required(&path.child("min"), "required when validRange is defined");
    }
    let mut refuse =
        |field: &str, value: &str, why: &str| causes.invalid(&path.child(field), value, why);
    if amount(default) < amount(min) {
        refuse("default", default, &format!("default is less than min: {min}"));
    }
    for (field, value, bound, why) in [
        ("min", min, capacity, "min is larger than capacity value"),
        ("max", min, max, "min is larger than max"),
        ("max", max, capacity, "max is larger than capacity value"),
        ("default", default, max, "default is more than max"),
    ] {
        if !value.is_empty() && !bound.is_empty() && amount(value) > amount(bound) {
            refuse(field, value, &format!("{why}: {bound}"));
        }
    }
    let all = [("default", default), ("min", min), ("max", max), ("step", step)];

    if step.is_empty() {
        return;
    }
    if amount(step) <= Quantity::ZERO {
        return refuse("step", step, "must be greater than zero");
    }
    let second = amount(min).plus(amount(step));
    if second > amount(capacity) {
        let second =
            second.to_text(if min.ends_with('i') { Format::Binary } else { Format::Decimal });
        refuse(
            "step",
            step,
            &format!("one step {second} is larger than capacity value: {capacity}"),
        );
    }
    if let Some((field, value)) = all.iter().find(|(_, value)| amount(value).is_negative()) {
        return refuse(field, value, "must be greater than or equal to 0");
    }
    let whole = all.iter().all(|(_, one)| Quantity::from_units(amount(one).units()) == amount(one));
    let count = |quantity| if whole { amount(quantity).units() } else { amount(quantity).milli() };
    for value in [default, max].into_iter().filter(|value| !value.is_empty()) {
        if (count(value) - count(min)).checked_rem(count(step)) != Some(0) {
            refuse(
                "step",
                value,
                &format!("value is not a multiple of a given step ({step}) from ({min})"),
            );
        }
    }
}
