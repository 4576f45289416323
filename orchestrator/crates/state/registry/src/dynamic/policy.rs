//! Admission policies: fetches the inputs of their CEL expressions and applies the results.

use serde_json::{Value, json};

use super::call::HookCall;
use super::{Admission, with_zero_values};
use crate::annotations::annotate;
use crate::write::Write;
use crate::{Actor, ListOptions};
use api::admission::{Action, Denial, Input, Pass, Policy};
use api::cel::Check;
use api::managed::Type;
use api::status::Cause;
use api::validate::error::text;
use api::{FieldSelector, Key, Kind, LabelSelector, Object, Selector, Status, rbac, user};

/// The longest chain of authorization checks that depend on each other's results.
const ROUNDS_MAX: usize = 8;
/// Failed validations of one request that the audit log gets, as upstream.
const AUDITED_MAX: usize = 50;

impl Write<'_> {
    /// A policy can reveal its parameters, so a user who names them in a policy or a binding must
    /// be allowed to read them.
    pub(crate) async fn authorize_params(
        &self,
        old: Option<&Object>,
        new: &Object,
    ) -> Result<(), Status> {
        let same = |field| old.is_some_and(|old| old.get(field) == new.get(field));
        let unchanged =
            ["/spec/paramKind", "/spec/paramRef", "/spec/policyName"].into_iter().all(same);
        if unchanged {
            return Ok(());
        }
        let Some(validator) = self.registry.validator.as_ref() else { return Ok(()) };

        let spec = &new["spec"];
        let kinds = self.registry.catalog().now();
        let (policy, namespace, name) = match (spec.get("paramRef"), spec.get("paramKind")) {
            (None, None) => return Ok(()),
            (None, Some(_)) => (Some(new.clone()), "*", "*"),
            (Some(reference), _) => {
                let kind = kinds
                    .of(new.api_version(), new.kind().trim_end_matches("Binding"))
                    .unwrap_or(self.kind);
                let policy = self.registry.get(kind, &Key::cluster(text(spec, "policyName"))).await;
                (policy.ok(), text(reference, "namespace"), text(reference, "name"))
            }
        };
        let of = policy.as_ref().and_then(|policy| policy.get("/spec/paramKind"));
        let kind = of.and_then(|of| kinds.of(text(of, "apiVersion"), text(of, "kind")));
        let group =
            of.map_or("*", |of| text(of, "apiVersion").split_once('/').unwrap_or_default().0);
        let resource = kind.map_or("*", |kind| &kind.plural);
        let verb = if name.is_empty() { "list" } else { "get" };
        let attributes =
            rbac::Attributes { verb, group, resource, namespace, name, ..Default::default() };
        if validator.allows(self.actor, &attributes).await?.0 {
            return Ok(());
        }
        let why = format!(
            "user {:?} must have {verb:?} permission on the parameters ({resource})",
            self.actor.user
        );
        Err(Status::forbidden(self.kind, new.name(), &why))
    }
}

impl Admission<'_> {
    /// Evaluates expressions until all their authorization checks have answers.
    pub(super) async fn evaluate<T>(&self, expressions: impl Fn() -> T) -> Result<T, Status> {
        // An expression computes up to its cost limit without yielding.
        connection::own_task().await;

        for _ in 0..ROUNDS_MAX {
            let outcome = expressions();
            if self.authorizer.pending_check().is_none() {
                return Ok(outcome);
            }
            while let Some(check) = self.authorizer.pending_check() {
                let (allowed, reason) = self.authorize(&check).await?;
                self.authorizer.record_decision(check, allowed, reason);
            }
        }
        Ok(expressions())
    }

    /// Notes a failed validation for the audit log.
    fn audit(&self, failure: Value) {
        let mut failures = self.failures.lock();
        if failures.len() < AUDITED_MAX {
            failures.push(failure);
            annotate(
                "validation.policy.admission.k8s.io/validation_failure",
                &json!(*failures).to_string(),
            );
        }
    }

    async fn authorize(&self, check: &Check) -> Result<(bool, String), Status> {
        let Some(validator) = &self.registry.validator else {
            return Ok((false, "roles are not read for the writes of components".into()));
        };
        let argument = |name: &str| check.get(name).map(String::as_str);
        let [verb, group, resource, subresource, namespace, name] =
            ["check", "group", "resource", "subresource", "namespace", "name"]
                .map(|field| argument(field).unwrap_or(""));
        let attributes = rbac::Attributes {
            verb,
            group,
            resource,
            subresource,
            namespace,
            name,
            path: argument("path"),
            ..rbac::Attributes::default()
        };
        let account = argument("serviceAccount").and_then(|account| account.split_once(':')).map(
            |(namespace, name)| Actor {
                user: user::of_account(namespace, name),
                groups: user::account_groups(namespace),
                ..Actor::default()
            },
        );
        validator.allows(account.as_ref().unwrap_or(self.actor), &attributes).await
    }
}

