//! The `authorizer` of admission: `authorizer.group('').resource('pods').check('get').allowed()`.
//!
//! Evaluation is synchronous. A check with no decision yet fails and is recorded; the caller
//! obtains the decision and evaluates again.

use std::collections::BTreeMap;
use std::sync::Arc;

use kube_cel::cel::objects::Opaque;
use parking_lot::{Mutex, MutexGuard};

use super::eval::STEP;
use super::{Error, Evaluator, Outcome, Value, overloads, value};
use crate::validate::names;

/// How the names of this library's types begin.
pub(super) const TYPE_PREFIX: &str = "kubernetes.authorization.";
pub(super) const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
pub(super) const RESOURCE_CHECK: &str = "kubernetes.authorization.ResourceCheck";
/// As upstream, this is a variable of its own and not a field.
pub(super) const REQUEST_RESOURCE: &str = "authorizer.requestResource";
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

/// A check at any stage from `authorizer` to its decision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Builder {
    type_name: &'static str,
    check: Check,
    allowed: bool,
    reason: String,
}

impl Opaque for Builder {
    fn runtime_type_name(&self) -> &str {
        self.type_name
    }
}

impl<'a> Evaluator<'a> {
    pub(crate) fn bind_authorizer(&mut self, authorizer: &'a Authorizer, request_resource: Check) {
        let builder = |type_name, check| {
            Value::Opaque(Arc::new(Builder { type_name, check, ..Builder::default() }))
        };
        self.authorizer = Some(authorizer);
        self.bind("authorizer", builder(AUTHORIZER, Check::new()));
        self.bind(REQUEST_RESOURCE, builder(RESOURCE_CHECK, request_resource));
    }

    pub(super) fn authorize(&mut self, name: &str, args: &[Value]) -> Outcome {
        args.iter().try_for_each(|arg| self.charge_size(arg))?;
        let receiver = args.first().and_then(value::downcast::<Builder>).ok_or(Error::Overload)?;
        let type_name =
            overloads::result_of_method(receiver.type_name, name).ok_or(Error::Overload)?;

        let text = match args {
            [_] if name == "allowed" => return Ok(receiver.allowed.into()),
            [_] if name == "reason" => return Ok(receiver.reason.as_str().into()),
            [_] if name == "errored" => return Ok(false.into()),
            [_] if name == "error" => return Ok("".into()),
            [_, Value::String(text)] if name != "serviceAccount" => {
                if matches!(name, "path" | "resource") && text.trim().is_empty() {
                    return Err(Error::Failed(format!("{name} must not be empty")));
                }
                text.to_string()
            }
            [_, Value::String(namespace), Value::String(account)] if name == "serviceAccount" => {
                if !names::dns_subdomain(account).is_empty() {
                    return Err(Error::Failed("Invalid service account name".into()));
                }
                if !names::dns_label(namespace).is_empty() {
                    return Err(Error::Failed("Invalid service account namespace".into()));
                }
                format!("{namespace}:{account}")
            }
            _ => return Err(Error::Overload),
        };

        let mut next = Builder { type_name, ..receiver.clone() };
        next.check.insert(name.to_owned(), text);
        self.charge(next.check.values().map(String::len).sum())?;
        if name != "check" {
            return Ok(Value::Opaque(Arc::new(next)));
        }
        self.charge(super::cost::CHECK * STEP)?;
        let recorded = self
            .authorizer
            .and_then(|authorizer| authorizer.checks().entry(next.check).or_default().clone());
        let (allowed, reason) =
            recorded.ok_or_else(|| Error::Failed("too many authorization checks".into()))?;
        Ok(Value::Opaque(Arc::new(Builder { type_name, check: Check::new(), allowed, reason })))
    }
}
