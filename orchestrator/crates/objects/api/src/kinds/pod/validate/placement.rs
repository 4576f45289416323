//! Validation of scheduling constraints: tolerations, affinities and topology spread.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::validate::error::{Causes, Path, entries, items, list, strings, text};
use crate::validate::{meta, names};

pub(in super::super) const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
pub(in super::super) const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Checks everything in a pod's spec that the scheduler goes by.
pub(in crate::kinds) fn check(spec: &Value, path: &Path, causes: &mut Causes) {
    meta::labels(spec, "nodeSelector", path, causes);
    if let Some(affinity) = spec.get("affinity") {
        let path = path.child("affinity");
        if let Some(nodes) = affinity.get("nodeAffinity") {
            node_affinity(nodes, &path.child("nodeAffinity"), causes);
        }
        for kind in ["podAffinity", "podAntiAffinity"] {
            if let Some(pods) = affinity.get(kind) {
                pod_affinity(pods, &path.child(kind), causes);
            }
        }
    }
    gates(spec, path, causes);
    spread(spec, path, causes);
    for (path, one) in items(spec, "tolerations", path) {
        toleration(one, &path, causes);
    }
}

fn toleration(toleration: &Value, path: &Path, causes: &mut Causes) {
    let key = text(toleration, "key");
    let operator = text(toleration, "operator");
    let effect = text(toleration, "effect");
    if !key.is_empty() {
        causes.invalid_all(&path.child("key"), key, names::qualified_name(key));
    }
    if key.is_empty() && operator != "Exists" {
        let why = "operator must be Exists when `key` is empty, which means \"match all values and \
                   all keys\"";
        causes.invalid(&path.child("operator"), operator, why);
    }
    if toleration.get("tolerationSeconds").is_some() && effect != "NoExecute" {
        let why = "effect must be 'NoExecute' when `tolerationSeconds` is set";
        causes.invalid(&path.child("effect"), effect, why);
    }
    match operator {
        "Equal" | "" => {
            let value = text(toleration, "value");
            causes.invalid_all(
                &path.child("operator"),
                value,
                names::joined(value, names::label_value, ";"),
            );
        }
        "Exists" if !text(toleration, "value").is_empty() => {
            let why = "value must be empty when `operator` is 'Exists'";
            causes.invalid(&path.child("operator"), text(toleration, "value"), why);
        }
        "Exists" => {}
        "Lt" | "Gt" => causes.unsupported(
            &path.child("operator"),
            &toleration["operator"],
            &["Equal", "Exists", "Lt", "Gt"],
        ),
        _ => {
            let known = ["Equal", "Exists"];
            causes.supported(&path.child("operator"), toleration.get("operator"), &known);
        }
    }
    if !effect.is_empty() {
        let known = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
        causes.supported(&path.child("effect"), toleration.get("effect"), &known);
    }
}

fn gates(spec: &Value, path: &Path, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for (path, gate) in items(spec, "schedulingGates", path) {
        let name = text(gate, "name");
        causes.invalid_all(&path, name, names::qualified_name(name));
        if !seen.insert(name) {
            causes.duplicate(&path, name);
        }
    }
}

fn weight(term: &Value, path: &Path, causes: &mut Causes) {
    let weight = term.get("weight").and_then(Value::as_i64).unwrap_or(0);
    if !(1..=100).contains(&weight) {
        causes.invalid(&path.child("weight"), weight, "must be in the range 1-100");
    }
}

fn node_affinity(affinity: &Value, path: &Path, causes: &mut Causes) {
    if let Some(required) = affinity.get(REQUIRED) {
        node_selector(required, &path.child(REQUIRED), causes);
    }
    for (path, one) in items(affinity, PREFERRED, path) {
        weight(one, &path, causes);
        if let Some(term) = one.get("preference") {
            node_term(term, &path.child("preference"), causes);
        }
    }
}

/// Validates a node selector.
pub(in crate::kinds) fn node_selector(selector: &Value, path: &Path, causes: &mut Causes) {
    let mut terms = items(selector, "nodeSelectorTerms", path).peekable();
    if terms.peek().is_none() {
        let why = "must have at least one node selector term";
        causes.required(&path.child("nodeSelectorTerms"), why);
    }
    for (path, term) in terms {
        node_term(term, &path, causes);
        for (path, one) in items(term, "matchExpressions", &path) {
            causes.format_each(one, "values", &path, names::label_value);
        }
    }
}

fn node_term(term: &Value, path: &Path, causes: &mut Causes) {
    for (path, one) in items(term, "matchExpressions", path) {
        let key = text(one, "key");
        meta::expression(one, true, &path, causes);
        causes.invalid_all(&path.child("key"), key, names::qualified_name(key));
    }
    for (path, one) in items(term, "matchFields", path) {
        let values = one.get("values").and_then(Value::as_array).map_or(0, Vec::len);
        match text(one, "operator") {
            "In" | "NotIn" if values != 1 => {
                let why = "must be only one value when `operator` is 'In' or 'NotIn' for node \
                           field selector";
                causes.required(&path.child("values"), why);
            }
            "In" | "NotIn" => {}
            other => {
                causes.invalid(&path.child("operator"), other, "not a valid selector operator");
            }
        }
        if text(one, "key") != "metadata.name" {
            let why = "not a valid field selector key";
            causes.invalid(&path.child("key"), text(one, "key"), why);
        } else {
            causes.format_each(one, "values", &path, names::dns_subdomain);
        }
    }
}

