//! Conditions in `status.conditions`, with Kubernetes' rule about time: `lastTransitionTime` moves
//! only when the status does.

use jiff::Timestamp;
use serde_json::{Value, json};

use api::{Object, time};

/// A condition to set.
#[derive(Debug, Clone, Copy)]
pub struct Condition<'a> {
    /// Which condition.
    pub kind: &'a str,
    /// `True`, `False` or `Unknown`.
    pub status: &'a str,
    /// One word why.
    pub reason: &'a str,
    /// A sentence why.
    pub message: &'a str,
}

/// Sets a condition. Other fields of it stay; an object that has it already stays as it is, times
/// included. Tells whether the status changed.
pub fn set_condition(object: &mut Object, what: Condition<'_>, now: Timestamp) -> bool {
    let text = |old: &Value, field: &str| old.get(field).and_then(Value::as_str).map(str::to_owned);
    let old = object.condition(what.kind).cloned().unwrap_or_else(|| json!({"type": what.kind}));
    let turned = text(&old, "status").as_deref() != Some(what.status);
    let same = !turned
        && text(&old, "reason").unwrap_or_default() == what.reason
        && text(&old, "message").unwrap_or_default() == what.message;
    if same {
        return false;
    }
    let mut new = old;
    if turned {
        new["lastTransitionTime"] = time::seconds(now).into();
    }
    new["status"] = what.status.into();
    for (field, value) in [("reason", what.reason), ("message", what.message)] {
        if value.is_empty() {
            new.as_object_mut().expect("a condition is an object").remove(field);
        } else {
            new[field] = value.into();
        }
    }
    object.set_condition(new);
    turned
}

/// Sets a condition of a pod, which tells the generation that it is about.
pub fn set_pod_condition(pod: &mut Object, what: Condition<'_>, now: Timestamp) {
    set_condition(pod, what, now);
    let mut condition = pod.condition(what.kind).cloned().unwrap_or_default();
    condition["observedGeneration"] = pod.generation().into();
    pod.set_condition(condition);
}

/// Says on a PodDisruptionBudget how many pods may go, or why that is not known.
pub fn set_budget_condition(budget: &mut Object, allowed: Result<i64, &str>, now: Timestamp) {
    let (status, reason, message) = match allowed {
        Ok(1..) => ("True", "SufficientPods", ""),
        Ok(_) => ("False", "InsufficientPods", ""),
        Err(why) => ("False", "SyncFailed", why),
    };
    budget.set("/status/disruptionsAllowed", allowed.unwrap_or(0));
    set_pod_condition(
        budget,
        Condition { kind: "DisruptionAllowed", status, reason, message },
        now,
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::{Key, kinds};

    #[test]
    fn only_a_turn_moves_the_time() {
        let at = |second| Timestamp::from_second(second).expect("a valid time");
        let mut pod = Object::new(&kinds::POD, &Key::namespaced("a", "b"));
        let mut what = Condition { kind: "Ready", status: "False", reason: "A", message: "" };
        assert!(set_condition(&mut pod, what, at(0)));
        let before = pod.clone();
        assert!(!set_condition(&mut pod, what, at(5)));
        assert_eq!(pod, before);
        what.reason = "B";
        assert!(!set_condition(&mut pod, what, at(6)));
        assert_eq!(
            pod.text("/status/conditions/0/lastTransitionTime"),
            Some("1970-01-01T00:00:00Z")
        );
        what.status = "True";
        assert!(set_condition(&mut pod, what, at(7)));
        assert_eq!(
            pod.text("/status/conditions/0/lastTransitionTime"),
            Some("1970-01-01T00:00:07Z")
        );
    }

    #[test]
    fn a_condition_of_a_pod_tells_its_generation() {
        let mut pod = Object::new(&kinds::POD, &Key::namespaced("a", "b"));
        pod.set("/metadata/generation", 3);
        let what = Condition { kind: "PodScheduled", status: "False", reason: "A", message: "" };
        set_pod_condition(&mut pod, what, Timestamp::UNIX_EPOCH);
        assert_eq!(pod.text("/status/conditions/0/reason"), Some("A"));
        assert_eq!(pod.int("/status/conditions/0/observedGeneration"), Some(3));
    }
}
