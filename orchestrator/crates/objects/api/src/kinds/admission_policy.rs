//! Validating and mutating admission policies, and the bindings that put them into effect.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::webhook::{self, GROUP};
use crate::admission::{Environment, declared};
use crate::cel::Program;
use crate::defaults::{each, ensure, fill_unset, inner};
use crate::table::{Layout, age, column, name, number};
use crate::validate::error::{Causes, Path, items, list, text};
use crate::validate::{Limits, condition, meta, names};
use crate::{LabelSelector, Object};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, SPEC_AND_METADATA, Scheme, TableConvertor, UpdateStrategy, Validation,
    impl_defaults,
};

const ANNOTATIONS_MAX: usize = 20;

#[derive(PartialEq)]
pub(super) enum Policies {
    Mutating,
    Validating,
}

pub(super) struct Bindings(pub(super) Policies);

fn resource(kind: &'static str, plural: &'static str) -> Resource {
    Resource::new(GROUP, kind, plural).category("api-extensions").cluster_scoped().with_generation()
}

impl KindStrategy for Policies {
    fn resource(&self) -> Resource {
        match self {
            Self::Mutating => resource("MutatingAdmissionPolicy", "mutatingadmissionpolicies"),
            Self::Validating => {
                resource("ValidatingAdmissionPolicy", "validatingadmissionpolicies").with_status()
            }
        }
    }
}

impl Scheme for Policies {
    fn set_defaults(&self, policy: &mut Object) {
        let spec = ensure(policy.content_mut(), "spec");
        fill_unset(spec, "failurePolicy", "Fail");
        inner(spec, "matchConstraints").map(default_resources);
    }
}

impl UpdateStrategy for Policies {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn status_reset_fields(&self) -> &'static [&'static str] {
        SPEC_AND_METADATA
    }
}

impl Validation for Policies {
    fn validate(&self, policy: &Object, old: Option<&Object>, _: Limits, causes: &mut Causes) {
        webhook::check_static_suffix(policy, old, causes);

        let (spec, path) = (&policy["spec"], Path::root("spec"));
        causes.supported(
            &path.child("failurePolicy"),
            spec.get("failurePolicy"),
            &["Fail", "Ignore"],
        );
        if let Some(kind) = spec.get("paramKind") {
            parameter_kind(kind, &path.child("paramKind"), causes);
        }
        let field = path.child("matchConstraints");
        match spec.get("matchConstraints") {
            None => causes.required(&field, ""),
            Some(one) if one.get("resourceRules").is_none() => {
                causes.required(&field.child("resourceRules"), "")
            }
            Some(one) => resources(one, &field, self, causes),
        }
        webhook::conditions(spec, &path, causes);
        refuse_namespace_in_conditions(spec, &path, causes);
        let environment = variables(spec, &path, causes);
        let expression =
            |owner: &Value, field: &str, results: &[&str], path: &Path, causes: &mut Causes| {
                webhook::expression(
                    &environment,
                    text(owner, field),
                    results,
                    &path.child(field),
                    causes,
                );
            };
        match self {
            Self::Mutating => mutations(spec, &path, &expression, causes),
            Self::Validating => validations(policy, &path, &expression, causes),
        }
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        condition::check_all(&after["status"], &Path::root("status"), causes);
        for (path, one) in items(
            &after["status"]["typeChecking"],
            "expressionWarnings",
            &Path::root("status.typeChecking"),
        ) {
            causes.require_fields(one, &["fieldRef", "warning"], &path);
        }
    }
}

impl TableConvertor for Policies {
    fn layout(&self) -> Layout {
        let columns = match self {
            Self::Mutating => {
                &const { [column("Name"), number("Mutations"), column("ParamKind"), column("Age")] }
            }
            Self::Validating => {
                &const { [column("Name"), number("Validations"), column("ParamKind"), column("Age")] }
            }
        };
        Layout {
            columns,
            cells: |policy, now| {
                let count =
                    policy.items("/spec/validations").len() + policy.items("/spec/mutations").len();
                let kind = policy
                    .get("/spec/paramKind")
                    .map(|kind| format!("{}/{}", text(kind, "apiVersion"), text(kind, "kind")));
                vec![
                    name(policy),
                    count.into(),
                    kind.as_deref().unwrap_or("<unset>").into(),
                    age(policy, now),
                ]
            },
        }
    }
}

impl_defaults!(Policies: CreateStrategy, DeleteStrategy, Allocation);

/// Checks the expression in a field of a value, given the types that its result may have.
type Expression<'a> = &'a dyn Fn(&Value, &str, &[&str], &Path, &mut Causes);

/// The match conditions of a stored policy see the namespace, where upstream's see null.
fn refuse_namespace_in_conditions(spec: &Value, path: &Path, causes: &mut Causes) {
    let why = "namespaceObject is always null in the match conditions of Kubernetes; use \
               spec.matchConstraints.namespaceSelector or request.namespace, or move the test \
               into a validation or a mutation";
    for (path, condition) in items(spec, "matchConditions", path) {
        let given = text(condition, "expression");
        if Program::compile(given, &declared(spec)).uses("namespaceObject") {
            causes.invalid(&path.child("expression"), given, why);
        }
    }
}

