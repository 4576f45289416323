//! Conditions in `status.conditions`, with Kubernetes' rule about time: `lastTransitionTime` moves
//! only when the status does.

use jiff::Timestamp;
use serde_json::{Value, json};

use api::{Object, time};

/// A condition to set.
#[derive(Debug, Clone, Copy)]
pub struct Condition<'a> {
    /// The condition's `type`.
    pub kind: &'a str,
    /// `True`, `False` or `Unknown`.
    pub status: &'a str,
    /// The reason, in one CamelCase word.
    pub reason: &'a str,
    /// The reason, as a sentence.
    pub message: &'a str,
}

/// Sets a condition and keeps its other fields. If the object already has it, nothing changes, not
/// even a time. Returns whether the status changed.
pub fn set_condition(object: &mut Object, desired: Condition<'_>, now: Timestamp) -> bool {
    let text = |old: &Value, field: &str| old.get(field).and_then(Value::as_str).map(str::to_owned);
    let old =
        object.condition(desired.kind).cloned().unwrap_or_else(|| json!({"type": desired.kind}));
    let transitioned = text(&old, "status").as_deref() != Some(desired.status);
    let same = !transitioned
        && text(&old, "reason").unwrap_or_default() == desired.reason
        && text(&old, "message").unwrap_or_default() == desired.message;
    if same {
        return false;
    }

    let mut new = old;
    if transitioned {
        new["lastTransitionTime"] = time::seconds(now).into();
    }
    new["status"] = desired.status.into();
    for (field, value) in [("reason", desired.reason), ("message", desired.message)] {
        if value.is_empty() {
            new.as_object_mut().expect("a condition is an object").remove(field);
        } else {
            new[field] = value.into();
        }
    }

    object.set_condition(new);
    transitioned
}

/// Sets a condition of a pod, with its `observedGeneration`.
pub fn set_pod_condition(pod: &mut Object, desired: Condition<'_>, now: Timestamp) {
    set_condition(pod, desired, now);
    let mut condition = pod.condition(desired.kind).cloned().unwrap_or_default();
    condition["observedGeneration"] = pod.generation().into();
    pod.set_condition(condition);
}

/// Sets a PodDisruptionBudget's `disruptionsAllowed` and the matching condition; an error is
/// recorded as `SyncFailed`.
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
        let mut desired = Condition { kind: "Ready", status: "False", reason: "A", message: "" };
        assert!(set_condition(&mut pod, desired, at(0)));
        let before = pod.clone();
        assert!(!set_condition(&mut pod, desired, at(5)));
        assert_eq!(pod, before);
        desired.reason = "B";
        assert!(!set_condition(&mut pod, desired, at(6)));
        assert_eq!(
            pod.text("/status/conditions/0/lastTransitionTime"),
            Some("1970-01-01T00:00:00Z")
        );
        desired.status = "True";
        assert!(set_condition(&mut pod, desired, at(7)));
        assert_eq!(
            pod.text("/status/conditions/0/lastTransitionTime"),
            Some("1970-01-01T00:00:07Z")
        );
    }

    #[test]
    fn a_condition_of_a_pod_tells_its_generation() {
        let mut pod = Object::new(&kinds::POD, &Key::namespaced("a", "b"));
        pod.set("/metadata/generation", 3);
        let desired = Condition { kind: "PodScheduled", status: "False", reason: "A", message: "" };
        set_pod_condition(&mut pod, desired, Timestamp::UNIX_EPOCH);
        assert_eq!(pod.text("/status/conditions/0/reason"), Some("A"));
        assert_eq!(pod.int("/status/conditions/0/observedGeneration"), Some(3));
    }
}
