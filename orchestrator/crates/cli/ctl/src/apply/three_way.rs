//! The patch of a client-side apply. Pure.
//!
//! It is made of three versions of an object: the *original* that was applied last, the *modified* one
//! of the file, and the *current* one of the cluster.
//!
//! | a field or item is | the patch |
//! |---|---|
//! | in the file, and different in the cluster | sets it |
//! | in the original, and no longer in the file | removes it |
//! | only in the cluster | leaves it to whoever set it |
//!
//! Built-in kinds take a strategic merge patch, in which the schema says which lists are merged and by
//! which key; `api::patch` describes its directives. Others take a JSON merge patch, which replaces
//! every list.

use std::collections::BTreeSet;

use api::schema::{self, Field, Shape};
use serde_json::{Map, Value, json};

use crate::print::{entries, items};

type Fields = Map<String, Value>;

/// `{}` if nothing is to be changed. `definition` is the schema of a built-in kind.
pub(crate) fn patch(
    definition: Option<&str>,
    original: &Value,
    modified: &Value,
    current: &Value,
) -> Value {
    let rule = Rule { is_strategic: definition.is_some(), definition, field: None };
    Versions { original, modified, current }.of_map(rule).into()
}

/// One value in the three versions. It is null where a version lacks it.
#[derive(Clone, Copy)]
struct Versions<'a> {
    original: &'a Value,
    modified: &'a Value,
    current: &'a Value,
}

/// How a value is merged.
#[derive(Clone, Copy)]
struct Rule<'a> {
    is_strategic: bool,
    /// The schema of the value, or of its items.
    definition: Option<&'a str>,
    field: Option<&'static Field>,
}

impl Rule<'_> {
    fn of_field(self, name: &str) -> Self {
        let field = self.definition.and_then(|definition| schema::field(definition, name));
        let definition = field.and_then(|field| match &field.shape {
            Shape::Map(_) => None,
            shape => shape.reference(),
        });
        Self { definition, field, ..self }
    }

    fn has(self, strategy: &str) -> bool {
        let all = self.field.and_then(|field| field.patch_strategy.as_deref());
        all.is_some_and(|all| all.split(',').any(|listed| listed == strategy))
    }
}

impl Versions<'_> {
    fn of_map(self, rule: Rule<'_>) -> Fields {
        let Self { original, modified, current } = self;
        let removed = entries(original).filter(|(name, _)| modified.get(name).is_none());
        let mut patch = Fields::from_iter(removed.map(|(name, _)| (name.clone(), Value::Null)));
        for (name, wanted) in entries(modified) {
            let field =
                Versions { original: &original[name], modified: wanted, current: &current[name] };
            let rule = rule.of_field(name);
            match (wanted, current.get(name)) {
                (Value::Object(_), Some(Value::Object(_))) if !rule.has("replace") => {
                    let changes = field.of_map(rule);
                    patch.extend((!changes.is_empty()).then(|| (name.clone(), changes.into())));
                }
                (Value::Array(_), Some(Value::Array(_))) if rule.has("merge") => {
                    patch.extend(field.of_list(name, rule));
                }
                // As kubectl does, a merge patch has a null only when it is new in the file.
                (Value::Null, _) if !rule.is_strategic && original.get(name) == Some(wanted) => {}
                (_, present) if present == Some(wanted) && !rule.has("replace") => {}
                _ => drop(patch.insert(name.clone(), wanted.clone())),
            }
        }
        // The fields of a union exclude each other, so those that the file lacks must go.
        let is_foreign =
            |(name, value): (&String, &Value)| !value.is_null() && modified.get(name).is_none();
        if rule.has("retainKeys") && (!patch.is_empty() || entries(current).any(is_foreign)) {
            let set = entries(modified).filter(|(_, value)| !value.is_null());
            let names = Vec::from_iter(set.map(|(name, _)| name.as_str()));
            patch.extend((!names.is_empty()).then(|| ("$retainKeys".to_owned(), names.into())));
        }
        patch
    }

    /// The fields of the patch for the merged list `name`.
    fn of_list(self, name: &str, rule: Rule<'_>) -> Vec<(String, Value)> {
        let key = rule.field.and_then(|field| field.patch_merge_key.as_deref());
        let identity =
            |item: &Value| key.map_or_else(|| item.clone(), |key| json!({key: item[key]}));
        let [before, order, present] = [self.original, self.modified, self.current]
            .map(|list| Vec::from_iter(items(list).iter().map(identity)));
        let mut removed = Vec::from_iter(before.iter().filter(|id| !order.contains(id)).cloned());
        if key.is_some() && [&before, &order, &present].into_iter().any(|ids| has_duplicates(ids)) {
            let foreign = items(self.current).iter().zip(&present);
            let foreign = foreign.filter(|(_, id)| !before.contains(id) && !order.contains(id));
            return self.of_ambiguous_list(name, rule, foreign.map(|(item, _)| item).collect());
        }
        let mut changes = Vec::new();
        for (modified, id) in items(self.modified).iter().zip(&order) {
            let find = |ids: &[Value]| ids.iter().position(|other| other == id);
            let Some(current) = find(&present).map(|index| &self.current[index]) else {
                changes.push(modified.clone());
                continue;
            };
            let original = find(&before).map_or(&Value::Null, |index| &self.original[index]);
            let mut patch = Versions { original, modified, current }.of_map(rule);
            if !patch.is_empty() {
                patch.extend(entries(id).map(|(key, value)| (key.clone(), value.clone())));
                changes.push(patch.into());
            }
        }
        if key.is_some() {
            changes.extend(removed.drain(..).map(|mut item| {
                item["$patch"] = "delete".into();
                item
            }));
        }
        if changes.is_empty() && removed.is_empty() && order == present {
            return Vec::new();
        }
        let fields =
            [("", changes), ("$deleteFromPrimitiveList/", removed), ("$setElementOrder/", order)];
        let fields = fields.into_iter().filter(|(_, list)| !list.is_empty());
        fields.map(|(directive, list)| (format!("{directive}{name}"), list.into())).collect()
    }

    /// A list whose key does not tell its items apart, as for the ports 53/TCP and 53/UDP. A merge
    /// would change or delete the wrong one, so the list is replaced, with the `foreign` items kept.
    fn of_ambiguous_list(
        self,
        name: &str,
        rule: Rule<'_>,
        foreign: Vec<&Value>,
    ) -> Vec<(String, Value)> {
        let wanted = Vec::from_iter(items(self.modified).iter().chain(foreign));
        let is_unchanged = |(index, modified): (usize, &&Value)| {
            let original = &self.original[index];
            let current = &self.current[index];
            Versions { original, modified, current }.of_map(rule).is_empty()
        };
        if wanted.len() == items(self.current).len() && wanted.iter().enumerate().all(is_unchanged)
        {
            return Vec::new();
        }
        let list = wanted.into_iter().cloned().chain([json!({"$patch": "replace"})]);
        vec![(name.to_owned(), list.collect())]
    }
}

