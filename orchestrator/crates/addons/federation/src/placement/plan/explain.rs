//! Why a template does not run where it should: the reason if it is placed nowhere, and the
//! condition that shows its first problem for as long as that lasts. Events expire.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::status::is_equivalent;
use super::{ADMIN_NAMESPACE, Input, Plan, Template, Warning};
use crate::work::model::JsonText;
use api::Object;
use controller_runtime::condition::{Condition, set_condition};

/// Like `ReplicaFailure`, it is present only while it is true.
pub(super) const FAILURE: &str = "PropagationFailure";
/// The reasons of warnings that keep nothing from running.
const HARMLESS: [&str; 2] = ["Kept", "FieldOmitted"];
/// A file or a chart may create a policy after its templates.
const POLICY_WAIT: SignedDuration = SignedDuration::from_secs(3);

impl Input {
    /// Why no member is to have the template, if that is likely a mistake.
    pub(super) fn unplaced(&self) -> Option<Warning> {
        let template = self.template.as_ref()?;
        if let Some(policy) = &self.policy {
            return (!self.selects_a_member())
                .then(|| ("NoMember", format!("the policy {} selects no member", policy.name)));
        }
        // The hub has Services of its own among the administrators' objects.
        let may_be_hubs = template.id.namespace == ADMIN_NAMESPACE && !template.id.has_pods();
        let is_meant = template.is_withdrawn || template.is_finished || may_be_hubs;
        let namespace = template.policy_namespaces().next()?;
        (template.resource.needs_policy() && !is_meant).then(|| {
            let why = format!(
                "no PropagationPolicy selects it, and a hub runs nothing itself; add one to the \
                 namespace {namespace}, or use the context of another cluster"
            );
            ("NoPolicy", why)
        })
    }
}

impl Plan {
    pub(super) fn warn_if_unplaced(&mut self, input: &Input) {
        let Some((template, warning)) = input.template.as_ref().zip(input.unplaced()) else {
            return;
        };
        let due = template.created.checked_add(POLICY_WAIT).unwrap_or(input.now);
        if input.policy.is_none() && input.now < due {
            self.again_at = Some(due);
        } else {
            self.warnings.push(warning);
        }
    }

    /// Sets or removes [`FAILURE`] in the new status of a workload. Other kinds have no conditions,
    /// or have them under a schema that may refuse this one.
    pub(super) fn set_failure(&mut self, template: &Template, now: Timestamp) {
        let mut failures = self.warnings.iter().filter(|(reason, _)| !HARMLESS.contains(reason));
        let first = failures.next();
        if !template.id.has_pods()
            || (first.is_none() && !template.status.as_str().contains(FAILURE))
        {
            return;
        }
        let old = with_status(template.status.clone());
        let mut new = self.status.take().map_or_else(|| old.clone(), |it| with_status(it.into()));
        let others = new.items("/status/conditions").iter().filter(|it| it["type"] != FAILURE);
        let before = old.condition(FAILURE).filter(|_| first.is_some());
        let conditions = Value::from_iter(others.chain(before).cloned());
        new.set("/status/conditions", conditions);
        if let Some((reason, why)) = first {
            let message = match failures.count() {
                0 => why.clone(),
                more => format!("{why} (and {more} more)"),
            };
            let condition = Condition { kind: FAILURE, status: "True", reason, message: &message };
            set_condition(&mut new, condition, now);
        }
        self.status =
            new.remove("/status").filter(|new| !is_equivalent(new, &old.as_value()["status"]));
    }
}

fn with_status(status: JsonText) -> Object {
    Object::from_value(json!({"status": status})).expect("made as an object")
}