fn pod_affinity(affinity: &Value, path: &Path, causes: &mut Causes) {
    for (path, term) in items(affinity, REQUIRED, path) {
        pod_term(term, &path, causes);
    }
    for (path, one) in items(affinity, PREFERRED, path) {
        weight(one, &path, causes);
        if let Some(term) = one.get("podAffinityTerm") {
            pod_term(term, &path.child("podAffinityTerm"), causes);
        }
    }
}

fn pod_term(term: &Value, path: &Path, causes: &mut Causes) {
    for field in ["labelSelector", "namespaceSelector"] {
        if let Some(selector) = term.get(field) {
            meta::selector(selector, &path.child(field), causes);
        }
    }
    for (_, name) in strings(term, "namespaces", path) {
        causes.invalid_all(&path.child("namespace"), name, names::dns_label(name));
    }
    label_keys(term, path, causes);
    let key = text(term, "topologyKey");
    let path = path.child("topologyKey");
    if key.is_empty() {
        causes.required(&path, "can not be empty");
    }
    causes.invalid_all(&path, key, names::qualified_name(key));
}

fn spread(spec: &Value, path: &Path, causes: &mut Causes) {
    let mut seen = BTreeMap::new();
    for (path, one) in items(spec, "topologySpreadConstraints", path) {
        let skew = one.get("maxSkew").and_then(Value::as_i64).unwrap_or(0);
        if skew <= 0 {
            causes.invalid(&path.child("maxSkew"), skew, "must be greater than zero");
        }
        let key = text(one, "topologyKey");
        let action = text(one, "whenUnsatisfiable");
        if key.is_empty() {
            causes.required(&path.child("topologyKey"), "can not be empty");
        }
        let known = ["DoNotSchedule", "ScheduleAnyway"];
        causes.supported(&path.child("whenUnsatisfiable"), Some(&action.into()), &known);
        if let Some(earlier) = seen.insert((key, action), path.clone()) {
            let field = earlier.child("{topologyKey, whenUnsatisfiable}");
            causes.duplicate(&field, format!("{{{key}, {action}}}"));
        }
        causes.positive(one, "minDomains", &path);
        if one.get("minDomains").is_some() && action != "DoNotSchedule" {
            let why =
                format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}");
            causes.invalid_field(one, "minDomains", &path, &why);
        }
        for field in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            causes.supported_field(one, field, &path, &["Honor", "Ignore"]);
        }
        label_keys(one, &path, causes);
        if let Some(selector) = one.get("labelSelector") {
            meta::selector(selector, &path.child("labelSelector"), causes);
        }
    }
}

/// The keys of the pod's own labels that a term adds to its selector.
fn label_keys(term: &Value, path: &Path, causes: &mut Causes) {
    let fields = ["matchLabelKeys", "mismatchLabelKeys"];
    let Some(selector) = term.get("labelSelector") else {
        return causes.forbid_fields(
            term,
            &fields,
            path,
            "must not be specified when labelSelector is not set",
        );
    };
    fields.iter().for_each(|field| causes.format_each(term, field, path, names::qualified_name));
    // In a pod the keys have been merged into the selector: only a second use is the client's.
    let mut seen: BTreeSet<&str> =
        entries(selector, "matchLabels").map(|(key, _)| key.as_str()).collect();
    let keys: BTreeMap<&str, usize> =
        strings(term, fields[0], path).map(|(_, key)| key).zip(0..).collect();
    for key in list(&selector["matchExpressions"]).iter().map(|expression| text(expression, "key"))
    {
        if !seen.insert(key)
            && let Some(nth) = keys.get(key)
        {
            causes.invalid(
                &path.item(*nth),
                key,
                "exists in both matchLabelKeys and labelSelector",
            );
        }
    }
    for (_, key) in strings(term, fields[1], path) {
        if let Some(nth) = keys.get(key) {
            let why = "exists in both matchLabelKeys and mismatchLabelKeys";
            causes.invalid(&path.child(fields[0]).item(*nth), key, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(spec: &Value) -> Vec<String> {
        let mut causes = Causes::default();
        check(spec, &Path::root("s"), &mut causes);
        let causes = causes.into_vec();
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn ordinary_wishes_pass() {
        let linux = json!({"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]});
        let selector = json!({"matchLabels": {"app": "web"}});
        let spec = json!({
            "nodeSelector": {"kubernetes.io/os": "linux"},
            "tolerations": [{"operator": "Exists"}, {"key": "a", "effect": "NoSchedule"}],
            "affinity": {
                "nodeAffinity": {
                    REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [linux]}]},
                    PREFERRED: [{"weight": 1, "preference": {"matchFields": [
                        {"key": "metadata.name", "operator": "In", "values": ["n"]},
                    ]}}],
                },
                "podAntiAffinity": {PREFERRED: [{"weight": 100, "podAffinityTerm": {
                    "topologyKey": "kubernetes.io/hostname", "labelSelector": selector,
                }}]},
            },
            "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone",
                "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector}],
        });
        assert_eq!(errors(&spec), Vec::<String>::new());
    }

    #[test]
    fn half_a_wish_is_told() {
        let spec = json!({
            "affinity": {
                "nodeAffinity": {REQUIRED: {}},
                "podAffinity": {PREFERRED: [{"podAffinityTerm": {"topologyKey": "zone"}}]},
            },
            "topologySpreadConstraints": [{"topologyKey": "zone"}],
            "tolerations": [{"value": "x"}],
        });
        assert_eq!(errors(&spec).len(), 5, "{:?}", errors(&spec));
    }
}