fn has_duplicates(identities: &[Value]) -> bool {
    BTreeSet::from_iter(identities.iter().map(Value::to_string)).len() < identities.len()
}

#[cfg(test)]
mod tests {
    use api::Object;
    use api::patch::Patch;

    use super::*;

    const POD: &str = "io.k8s.api.core.v1.Pod";

    /// The `spec` of a pod after the patch, and whether there was one.
    fn applied(original: Value, modified: Value, current: Value) -> (Value, bool) {
        let [original, modified, current] =
            [original, modified, current].map(|spec| json!({"spec": spec}));
        let patch = patch(Some(POD), &original, &modified, &current);
        let live = Object::from_value(current).expect("an object");
        let changes = patch != json!({});
        let patched = api::patch::apply(POD, &live, &Patch::Strategic(patch)).expect("a patch");
        (patched.as_value()["spec"].clone(), changes)
    }

    #[test]
    fn what_others_have_set_stays_and_what_left_the_file_goes() {
        let original =
            json!({"hostname": "a", "containers": [{"name": "a", "tty": true}, {"name": "b"}]});
        let modified = json!({"containers": [{"name": "c"}, {"name": "a", "image": "2"}]});
        let current = json!({"hostname": "a", "nodeName": "n", "containers": [
            {"name": "a", "image": "1", "tty": true, "stdin": true}, {"name": "b"}, {"name": "injected"},
        ]});
        let expected = json!({"nodeName": "n", "containers": [
            {"name": "c"}, {"name": "a", "image": "2", "stdin": true}, {"name": "injected"},
        ]});
        assert_eq!(applied(original, modified, current), (expected, true));
    }

    #[test]
    fn defaults_are_no_change() {
        let file = json!({"containers": [{"name": "a", "args": ["x"]}]});
        let current =
            json!({"priority": 0, "containers": [{"name": "a", "args": ["x"], "tty": false}]});
        assert_eq!(applied(file.clone(), file, current.clone()), (current, false));
    }

    #[test]
    fn a_union_keeps_only_the_member_of_the_file() {
        let volumes = |source: &str| json!({"volumes": [{"name": "a", source: {}}]});
        let (after, _) = applied(json!({}), volumes("secret"), volumes("emptyDir"));
        assert_eq!(after, volumes("secret"));
    }

    #[test]
    fn one_port_can_have_two_protocols() {
        let ports = |protocols: &[&str]| {
            let port = |protocol| json!({"containerPort": 53, "protocol": protocol});
            json!({"containers": [{"name": "a", "ports": Vec::from_iter(protocols.iter().map(port))}]})
        };
        let (both, udp) = (ports(&["TCP", "UDP"]), ports(&["UDP"]));
        for (before, after) in [(&udp, &both), (&both, &udp), (&both, &both)] {
            let result = applied(before.clone(), after.clone(), before.clone());
            assert_eq!(result, (after.clone(), before != after));
        }
    }

    #[test]
    fn scalars_of_a_merged_list_are_a_set() {
        let with = |finalizers: &[&str]| json!({"metadata": {"finalizers": finalizers}});
        let patch =
            patch(Some(POD), &with(&["a", "b"]), &with(&["b", "c"]), &with(&["a", "b", "x"]));
        let expected = json!({"metadata": {
            "finalizers": ["c"],
            "$deleteFromPrimitiveList/finalizers": ["a"],
            "$setElementOrder/finalizers": ["b", "c"],
        }});
        assert_eq!(patch, expected);
    }

    #[test]
    fn a_merge_patch_replaces_lists() {
        let original = json!({"a": {"gone": 1, "null": null}, "list": [1]});
        let modified = json!({"a": {"null": null, "new": null}, "list": [1]});
        let current = json!({"a": {"gone": 1, "new": 1, "other": 1}, "list": [1, 2]});
        let expected = json!({"a": {"gone": null, "new": null}, "list": [1]});
        assert_eq!(patch(None, &original, &modified, &current), expected);
    }
}