/// Validates the variables, each of which may use those before it.
fn variables(spec: &Value, path: &Path, causes: &mut Causes) -> Environment {
    let mut environment = Environment::new(spec);
    for (path, variable) in items(spec, "variables", path) {
        let (name, field) = (text(variable, "name"), path.child("name"));
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if name.trim().is_empty() {
            causes.required(&field, "name is not specified");
        } else if !is_word || name.starts_with(|first: char| first.is_ascii_digit()) {
            causes.invalid(&field, name, "must be a valid CEL identifier");
        }
        let given = text(variable, "expression");
        let of = webhook::expression(&environment, given, &[], &path.child("expression"), causes);
        environment.add_variable(name, &of);
    }
    environment
}

fn validations(policy: &Object, path: &Path, expression: Expression<'_>, causes: &mut Causes) {
    let spec = &policy["spec"];
    let lists = ["validations", "auditAnnotations"];
    if lists.iter().all(|list| spec.get(list).is_none()) {
        for list in lists {
            causes.required(
                &path.child(list),
                "validations or auditAnnotations must contain at least one item",
            );
        }
    }
    for (path, one) in items(spec, "validations", path) {
        expression(one, "expression", &["bool"], &path, causes);
        if !text(one, "messageExpression").is_empty() {
            expression(one, "messageExpression", &["string"], &path, causes);
        }
        if text(one, "message").trim().contains(['\n', '\r']) {
            causes.invalid(
                &path.child("message"),
                text(one, "message"),
                "must not contain line breaks",
            );
        }
        causes.supported(
            &path.child("reason"),
            one.get("reason"),
            &["Forbidden", "Invalid", "RequestEntityTooLarge"],
        );
    }
    let mut keys = BTreeSet::new();
    for (path, one) in items(spec, "auditAnnotations", path) {
        let key = format!("{}/{}", policy.name(), text(one, "key"));
        causes.invalid_all(&path.child("key"), &key, names::qualified_name(&key));
        expression(one, "valueExpression", &["string", "null"], &path, causes);
        if !keys.insert(key) {
            causes.duplicate(&path.child("key"), text(one, "key"));
        }
    }
    if keys.len() > ANNOTATIONS_MAX {
        causes.invalid_without_value(
            &path.child("auditAnnotations"),
            &format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations"),
        );
    }
}

fn mutations(spec: &Value, path: &Path, expression: Expression<'_>, causes: &mut Causes) {
    if spec.get("mutations").is_none() {
        causes.required(&path.child("mutations"), "mutations must contain at least one item");
    }
    for (path, one) in items(spec, "mutations", path) {
        one_of(one, "patchType", &["ApplyConfiguration", "JSONPatch"], &path, causes);
        let (wanted, other, result) = match text(one, "patchType") {
            "JSONPatch" => ("jsonPatch", "applyConfiguration", "list(JSONPatch)"),
            "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", "Object"),
            _ => continue,
        };
        let when = format!("be specified when patchType is {}", text(one, "patchType"));
        match one.get(wanted) {
            Some(patch) => expression(patch, "expression", &[result], &path.child(wanted), causes),
            None => causes.required(&path.child(wanted), &format!("must {when}")),
        }
        if one.get(other).is_some() {
            causes.invalid(&path.child(other), format!("{{{other}}}"), &format!("must not {when}"));
        }
    }
    one_of(spec, "reinvocationPolicy", &["IfNeeded", "Never"], path, causes);
}

impl KindStrategy for Bindings {
    fn resource(&self) -> Resource {
        match self.0 {
            Policies::Mutating => {
                resource("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings")
            }
            Policies::Validating => {
                resource("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings")
            }
        }
    }
}

impl Scheme for Bindings {
    fn set_defaults(&self, binding: &mut Object) {
        inner(ensure(binding.content_mut(), "spec"), "matchResources").map(default_resources);
    }
}

