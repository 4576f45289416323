//! Labels of nodes that are deprecated, and the warnings about selectors that use them.

use serde_json::Value;

use crate::validate::error::{Path, items, text};

/// Each beta label, the label that replaces it, and since when.
const REPLACED: [(&str, &str, &str); 5] = [
    ("beta.kubernetes.io/arch", "kubernetes.io/arch", "v1.14"),
    ("beta.kubernetes.io/os", "kubernetes.io/os", "v1.14"),
    ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type", "v1.17"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region", "v1.17"),
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone", "v1.17"),
];

pub(super) fn replacement(label: &str) -> Option<&'static str> {
    REPLACED.iter().find(|(beta, ..)| *beta == label).map(|(_, stable, _)| *stable)
}

pub(super) fn deprecation(label: &str) -> Option<String> {
    Some(match label {
        "app.kubernetes.io/created-by" => "deprecated since v1.9".into(),
        "scheduler.alpha.kubernetes.io/preferAvoidPods" => {
            "deprecated since v1.22; use Taints and Tolerations instead".into()
        }
        "node-role.kubernetes.io/master" => {
            "use \"node-role.kubernetes.io/control-plane\" instead".into()
        }
        _ => {
            let (_, stable, since) = REPLACED.iter().find(|(beta, ..)| *beta == label)?;
            format!("deprecated since {since}; use {stable:?} instead")
        }
    })
}

/// The warning about the label that `field` names.
pub(super) fn in_field(owner: &Value, field: &str, path: &Path) -> Option<String> {
    let label = text(owner, field);
    deprecation(label).map(|why| format!("{path}.{field}: {label} is {why}"))
}

/// The warnings about the keys of `matchExpressions`.
pub(super) fn in_expressions(term: &Value, path: &Path) -> Vec<String> {
    items(term, "matchExpressions", path)
        .filter_map(|(path, one)| in_field(one, "key", &path))
        .collect()
}

/// The warnings about all terms of a node selector.
pub(super) fn in_selector(selector: &Value, path: &Path) -> Vec<String> {
    items(selector, "nodeSelectorTerms", path)
        .flat_map(|(path, term)| in_expressions(term, &path))
        .collect()
}
