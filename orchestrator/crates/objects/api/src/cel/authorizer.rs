//! The `authorizer` of admission: `authorizer.group('').resource('pods').check('get').allowed()`.
//!
//! Evaluation is synchronous. A check with no decision yet fails and is recorded; the caller
//! obtains the decision and evaluates again.

use std::collections::BTreeMap;
use std::sync::Arc;

use kube_cel::cel::objects::Opaque;
use parking_lot::{Mutex, MutexGuard};

use super::eval::STEP;
use super::{Error, Evaluator, Outcome, Value, value};
use crate::validate::names;

/// How the names of this library's types begin.
pub(super) const TYPE_PREFIX: &str = "kubernetes.authorization.";
pub(super) const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
pub(super) const RESOURCE_CHECK: &str = "kubernetes.authorization.ResourceCheck";
pub(super) const FUNCTIONS: [&str; 14] = [
    "path",
    "group",
    "resource",
    "subresource",
    "namespace",
    "name",
    "fieldSelector",
    "labelSelector",
    "serviceAccount",
    "check",
    "allowed",
    "reason",
    "errored",
    "error",
];
/// The cost of a check. As upstream, two fit into the limit of one expression.
const CHECK_COST: usize = 350_000 * STEP;

/// The arguments of one check, by the functions that took them. `check` has the verb,
/// `serviceAccount` has `NAMESPACE:NAME`.
pub type Check = BTreeMap<String, String>;

/// The authorization checks of one request, each with its decision and reason once known.
#[derive(Debug, Default)]
pub struct Authorizer(Mutex<BTreeMap<Check, Option<(bool, String)>>>);

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Authorizer {}

impl Authorizer {
    /// A check that has no decision yet.
    pub fn pending_check(&self) -> Option<Check> {
        self.checks()
            .iter()
            .find(|(_, recorded)| recorded.is_none())
            .map(|(check, _)| check.clone())
    }

    /// Records the decision for a check.
    pub fn record_decision(&self, check: Check, allowed: bool, reason: String) {
        self.checks().insert(check, Some((allowed, reason)));
    }

    fn checks(&self) -> MutexGuard<'_, BTreeMap<Check, Option<(bool, String)>>> {
        self.0.lock()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Builder {
    check: Check,
    request_resource: Check,
}

impl Opaque for Builder {
    fn runtime_type_name(&self) -> &str {
        AUTHORIZER
    }
}

/// `authorizer.requestResource`.
pub(super) fn select(of: &Value, name: &str) -> Option<Value> {
    if name != "requestResource" {
        return None;
    }
    let check = value::downcast::<Builder>(of)?.request_resource.clone();
    Some(Value::Opaque(Arc::new(Builder { check, ..Builder::default() })))
}

impl<'a> Evaluator<'a> {
    pub(crate) fn bind_authorizer(&mut self, authorizer: &'a Authorizer, request_resource: Check) {
        self.authorizer = Some(authorizer);
        self.bind(
            "authorizer",
            Value::Opaque(Arc::new(Builder { request_resource, ..Builder::default() })),
        );
    }

    pub(super) fn authorize(&mut self, name: &str, args: &[Value]) -> Outcome {
        args.iter().try_for_each(|arg| self.charge_size(arg))?;
        let (receiver, text) = match args {
            [decision] => return value::field(decision, name).cloned().ok_or(Error::Overload),
            [receiver, Value::String(text)] if name != "serviceAccount" => {
                if matches!(name, "path" | "resource") && text.trim().is_empty() {
                    return Err(Error::Failed(format!("{name} must not be empty")));
                }
                (receiver, text.to_string())
            }
            [receiver, Value::String(namespace), Value::String(account)]
                if name == "serviceAccount" =>
            {
                if !names::dns_subdomain(account).is_empty() {
                    return Err(Error::Failed("Invalid service account name".into()));
                }
                if !names::dns_label(namespace).is_empty() {
                    return Err(Error::Failed("Invalid service account namespace".into()));
                }
                (receiver, format!("{namespace}:{account}"))
            }
            _ => return Err(Error::Overload),
        };
        let mut next = value::downcast::<Builder>(receiver).ok_or(Error::Overload)?.clone();
        next.check.insert(name.to_owned(), text);
        self.charge(next.check.values().map(String::len).sum())?;
        if name != "check" {
            return Ok(Value::Opaque(Arc::new(next)));
        }
        self.charge(CHECK_COST)?;
        let recorded = self
            .authorizer
            .and_then(|authorizer| authorizer.checks().entry(next.check).or_default().clone());
        let (allowed, reason) =
            recorded.ok_or_else(|| Error::Failed("too many authorization checks".into()))?;
        let decision = [
            ("allowed", allowed.into()),
            ("reason", reason.into()),
            ("errored", false.into()),
            ("error", "".into()),
        ];
        Ok(value::map(decision.map(|(name, value)| (name.into(), value))))
    }
}
