//! The pod security labels of a member's namespace: in each mode the stricter of the hub's level and
//! the member's own. Pure.
//!
//! An annotation records the member's own labels, so they return when the hub asks for less. The
//! field managers tell which labels somebody in the member has set since.

use std::collections::BTreeMap;

use serde_json::json;

use crate::names::FIELD_MANAGER;
use api::Object;
use api::object::escape;
use api::pod_security::{Level, Policy, Standard};
use api::validate::error::Causes;

const PREFIX: &str = "pod-security.kubernetes.io/";
const MODES: [&str; 3] = ["enforce", "audit", "warn"];
/// The member's own labels, as JSON.
const OWN_LABELS: &str = "federation.orchestrator.local/own-pod-security";

pub(crate) type Labels = BTreeMap<String, String>;

/// The labels that choose a level or its version.
pub(crate) fn labels(namespace: &Object) -> Labels {
    keys().filter_map(|key| Some((key.clone(), namespace.label(&key)?.to_owned()))).collect()
}

/// The namespace with its own labels, tightened by each of `demands`.
pub(super) fn secured(namespace: &Object, demands: &[Labels]) -> Object {
    let own = own_labels(namespace);
    let mut secured = namespace.clone();
    let strictest = demands.iter().fold(own.clone(), tighten);
    if strictest != own || namespace.annotation(OWN_LABELS).is_some() {
        set_labels(&mut secured, &strictest);
        secured.set_annotation(OWN_LABELS, &json!(own).to_string());
    }
    secured
}

/// Keeps the apply of a placed Namespace from changing what [`secured`] decides.
pub(super) fn leave_unchanged(config: &mut Object, live: Option<&Object>) {
    set_labels(config, &live.map(labels).unwrap_or_default());
    config.remove(&format!("/metadata/annotations/{}", escape(OWN_LABELS)));
}

fn own_labels(namespace: &Object) -> Labels {
    let recorded = namespace.annotation(OWN_LABELS).map(serde_json::from_str::<Labels>);
    let Some(Ok(mut recorded)) = recorded else { return labels(namespace) };
    let own = labels(namespace).into_iter().filter_map(|(key, value)| {
        if is_set_by_agent(namespace, &key) {
            recorded.remove_entry(&key)
        } else {
            Some((key, value))
        }
    });
    own.collect()
}

fn is_set_by_agent(namespace: &Object, label: &str) -> bool {
    let field = format!("/fieldsV1/f:metadata/f:labels/f:{}", escape(label));
    let entries = namespace.items("/metadata/managedFields").iter();
    let mut entries = entries.filter(|entry| entry.pointer(&field).is_some()).peekable();
    entries.peek().is_some() && entries.all(|entry| entry["manager"] == FIELD_MANAGER)
}

/// It never writes `privileged`, which would lift a default level of the member's API server.
fn tighten(mut labels: Labels, demand: &Labels) -> Labels {
    let pairs = standards(&labels).into_iter().zip(standards(demand));
    for (mode, (present, wanted)) in MODES.iter().zip(pairs) {
        let key = format!("{PREFIX}{mode}");
        let Some(level) = demand.get(&key).filter(|_| wanted.level > present.level) else {
            continue;
        };
        // An older version would lack checks that the present level has.
        if present.level == Level::Privileged || wanted.minor > present.minor {
            let key = format!("{key}-version");
            let version = demand.get(&key).map_or("latest", String::as_str);
            labels.insert(key, version.to_owned());
        }
        labels.insert(key, level.clone());
    }
    labels
}

/// In the order of [`MODES`].
fn standards(labels: &Labels) -> [Standard; 3] {
    let namespace = Object::from_value(json!({"metadata": {"labels": labels}})).expect("an object");
    let policy = Policy::read(&namespace, &mut Causes::default());
    [policy.enforce, policy.audit, policy.warn]
}

fn set_labels(namespace: &mut Object, labels: &Labels) {
    for key in keys() {
        match labels.get(&key) {
            Some(value) => namespace.set_label(&key, value),
            None => drop(namespace.remove(&format!("/metadata/labels/{}", escape(&key)))),
        }
    }
}

fn keys() -> impl Iterator<Item = String> {
    MODES.iter().flat_map(|mode| ["", "-version"].map(|suffix| format!("{PREFIX}{mode}{suffix}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The labels for `LEVEL` or `LEVEL VERSION`.
    fn enforcing(standard: &str) -> Labels {
        keys().zip(standard.split_whitespace().map(str::to_owned)).collect()
    }

    fn namespace(standard: &str) -> Object {
        Object::from_value(json!({"metadata": {"labels": enforcing(standard)}})).unwrap()
    }

    fn written_by(manager: &str, mut namespace: Object) -> Object {
        let labels = BTreeMap::from_iter(keys().map(|key| (format!("f:{key}"), json!({}))));
        let entry = json!({"manager": manager, "fieldsV1": {"f:metadata": {"f:labels": labels}}});
        namespace.add_item("/metadata/managedFields", &entry);
        namespace
    }

    #[test]
    fn the_hub_tightens_a_namespace_and_never_loosens_the_members_own_level() {
        for (own, hubs, expected) in [
            ("", "restricted v1.30", "restricted v1.30"),
            ("", "privileged", ""),
            ("restricted", "baseline", "restricted"),
            ("restricted", "restricted v1.0", "restricted"),
            ("baseline", "restricted v1.0", "restricted"),
            ("baseline v1.20", "restricted", "restricted latest"),
        ] {
            let demands = [enforcing(hubs), Labels::new()];
            let live = written_by(FIELD_MANAGER, secured(&namespace(own), &demands));
            assert_eq!(labels(&live), enforcing(expected), "{own} and {hubs}");
            assert_eq!(secured(&live, &demands), live);
            assert_eq!(labels(&secured(&secured(&live, &[]), &[])), enforcing(own));
            let confirmed = written_by("the member's administrator", live);
            assert_eq!(labels(&secured(&confirmed, &[])), enforcing(expected));
        }
    }

    #[test]
    fn a_placed_namespace_overwrites_no_level() {
        let mut config = namespace("privileged v1.0");
        config.set_annotation(OWN_LABELS, "{}");
        leave_unchanged(&mut config, Some(&namespace("baseline")));
        assert_eq!((labels(&config), config.annotation(OWN_LABELS)), (enforcing("baseline"), None));
    }
}
