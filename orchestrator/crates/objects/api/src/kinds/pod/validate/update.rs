//! Validation of pod updates. Very little may change, since the containers already run.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::object::Object;
use crate::schema;
use crate::validate::error::{Causes, Path, entries, items, text};

const POD_SPEC: &str = "io.k8s.api.core.v1.PodSpec";
const TERMS: &str =
    "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
const UPDATE_TEXT: &str = "pod updates may not change fields other than \
    `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,\
    `spec.tolerations` (only additions to existing tolerations),\
    `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Validates an update.
pub(in super::super) fn check_change(before: &Object, after: &Object, causes: &mut Causes) {
    super::annotations::check_change(before, after, causes);
    if before.same_at(after, "/spec") {
        return;
    }
    let (Some(old), Some(new)) = (before.get("/spec"), after.get("/spec")) else { return };
    let mut rest = new.clone();
    for list in ["containers", "initContainers"] {
        let count = |spec: &Value| spec.get(list).and_then(Value::as_array).map_or(0, Vec::len);
        if count(old) != count(new) {
            let why = "pod updates may not add or remove containers";
            return causes.forbidden(&Path::root("spec").child(list), why);
        }
        let was = old.get(list).and_then(Value::as_array).into_iter().flatten();
        let is = rest.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for (was, is) in was.zip(is) {
            put_back(was, is, "image");
        }
    }
    deadline(old, new, causes);
    tolerations(old, new, causes);
    gates(old, new, causes);
    for field in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        put_back(old, &mut rest, field);
    }
    if old.get("schedulingGates").is_some() {
        node_selector(old, new, causes);
        put_back(old, &mut rest, "nodeSelector");
        node_affinity(old, new, causes);
        put_back_node_affinity(old, &mut rest);
    }
    // Any remaining difference is forbidden.
    if !schema::semantic_eq(POD_SPEC, Some(old), Some(&rest)) {
        causes.forbidden(&Path::root("spec"), UPDATE_TEXT);
    }
}

fn put_back(old: &Value, new: &mut Value, field: &str) {
    let Some(fields) = new.as_object_mut() else { return };
    match old.get(field) {
        Some(value) => fields.insert(field.to_owned(), value.clone()),
        None => fields.remove(field),
    };
}

fn put_back_node_affinity(old: &Value, new: &mut Value) {
    let was = old.get("affinity");
    let mut affinity = new.get("affinity").cloned().unwrap_or_else(|| json!({}));
    put_back(was.unwrap_or(&Value::Null), &mut affinity, "nodeAffinity");
    if was.is_none() && affinity == json!({}) {
        put_back(old, new, "affinity");
    } else {
        new["affinity"] = affinity;
    }
}

fn deadline(old: &Value, new: &Value, causes: &mut Causes) {
    let deadline = |spec: &Value| spec.get("activeDeadlineSeconds").and_then(Value::as_i64);
    let field = Path::root("spec.activeDeadlineSeconds");
    match (deadline(old), deadline(new)) {
        (Some(before), Some(after)) if after > before => {
            causes.invalid(&field, after, "must be less than or equal to previous value");
        }
        (Some(_), None) => {
            let why = "must not update from a positive integer to nil value";
            causes.invalid(&field, Value::Null, why);
        }
        _ => {}
    }
}

/// Tolerations may be added; of an existing one only `tolerationSeconds` may change.
fn tolerations(old: &Value, new: &Value, causes: &mut Causes) {
    let facts = |toleration: &Value| {
        ["key", "operator", "value", "effect"].map(|f| toleration.get(f).cloned())
    };
    let path = Path::root("spec");
    let left: Vec<_> = items(new, "tolerations", &path).map(|(_, one)| facts(one)).collect();
    if items(old, "tolerations", &path).any(|(_, one)| !left.contains(&facts(one))) {
        let why = "existing toleration can not be modified except its tolerationSeconds";
        causes.forbidden(&path.child("tolerations"), why);
    }
}

/// Scheduling gates can only be removed.
fn gates(old: &Value, new: &Value, causes: &mut Causes) {
    let path = Path::root("spec");
    let had: BTreeSet<&str> =
        items(old, "schedulingGates", &path).map(|(_, gate)| text(gate, "name")).collect();
    for (path, gate) in items(new, "schedulingGates", &path) {
        let name = text(gate, "name");
        if !had.contains(name) {
            let why = format!("only deletion is allowed, but found new scheduling gate '{name}'");
            causes.forbidden(&path.child("name"), &why);
        }
    }
}

/// While a pod is gated, its node selector may be narrowed.
fn node_selector(old: &Value, new: &Value, causes: &mut Causes) {
    let now = new.get("nodeSelector");
    let kept = |(key, value): (&String, &Value)| now.and_then(|now| now.get(key)) == Some(value);
    if !entries(old, "nodeSelector").all(kept) {
        let why = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        let given = now.cloned().unwrap_or_default();
        causes.invalid(&Path::root("spec.nodeSelector"), given, why);
    }
}