impl UpdateStrategy for Bindings {
    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

impl Validation for Bindings {
    fn validate(&self, binding: &Object, old: Option<&Object>, _: Limits, causes: &mut Causes) {
        webhook::check_static_suffix(binding, old, causes);

        let (spec, path) = (&binding["spec"], Path::root("spec"));
        match text(spec, "policyName") {
            "" => causes.required(&path.child("policyName"), ""),
            name => causes.invalid_all(&path.child("policyName"), name, names::dns_subdomain(name)),
        }
        if let Some(reference) = spec.get("paramRef") {
            parameters(reference, &path.child("paramRef"), causes);
        }
        if let Some(matched) = spec.get("matchResources") {
            resources(matched, &path.child("matchResources"), &self.0, causes);
        }
        if self.0 == Policies::Validating {
            actions(spec, &path, causes);
        }
    }
}

impl TableConvertor for Bindings {
    fn layout(&self) -> Layout {
        Layout {
            columns: &const { [column("Name"), column("PolicyName"), column("ParamRef"), column("Age")] },
            cells: |binding, now| {
                let namespace = binding.text("/spec/paramRef/namespace").unwrap_or("*");
                let named =
                    binding.text("/spec/paramRef/name").map(|name| format!("{namespace}/{name}"));
                let selector =
                    binding.get("/spec/paramRef/selector").and_then(LabelSelector::from_json);
                let params = named.or_else(|| Some(selector?.to_text()));
                let policy = binding.text("/spec/policyName").into();
                vec![
                    name(binding),
                    policy,
                    params.as_deref().unwrap_or("<unset>").into(),
                    age(binding, now),
                ]
            },
        }
    }
}

impl_defaults!(Bindings: CreateStrategy, DeleteStrategy, Allocation);

fn parameters(reference: &Value, path: &Path, causes: &mut Causes) {
    match (text(reference, "name"), reference.get("selector")) {
        ("", None) => causes.required(path, "one of name or selector must be specified"),
        ("", Some(selector)) => meta::selector(selector, &path.child("selector"), causes),
        (name, None) => causes.invalid_all(&path.child("name"), name, names::path_segment(name)),
        (_, Some(_)) => {
            for field in ["name", "selector"] {
                causes.forbidden(&path.child(field), "name and selector are mutually exclusive");
            }
        }
    }
    one_of(reference, "parameterNotFoundAction", &["Deny", "Allow"], path, causes);
}

fn actions(spec: &Value, path: &Path, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    let field = path.child("validationActions");
    for (path, action) in items(spec, "validationActions", path) {
        causes.supported(&path, Some(action), &["Audit", "Deny", "Warn"]);
        if !seen.insert(action.as_str().unwrap_or("")) {
            causes.duplicate(&path, action.clone());
        }
    }
    if seen.is_empty() {
        causes.required(&field, "");
    } else if seen.contains("Deny") && seen.contains("Warn") {
        let why = "must not contain both Deny and Warn (repeating the same validation failure \
                   information in the API response and headers serves no purpose)";
        causes.invalid(&field, spec["validationActions"].clone(), why);
    }
}

const RULES: [&str; 2] = ["resourceRules", "excludeResourceRules"];

fn default_resources(matched: &mut Map<String, Value>) {
    fill_unset(matched, "matchPolicy", "Equivalent");
    ensure(matched, "namespaceSelector");
    ensure(matched, "objectSelector");
    for field in RULES {
        each(matched, field).for_each(|rule| fill_unset(rule, "scope", "*"));
    }
}

fn resources(matched: &Value, path: &Path, of: &Policies, causes: &mut Causes) {
    causes.supported_field(matched, "matchPolicy", path, &["Equivalent", "Exact"]);
    for field in ["namespaceSelector", "objectSelector"] {
        meta::selector(&matched[field], &path.child(field), causes);
    }
    for (path, rule) in RULES.iter().flat_map(|field| items(matched, field, path)) {
        webhook::rule(rule, &path, causes);
        causes.format_each(rule, "resourceNames", &path, names::path_segment);
        causes.unique(rule, "resourceNames", &path, &[]);
    }
    for (_, rule) in items(matched, RULES[0], path).filter(|_| *of == Policies::Mutating) {
        for operation in list(&rule["operations"]) {
            causes.supported(
                &path.child("resourceRules.operations"),
                Some(operation),
                &["*", "CONNECT", "CREATE", "UPDATE"],
            );
        }
    }
}

/// Validates a required field whose value must be in `known`.
fn one_of(value: &Value, field: &str, known: &[&str], path: &Path, causes: &mut Causes) {
    match text(value, field) {
        "" => causes.required(&path.child(field), ""),
        _ => causes.supported(&path.child(field), value.get(field), known),
    }
}

fn parameter_kind(kind: &Value, path: &Path, causes: &mut Causes) {
    let whole = text(kind, "apiVersion");
    let field = path.child("apiVersion");
    match whole.split_once('/').unwrap_or(("", whole)) {
        ("", "") => causes.required(&field, ""),
        (_, version) if version.contains('/') => {
            causes.invalid(&field, whole, &format!("unexpected GroupVersion string: {whole}"))
        }
        (group, version) => {
            if !group.is_empty() {
                causes.invalid_all(&field, group, names::joined(group, names::dns_subdomain, ","));
            }
            causes.invalid_all(&field, version, names::joined(version, names::dns_1035_label, ","));
        }
    }
    causes.name(kind, "kind", path, |name| {
        let wrong = names::joined(&name.to_lowercase(), names::dns_1035_label, ",");
        wrong
            .iter()
            .map(|why| format!("may have mixed case, but should otherwise match: {why}"))
            .collect()
    });
}
