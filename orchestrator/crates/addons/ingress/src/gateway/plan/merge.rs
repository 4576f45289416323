//! Merges a status into the stored one. The time of a condition moves only with its status, and
//! what other controllers have written stays where it is.

use serde_json::{Value, json};

use api::validate::error::{list, text};

use crate::gateway::CONTROLLER;
use crate::gateway::objects::{Id, ObjectKind, Version};

/// The conditions that are present only at times. Any other that is not desired is another's.
pub(super) const INSECURE: &str = "InsecureFrontendValidationMode";
pub(super) const HOST_PORT: &str = "orchestrator.local/HostPort";
pub(super) const HOST_SHARED: &str = "orchestrator.local/HostShared";
/// The bounds of the schema.
const PARENTS_MAX: usize = 32;
const ANCESTORS_MAX: usize = 16;

/// This controller's part of the status of an object.
pub(crate) struct DesiredStatus {
    pub(crate) id: Id,
    /// The spec that it describes.
    pub(crate) version: Version,
    /// Its conditions have neither time nor generation. For a route or a policy it is the list of
    /// this controller's entries.
    pub(super) value: Value,
}

impl DesiredStatus {
    /// The status to write over `old`; `None` if that is right already.
    pub(crate) fn merged(&self, old: &Value, now: &str) -> Option<Value> {
        let new = match self.id.kind {
            ObjectKind::Policy => {
                self.entries(old, ["ancestors", "ancestorRef"], ANCESTORS_MAX, now)?
            }
            kind if kind.route().is_some() => {
                self.entries(old, ["parents", "parentRef"], PARENTS_MAX, now)?
            }
            _ => {
                let mut new = self.stamped(&self.value, old, now);
                for listener in
                    new.get_mut("listeners").and_then(Value::as_array_mut).into_iter().flatten()
                {
                    let old =
                        list(&old["listeners"]).iter().find(|old| old["name"] == listener["name"]);
                    *listener = self.stamped(listener, old.unwrap_or(&Value::Null), now);
                }
                new
            }
        };

        // The definitions of an earlier release drop the fields that they lack.
        let is_dropped = |field: &String| {
            matches!(field.as_str(), "attachedListenerSets" | "supportedFeatures")
                && old.get(field).is_none()
        };
        let mut fields = new.as_object()?.iter().filter(|(field, _)| !is_dropped(field));
        fields.any(|(field, value)| old[field] != *value).then_some(new)
    }

    fn entries(
        &self,
        old: &Value,
        [field, name]: [&str; 2],
        max: usize,
        now: &str,
    ) -> Option<Value> {
        let mut unwritten = Vec::from_iter(list(&self.value));
        let old = list(&old[field]);
        if unwritten.is_empty() && old.is_empty() {
            return None;
        }

        let mut entries = Vec::new();
        for old in old {
            if old["controllerName"] != CONTROLLER {
                entries.push(old.clone());
            } else if let Some(nth) = unwritten.iter().position(|new| new[name] == old[name]) {
                entries.push(self.stamped(unwritten.remove(nth), old, now));
            }
        }
        entries.extend(unwritten.into_iter().map(|new| self.stamped(new, &Value::Null, now)));
        entries.truncate(max);
        Some(json!({field: entries}))
    }

    /// `new` with its conditions completed.
    fn stamped(&self, new: &Value, old: &Value, now: &str) -> Value {
        let wanted = list(&new["conditions"]);
        let old = list(&old["conditions"]);
        let mut conditions = wanted.to_vec();
        for condition in &mut conditions {
            let same = |old: &&Value| {
                old["type"] == condition["type"] && old["status"] == condition["status"]
            };
            let since = old.iter().find(same).map_or(now, |old| text(old, "lastTransitionTime"));
            condition["lastTransitionTime"] = since.into();
            condition["observedGeneration"] = self.version.generation.into();
        }

        let is_anothers = |old: &&Value| {
            ![INSECURE, HOST_PORT, HOST_SHARED].contains(&text(old, "type"))
                && wanted.iter().all(|new| new["type"] != old["type"])
        };
        conditions.extend(old.iter().filter(is_anothers).cloned());
        let mut new = new.clone();
        new["conditions"] = conditions.into();
        new
    }
}
