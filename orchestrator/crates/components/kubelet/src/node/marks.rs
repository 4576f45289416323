//! The labels and taints that flags give the Node. Pure.
//!
//! An annotation records what the flags said last, and a start applies only the difference. So a
//! flag that is added, changed or dropped takes effect, and a change by `kubectl` lasts: a start-up
//! taint that its agent has removed does not come back.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::NodeOptions;
use api::Object;
use api::object::escape;
use controller_runtime::view::Taint;

const ANNOTATION: &str = "orchestrator.local/node-flags";

/// What a flag gives the Node.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mark {
    Labels,
    Taints,
}

/// The content of the annotation: what the flags said last.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Marks {
    labels: BTreeMap<String, String>,
    taints: Vec<Value>,
}

/// Applies what has changed in the flags for `marks` since the Node was last written.
pub(super) fn apply(node: &mut Object, options: &NodeOptions, marks: &[Mark]) {
    let old = node.annotation(ANNOTATION).and_then(|text| serde_json::from_str(text).ok());
    let old: Marks = old.unwrap_or_default();
    let mut new = old.clone();
    if marks.contains(&Mark::Labels) {
        new.labels.clone_from(&options.labels);
    }
    if marks.contains(&Mark::Taints) {
        new.taints = options.taints.iter().map(Taint::to_value).collect();
    }
    if old == new {
        return;
    }

    for name in old.labels.keys().filter(|name| !new.labels.contains_key(*name)) {
        node.remove(&format!("/metadata/labels/{}", escape(name)));
    }
    for (name, value) in &new.labels {
        if old.labels.get(name) != Some(value) {
            node.set_label(name, value);
        }
    }

    let dropped = old.taints.iter().filter(|taint| !new.taints.contains(taint));
    let added = new.taints.iter().filter(|taint| !old.taints.contains(taint));
    let mut taints = node.items("/spec/taints").to_vec();
    for changed in dropped.chain(added.clone()) {
        taints.retain(|taint| {
            (&taint["key"], &taint["effect"]) != (&changed["key"], &changed["effect"])
        });
    }
    taints.extend(added.cloned());
    if taints.is_empty() {
        node.remove("/spec/taints");
    } else {
        node.set("/spec/taints", taints);
    }

    node.set_annotation(ANNOTATION, &json!(new).to_string());
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::Key;
    use api::kinds::NODE;

    /// Each pair as a label and as a taint.
    fn flags(pairs: &[(&str, &str)]) -> NodeOptions {
        let labels = pairs.iter().map(|&(key, value)| (key.to_owned(), value.to_owned()));
        let taints = labels.clone().map(|(key, value)| Taint { key, value, ..Taint::default() });
        NodeOptions { labels: labels.collect(), taints: taints.collect(), ..NodeOptions::default() }
    }

    #[test]
    fn changes_of_the_flags_apply_and_changes_by_hand_last() {
        let mut node = Object::new(&NODE, &Key::cluster("n"));
        let first = [("a.b/dropped", "1"), ("changed", "1"), ("removed-by-hand", "1")];
        apply(&mut node, &flags(&first), &[Mark::Labels]);
        assert_eq!((node.labels().count(), node.items("/spec/taints").len()), (3, 0));
        apply(&mut node, &flags(&first), &[Mark::Taints]);
        assert_eq!((node.labels().count(), node.items("/spec/taints").len()), (3, 3));

        node.remove("/metadata/labels/removed-by-hand");
        node.set_label("by-hand", "1");
        node.as_value_mut()["spec"]["taints"][2]["key"] = "by-hand".into();
        let second = [("changed", "2"), ("removed-by-hand", "1"), ("new", "1")];
        apply(&mut node, &flags(&second), &[Mark::Labels, Mark::Taints]);
        let left = flags(&[("by-hand", "1"), ("changed", "2"), ("new", "1")]);
        assert_eq!(node.get("/metadata/labels"), Some(&json!(left.labels)));
        assert_eq!(
            node.items("/spec/taints"),
            Vec::from_iter(left.taints.iter().map(Taint::to_value))
        );
    }
}
