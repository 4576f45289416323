//! Dynamic admission: webhooks and policies, which users add to the write path.
//!
//! This module interprets their configuration: which requests match, what a policy decides and what
//! a webhook's response means. The `registry` crate (`dynamic/`) fetches the inputs and makes the
//! calls.

mod environment;
mod matching;
mod pass;
mod policy;
pub mod review;
mod type_checking;

use std::sync::Arc;

use serde_json::Value;

pub(crate) use self::environment::Environment;
pub use self::matching::Attributes;
pub(crate) use self::matching::Criteria;
pub use self::pass::Pass;
pub(crate) use self::policy::Conditions;
pub use self::policy::{Denial, Input, Policy, declared};
pub use self::type_checking::type_checking;
use super::Object;

/// One webhook, or one policy with one of its bindings.
#[derive(Debug)]
pub struct Hook {
    /// Name of the webhook or the binding.
    pub name: String,
    /// The webhook, or the binding's `spec`.
    pub spec: Value,
    /// All must match. The first selects the API version in which the hook sees objects.
    pub criteria: Vec<Criteria>,
    /// `failurePolicy: Ignore`: the request is admitted if the hook fails.
    pub fails_open: bool,
    /// `reinvocationPolicy: IfNeeded`: the hook runs again if a later hook changed the object.
    pub reinvoked: bool,
    /// The webhook call or the policy to run.
    pub action: Action,
}

/// Whether a hook calls a webhook or evaluates a policy.
#[derive(Debug)]
pub enum Action {
    Webhook(Conditions),
    Policy(Arc<Policy>),
}

/// The hooks of one phase in the order of their calls: policies, then webhooks, each by name.
pub fn hooks(policies: &[Object], bindings: &[Object], configurations: &[Object]) -> Vec<Hook> {
    let hook = |name: &str, spec: &Value, rules: &Value, criteria, action| Hook {
        name: name.to_owned(),
        spec: spec.clone(),
        criteria,
        fails_open: rules["failurePolicy"] == "Ignore",
        reinvoked: rules["reinvocationPolicy"] == "IfNeeded",
        action,
    };
    let mut hooks = Vec::new();
    for policy in policies.iter().map(Policy::compile).map(Arc::new) {
        for binding in
            bindings.iter().filter(|binding| binding.text("/spec/policyName") == Some(&policy.name))
        {
            let spec = &binding["spec"];
            let criteria = [&policy.spec["matchConstraints"], &spec["matchResources"]]
                .map(Criteria::of_policy);
            hooks.push(hook(
                binding.name(),
                spec,
                &policy.spec,
                criteria.into(),
                Action::Policy(Arc::clone(&policy)),
            ));
        }
    }
    for spec in configurations.iter().flat_map(|configuration| configuration.items("/webhooks")) {
        let name = spec["name"].as_str().unwrap_or("");
        let action = Action::Webhook(Conditions::compile(spec));
        hooks.push(hook(name, spec, spec, vec![Criteria::of_webhook(spec)], action));
    }
    hooks
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