/// While a pod is gated, each node affinity term may get further requirements.
fn node_affinity(old: &Value, new: &Value, causes: &mut Causes) {
    let path = Path::root("spec").child(&TERMS[1..].replace('/', "."));
    let was = list(old, TERMS);
    let is = list(new, TERMS);
    if !was.is_empty() && was.len() != is.len() {
        let why = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return causes.invalid(&path, new.pointer(TERMS).cloned(), why);
    }
    for (nth, (was, is)) in was.iter().zip(is).enumerate() {
        if !only_adds(was, is) {
            let why = "only additions are allowed (no mutations or deletions)";
            causes.invalid(&path.item(nth), is.clone(), why);
        }
    }
}

/// Whether a term keeps all its requirements. An empty term matches no node and must stay empty.
fn only_adds(was: &Value, is: &Value) -> bool {
    const LISTS: [&str; 2] = ["/matchExpressions", "/matchFields"];
    let matches_nothing = |term: &Value| LISTS.iter().all(|name| list(term, name).is_empty());
    if matches_nothing(was) {
        return matches_nothing(is);
    }
    LISTS.iter().all(|name| list(is, name).starts_with(list(was, name)))
}

fn list<'a>(owner: &'a Value, pointer: &str) -> &'a [Value] {
    owner.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors(old: &Value, change: &Value) -> Vec<String> {
        let pod = |spec: &Value| Object::from_value(json!({"spec": spec})).expect("an object");
        let mut new = old.clone();
        json_patch::merge(&mut new, change);
        let mut causes = Causes::default();
        check_change(&pod(old), &pod(&new), &mut causes);
        causes.into_vec().into_iter().map(|cause| cause.field).collect()
    }

    #[test]
    fn images_deadlines_and_tolerations_change() {
        let old = json!({
            "containers": [{"name": "a", "image": "1", "resources": {"limits": {"cpu": "1000m"}}}],
            "tolerations": [{"key": "a", "tolerationSeconds": 5}], "activeDeadlineSeconds": 9,
        });
        let same = json!({"name": "a", "image": "2", "resources": {"limits": {"cpu": 1}}});
        let longer = json!([{"key": "a", "tolerationSeconds": 9}, {"operator": "Exists"}]);
        for good in [
            json!({"containers": [same], "activeDeadlineSeconds": 5}),
            json!({"tolerations": longer}),
        ] {
            assert_eq!(errors(&old, &good), Vec::<String>::new(), "{good}");
        }
        for (bad, field) in [
            (json!({"containers": []}), "spec.containers"),
            (json!({"nodeName": "n"}), "spec"),
            (json!({"nodeSelector": {"a": "b"}}), "spec"),
            (json!({"tolerations": null}), "spec.tolerations"),
            (json!({"activeDeadlineSeconds": 10}), "spec.activeDeadlineSeconds"),
            (json!({"schedulingGates": [{"name": "g"}]}), "spec.schedulingGates[0].name"),
        ] {
            assert_eq!(errors(&old, &bad), [field], "{bad}");
        }
    }

    #[test]
    fn gates_are_taken_away_one_by_one() {
        let old =
            json!({"schedulingGates": [{"name": "a"}, {"name": "b"}], "nodeSelector": {"x": "1"}});
        assert!(errors(&old, &json!({"schedulingGates": [{"name": "b"}]})).is_empty());
        assert!(errors(&old, &json!({"schedulingGates": null})).is_empty());
        assert!(errors(&old, &json!({"nodeSelector": {"y": "2"}})).is_empty());
        assert_eq!(errors(&old, &json!({"nodeSelector": {"x": "2"}})), ["spec.nodeSelector"]);
    }

    #[test]
    fn a_gated_pod_may_be_given_fewer_nodes() {
        let requiring = |labels: &[&str]| {
            let exists = |key: &&str| json!({"key": key, "operator": "Exists"});
            let all: Vec<Value> = labels.iter().map(exists).collect();
            let required = json!({"nodeSelectorTerms": [{"matchExpressions": all}]});
            let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
            json!({"affinity": {"nodeAffinity": affinity}})
        };
        let gated = |mut spec: Value| {
            spec["schedulingGates"] = json!([{"name": "a"}]);
            spec
        };
        assert!(errors(&gated(json!({})), &requiring(&["x"])).is_empty());
        assert!(errors(&gated(requiring(&["x"])), &requiring(&["x", "y"])).is_empty());
        let path = TERMS.replace('/', ".");
        assert_eq!(
            errors(&gated(requiring(&["x"])), &requiring(&["y"])),
            [format!("spec{path}[0]")]
        );
        assert_eq!(
            errors(&gated(requiring(&["x"])), &json!({"affinity": null})),
            [format!("spec{path}")]
        );
        assert_eq!(
            errors(&requiring(&["x"]), &requiring(&["x", "y"])),
            ["spec"],
            "it is not gated"
        );
        let others = json!({"affinity": {"podAffinity": {}}});
        assert_eq!(errors(&gated(json!({})), &others), ["spec"]);
    }
}