impl HookCall<'_> {
    pub(super) async fn validate_by(&self, policy: &Policy) -> Result<(), Status> {
        let name = &policy.name;
        let binding = &self.hook.name;
        let namespace = self.admission.namespace_object().await?;
        let actions = self.hook.spec["validationActions"].as_array();
        let does =
            |action: &str| actions.is_some_and(|all| all.iter().any(|listed| listed == action));
        let mut verdict = Ok(());
        for params in self.params(policy).await? {
            let input = Input { namespace, params: params.as_ref(), ..self.input() };
            let (denials, annotations) = self.admission.evaluate(|| policy.validate(input)).await?;
            for denial in denials.iter().filter(|denial| !(denial.is_error && self.hook.fails_open))
            {
                let message = &denial.message;
                if does("Audit") {
                    self.admission.audit(json!({
                        "message": message, "policy": name, "binding": binding,
                        "expressionIndex": denial.index, "validationActions": actions,
                    }));
                }
                if does("Warn") {
                    self.admission.warnings.add(format!(
                        "Validation failed for ValidatingAdmissionPolicy '{name}' with binding \
                         '{binding}': {message}"
                    ));
                }
                if does("Deny") {
                    verdict = verdict.and_then(|()| self.deny(policy, denial));
                }
            }
            for annotation in annotations {
                match annotation {
                    Ok((key, value)) => annotate(&format!("{name}/{key}"), &value),
                    // Whatever the actions of the binding are.
                    Err(why) => {
                        verdict = verdict.and_then(|()| self.deny(policy, &Denial::error(why)))
                    }
                }
            }
        }
        verdict
    }

    /// Passes a policy that is not reinvoked. Upstream still evaluates its match conditions.
    pub(super) async fn skip(&self, pass: &mut Pass) {
        if let Action::Policy(policy) = &self.hook.action
            && self.params(policy).await.is_ok_and(|params| !params.is_empty())
        {
            pass.note_policy(policy);
        }
    }

    pub(super) async fn mutate_by(
        &self,
        policy: &Policy,
        pass: &mut Pass,
    ) -> Result<Option<Object>, Status> {
        let (admission, Some(mut object)) = (self.admission, self.new.clone()) else {
            return Ok(None);
        };
        let namespace = admission.namespace_object().await?;
        let of = self.kind.map_or(Type::Deduced, Type::of);
        for params in self.params(policy).await? {
            let input = Input { namespace, params: params.as_ref(), ..self.input() };
            pass.note_policy(policy);
            let hold = || pass.matches(policy, Input { object: Some(&object), ..input });
            let hold = admission.evaluate(hold).await?;
            if !hold.or_else(|why| self.deny(policy, &Denial::error(why)).map(|()| false))? {
                continue;
            }
            for nth in 0..policy.mutations.len() {
                let outcome =
                    admission.evaluate(|| pass.mutate(policy, nth, of, &object, input)).await?;
                pass.note_mutation(outcome.is_ok());
                match outcome {
                    Ok(mutated) => object = self.normalize_mutated(&object, mutated)?,
                    Err(why) => self.deny(policy, &Denial::error(why))?,
                }
            }
        }
        Ok(Some(object))
    }

    /// Refuses the request, unless it is for an error that the policy ignores.
    fn deny(&self, policy: &Policy, denial: &Denial) -> Result<(), Status> {
        if denial.is_error && self.hook.fails_open {
            return Ok(());
        }
        let what = if policy.mutations.is_empty() { "ValidatingAdmissionPolicy" } else { "policy" };
        let name = &policy.name;
        let binding = &self.hook.name;
        let why = &denial.message;
        let message = format!("{what} '{name}' with binding '{binding}' denied request: {why}");
        let mut status = Status {
            code: denial.code,
            reason: denial.reason,
            ..self.admission.forbidden(&message)
        };
        if !policy.mutations.is_empty() {
            (status.code, status.message) = (403, message.clone());
        }
        let cause = Cause { reason: "", message, field: String::new() };
        status.details.get_or_insert_default().causes.push(cause);
        Err(status)
    }

    /// The parameter objects: the policy is evaluated once for each.
    async fn params(&self, policy: &Policy) -> Result<Vec<Option<Object>>, Status> {
        let Some(of) = policy.spec.get("paramKind") else { return Ok(vec![None]) };
        let version = text(of, "apiVersion");
        let name = text(of, "kind");
        let kinds = self.admission.registry.catalog().now();
        let why = match (kinds.of(version, name), self.hook.spec.get("paramRef")) {
            (None, _) => format!(
                "failed to configure policy: failed to find resource referenced by paramKind: \
                 '{version}, Kind={name}'"
            ),
            (_, None) => return Ok(vec![None]),
            (Some(kind), Some(reference)) => match self.find_params(kind, reference).await {
                Ok(found) => {
                    return Ok(found.into_iter().map(with_zero_values).map(Some).collect());
                }
                Err(why) => format!("failed to configure binding: {why}"),
            },
        };
        self.deny(policy, &Denial::error(why)).map(|()| Vec::new())
    }

    async fn find_params(&self, kind: &Kind, reference: &Value) -> Result<Vec<Object>, String> {
        const NEEDLESS_NAMESPACE: &str =
            "paramRef.namespace must not be provided for a cluster-scoped `paramKind`";
        const NO_NAMESPACE: &str = "cannot use namespaced paramRef in policy binding that matches \
                                    cluster-scoped resources";

        let registry = self.admission.registry;
        let namespace = match (kind.namespaced, text(reference, "namespace")) {
            (false, "") => None,
            (false, _) => return Err(NEEDLESS_NAMESPACE.into()),
            (true, "") => Some(self.admission.namespace.ok_or(NO_NAMESPACE)?),
            (true, named) => Some(named),
        };
        let selector = match reference.get("selector").map(LabelSelector::from_json) {
            Some(None) => return Err("paramRef.selector is invalid".into()),
            Some(Some(labels)) => Selector { labels, ..Selector::default() },
            None => Selector {
                fields: FieldSelector::name(text(reference, "name")),
                ..Selector::default()
            },
        };
        let which = ListOptions { selector, cached: true, ..ListOptions::default() };
        let found = registry.list(kind, namespace, &which).await.map_err(|why| why.message)?.items;
        if found.is_empty() && reference["parameterNotFoundAction"] == "Deny" {
            return Err(
                "no params found for policy binding with `Deny` parameterNotFoundAction".into()
            );
        }
        Ok(found)
    }
}
