//! What one mutating policy leaves behind for the expressions of the next.
//!
//! Upstream gives mutations a built-in object as JSON until a match condition has been evaluated,
//! and from then on by its Go type. An object that has been read keeps its form until it is
//! replaced. The form decides some results of `==` and `+`.

use super::{Input, Policy};
use crate::Object;
use crate::managed::Type;

/// One pass of a request through the mutating policies that see it in the same API version.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pass {
    has_seen_conditions: bool,
    object_stays_json: bool,
    old_stays_json: bool,
}

impl Pass {
    /// Validating policies and webhooks always read objects by their Go types.
    pub(super) const TYPED: Self =
        Self { has_seen_conditions: true, object_stays_json: false, old_stays_json: false };

    /// Notes that the pass has reached a policy, whether or not its match conditions hold.
    pub fn note_policy(&mut self, policy: &Policy) {
        self.has_seen_conditions |= !policy.conditions.is_empty();
    }

    /// Notes that a mutation has read both objects. If it has succeeded, it has replaced `object`.
    pub fn note_mutation(&mut self, has_succeeded: bool) {
        self.object_stays_json = !has_succeeded && !self.is_typed("object");
        self.old_stays_json = !self.is_typed("oldObject");
    }

    /// Whether the match conditions of a policy hold at this point of the pass.
    pub fn matches(self, policy: &Policy, input: Input<'_>) -> Result<bool, String> {
        policy.conditions.matches_in(self, input)
    }

    /// [`Policy::mutate`] at this point of the pass.
    pub fn mutate(
        self,
        policy: &Policy,
        nth: usize,
        of: Type<'_>,
        object: &Object,
        input: Input<'_>,
    ) -> Result<Object, String> {
        policy.mutate_in(self, nth, of, object, input)
    }

    /// Whether a built-in object in this variable is read by its Go type.
    pub(super) fn is_typed(self, variable: &str) -> bool {
        match variable {
            "object" => self.has_seen_conditions && !self.object_stays_json,
            "oldObject" => self.has_seen_conditions && !self.old_stays_json,
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_that_was_read_as_json_stays_so_until_it_is_replaced() {
        let policy = json!({"spec": {"matchConditions": [{"expression": "true"}]}});
        let policy = Policy::compile(&Object::from_value(policy).expect("a map"));
        let typed = |pass: Pass| ["object", "oldObject"].map(|name| pass.is_typed(name));

        let mut pass = Pass::default();
        pass.note_mutation(false);
        pass.note_policy(&policy);
        assert_eq!(typed(pass), [false, false]);
        pass.note_mutation(true);
        assert_eq!(typed(pass), [true, false]);
    }
}
