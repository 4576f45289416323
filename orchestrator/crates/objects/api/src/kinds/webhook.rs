//! `MutatingWebhookConfigurations` and `ValidatingWebhookConfigurations`: programs that change or refuse
//! objects before they are stored.

use std::collections::BTreeSet;

use http::Uri;
use serde_json::{Value, json};

use crate::admission::Environment;
use crate::admission::review::VERSIONS as REVIEWS;
use crate::cel::Type;
use crate::defaults::{each, ensure, fill, fill_unset, inner};
use crate::object::Object;
use crate::table::{Layout, age, column, name, number};
use crate::validate::error::{Causes, Path, items, list, text};
use crate::validate::{Limits, meta, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

/// The group of all that configures admission.
pub const GROUP: &str = "admissionregistration.k8s.io";
const TIMEOUT_S: std::ops::RangeInclusive<i64> = 1..=30;
const STATIC_SUFFIX: &str = ".static.k8s.io";
const CONDITIONS_MAX: usize = 64;
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const URL_FORM: &str = "; desired format: https://host[/path]";
/// The groups and resources that no webhook sees: a broken one must not stop authentication.
const EXCLUDED: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

/// The strategy of the mutating or the validating webhook configuration.
pub(super) enum Webhooks {
    Mutating,
    Validating,
}

impl KindStrategy for Webhooks {
    fn resource(&self) -> Resource {
        let (kind, plural) = match self {
            Self::Mutating => ("MutatingWebhookConfiguration", "mutatingwebhookconfigurations"),
            Self::Validating => {
                ("ValidatingWebhookConfiguration", "validatingwebhookconfigurations")
            }
        };
        Resource::new(GROUP, kind, plural)
            .category("api-extensions")
            .cluster_scoped()
            .with_generation()
    }
}

impl Scheme for Webhooks {
    fn set_defaults(&self, configuration: &mut Object) {
        for hook in each(configuration.content_mut(), "webhooks") {
            fill_unset(hook, "failurePolicy", "Fail");
            fill_unset(hook, "matchPolicy", "Equivalent");
            fill(hook, "timeoutSeconds", 10);
            ensure(hook, "namespaceSelector");
            ensure(hook, "objectSelector");
            if matches!(self, Self::Mutating) {
                fill_unset(hook, "reinvocationPolicy", "Never");
            }
            each(hook, "rules").for_each(|rule| fill_unset(rule, "scope", "*"));
            if let Some(service) = inner(hook, "clientConfig").and_then(|to| inner(to, "service")) {
                fill(service, "port", 443);
            }
        }
    }
}

impl UpdateStrategy for Webhooks {
    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

impl Validation for Webhooks {
    fn validate(&self, hooks: &Object, old: Option<&Object>, _: Limits, causes: &mut Causes) {
        check_static_suffix(hooks, old, causes);
        check(hooks, causes);
    }

    fn spec_warnings(&self, configuration: &Object) -> Vec<String> {
        let mut warnings = Vec::new();
        for (hook_index, hook) in configuration.items("/webhooks").iter().enumerate() {
            for (rule_index, rule) in list(&hook["rules"]).iter().enumerate() {
                let has = |field: &str, word: &str| list(&rule[field]).contains(&word.into());
                for (group, resource) in EXCLUDED {
                    if has("apiGroups", group) && has("resources", resource) {
                        warnings.push(format!(
                            "webhooks[{hook_index}].rules[{rule_index}]: {resource}.{group} is \
                             excluded from admission webhooks; this rule will have no effect"
                        ));
                    }
                }
            }
        }
        warnings
    }
}

impl TableConvertor for Webhooks {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Webhooks: CreateStrategy, DeleteStrategy, Allocation);

/// Refuses a new object whose name Kubernetes reserves for hooks that come from files.
pub(super) fn check_static_suffix(new: &Object, old: Option<&Object>, causes: &mut Causes) {
    if old.is_none() && new.name().ends_with(STATIC_SUFFIX) {
        let why = format!(
            "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based \
             configurations and cannot be managed via the API"
        );
        causes.invalid(&Path::root("metadata").child("name"), new.name(), &why);
    }
}

fn check(configuration: &Object, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for (nth, hook) in configuration.items("/webhooks").iter().enumerate() {
        let path = Path::root("webhooks").item(nth);
        let (name, field) = (text(hook, "name"), path.child("name"));
        let wrong = names::dns_subdomain(name);
        if name.is_empty() {
            causes.required(&field, "");
        } else if !wrong.is_empty() {
            causes.invalid(&field, name, &wrong.join(","));
        } else if name.split('.').count() < 3 {
            let why = "should be a domain with at least three segments separated by dots";
            causes.invalid(&field, name, why);
        }
        check_hook(hook, &path, causes);
        reviews(&hook["admissionReviewVersions"], &path.child("admissionReviewVersions"), causes);
        if !name.is_empty() && !seen.insert(name) {
            causes.duplicate(&field, name);
        }
    }
}

fn check_hook(hook: &Value, path: &Path, causes: &mut Causes) {
    items(hook, "rules", path).for_each(|(path, one)| rule(one, &path, causes));
    let words: [(&str, &[&str]); 3] = [
        ("failurePolicy", &["Fail", "Ignore"]),
        ("matchPolicy", &["Equivalent", "Exact"]),
        ("reinvocationPolicy", &["IfNeeded", "Never"]),
    ];
    for (field, known) in words {
        causes.supported(&path.child(field), hook.get(field), known);
    }
    let effects = ["None", "NoneOnDryRun"];
    if hook.get("sideEffects").is_none() {
        let why = format!("must specify one of {}", effects.join(", "));
        causes.required(&path.child("sideEffects"), &why);
    }
    causes.supported(&path.child("sideEffects"), hook.get("sideEffects"), &effects);
    if let Some(seconds) = hook.get("timeoutSeconds").and_then(Value::as_i64)
        && !TIMEOUT_S.contains(&seconds)
    {
        let why = "the timeout value must be between 1 and 30 seconds";
        causes.invalid(&path.child("timeoutSeconds"), seconds, why);
    }
    for field in ["namespaceSelector", "objectSelector"] {
        if let Some(selector) = hook.get(field) {
            meta::selector(selector, &path.child(field), causes);
        }
    }
    let none = json!({});
    address(hook.get("clientConfig").unwrap_or(&none), &path.child("clientConfig"), causes);
    conditions(hook, path, causes);
}

/// Validates an expression of a webhook or a policy by [`Environment::check`]. Returns its type.
pub(super) fn expression(
    environment: &Environment,
    text: &str,
    results: &[&str],
    path: &Path,
    causes: &mut Causes,
) -> Type {
    if text.trim().is_empty() {
        causes.required(path, "");
        return Type::DYN;
    }
    environment.check(text, results).unwrap_or_else(|why| {
        causes.invalid(path, text, &why);
        Type::DYN
    })
}

/// Validates `matchConditions`.
pub(super) fn conditions(hook: &Value, path: &Path, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    let mut count = 0;
    let environment = Environment::new(hook);
    for (path, condition) in items(hook, "matchConditions", path) {
        count += 1;
        let given = text(condition, "expression");
        expression(&environment, given, &["bool"], &path.child("expression"), causes);
        let (name, field) = (text(condition, "name"), path.child("name"));
        match name {
            "" => causes.required(&field, ""),
            _ => causes.invalid_all(&field, name, names::qualified_name(name)),
        }
        if !name.is_empty() && !seen.insert(name) {
            causes.duplicate(&field, name);
        }
    }
    if count > CONDITIONS_MAX {
        causes.too_many(&path.child("matchConditions"), count, CONDITIONS_MAX);
    }
}

pub(super) fn reviews(versions: &Value, path: &Path, causes: &mut Causes) {
    let versions = versions.as_array().map_or(&[][..], Vec::as_slice);
    if versions.is_empty() {
        causes.required(path, &format!("must specify one of {}", REVIEWS.join(", ")));
        return;
    }
    for (nth, version) in versions.iter().enumerate() {
        let field = path.item(nth);
        let given = version.as_str().unwrap_or("");
        if versions[..nth].contains(version) {
            causes.invalid(&field, given, "duplicate version");
        } else {
            causes.invalid_all(&field, given, names::dns_1035_label(given));
        }
    }
    if !versions.iter().any(|version| REVIEWS.iter().any(|known| version == known)) {
        let why = format!("must include at least one of {}", REVIEWS.join(", "));
        causes.invalid(path, versions.to_vec(), &why);
    }
}

/// Validates a rule that selects the requests for a webhook.
pub(super) fn rule(rule: &Value, path: &Path, causes: &mut Causes) {
    let lists = [
        ("operations", "operations"),
        ("apiGroups", "API groups"),
        ("apiVersions", "API versions"),
    ];
    for (field, words) in lists {
        let all = rule.get(field).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let path = path.child(field);
        if all.is_empty() {
            causes.required(&path, "");
        }
        if all.len() > 1 && all.iter().any(|item| item == "*") {
            let why = format!("if '*' is present, must not specify other {words}");
            causes.invalid(&path, all.to_vec(), &why);
        }
        for (nth, one) in all.iter().enumerate() {
            match field {
                "operations" => causes.supported(&path.item(nth), Some(one), &OPERATIONS),
                "apiVersions" if one == "" => causes.required(&path.item(nth), ""),
                _ => {}
            }
        }
    }
    resources(rule, &path.child("resources"), causes);
    causes.supported(&path.child("scope"), rule.get("scope"), &["*", "Cluster", "Namespaced"]);
}

/// Validates resources and subresources: `pods`, `pods/status`, `*/scale`, `*/*`.
fn resources(rule: &Value, path: &Path, causes: &mut Causes) {
    let given = rule.get("resources").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let all: Vec<&str> = given.iter().map(|item| item.as_str().unwrap_or("")).collect();
    if all.is_empty() {
        causes.required(path, "");
    }
    for (nth, one) in all.iter().enumerate() {
        if one.is_empty() {
            causes.required(&path.item(nth), "");
        }
        let Some((resource, subresource)) = one.split_once('/') else { continue };
        for whole in [format!("{resource}/*"), format!("*/{subresource}")] {
            if all[..nth].contains(&whole.as_str()) {
                let why = format!("if '{whole}' is present, must not specify {one}");
                causes.invalid(&path.item(nth), *one, &why);
            }
        }
    }
    if all.len() > 1 && all.contains(&"*/*") {
        let why = "if '*/*' is present, must not specify other resources";
        causes.invalid(path, given.to_vec(), why);
    }
    // Upstream looks only at the last one.
    if all.contains(&"*") && all.iter().rfind(|resource| !resource.contains('/')) != Some(&"*") {
        let why = "if '*' is present, must not specify other resources without subresources";
        causes.invalid(path, given.to_vec(), why);
    }
}

/// Validates a `clientConfig`: a URL or a Service.
pub(super) fn address(to: &Value, path: &Path, causes: &mut Causes) {
    match (to.get("url").and_then(Value::as_str), to.get("service")) {
        (Some(text), None) => url(text, &path.child("url"), causes),
        (None, Some(to)) => service(to, &path.child("service"), causes),
        _ => causes.required(path, "exactly one of url or service is required"),
    }
}

fn url(given: &str, path: &Path, causes: &mut Causes) {
    let (address, fragment) = given.split_once('#').unwrap_or((given, ""));
    let Ok(parsed) = address.parse::<Uri>() else {
        let why = format!("url must be a valid URL: {given:?} cannot be read{URL_FORM}");
        return causes.required(path, &why);
    };
    let scheme = parsed.scheme_str().unwrap_or("");
    if scheme != "https" {
        let why = format!("'https' is the only allowed URL scheme{URL_FORM}");
        causes.invalid(path, scheme, &why);
    }
    let authority = parsed.authority().map_or("", http::uri::Authority::as_str);
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if host.is_empty() {
        causes.invalid(path, host, &format!("host must be specified{URL_FORM}"));
    }
    let refused = [
        (user, "user information is not permitted in the URL"),
        (fragment, "fragments are not permitted in the URL"),
        (parsed.query().unwrap_or(""), "query parameters are not permitted in the URL"),
    ];
    for (part, why) in refused.into_iter().filter(|(part, _)| !part.is_empty()) {
        causes.invalid(path, part, why);
    }
}

pub(super) fn service(service: &Value, path: &Path, causes: &mut Causes) {
    for field in ["name", "namespace"] {
        if text(service, field).is_empty() {
            causes.required(&path.child(field), "");
        }
    }
    let port = service.get("port").and_then(Value::as_i64).unwrap_or(0);
    if !(1..=65_535).contains(&port) {
        let why = "port is not valid: must be between 1 and 65535, inclusive";
        causes.invalid(&path.child("port"), port, why);
    }
    let given = text(service, "path");
    let field = path.child("path");
    if given.is_empty() || given == "/" {
        return;
    }
    if !given.starts_with('/') {
        causes.invalid(&field, given, "must start with a '/'");
    }
    let steps = given.strip_prefix('/').unwrap_or(given);
    for (nth, step) in steps.strip_suffix('/').unwrap_or(steps).split('/').enumerate() {
        if step.is_empty() {
            causes.invalid(&field, given, &format!("segment[{nth}] may not be empty"));
            continue;
        }
        for why in names::dns_subdomain(step) {
            causes.invalid(&field, given, &format!("segment[{nth}]: {why}"));
        }
    }
}

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), number("Webhooks"), column("Age")],
    cells: |object, now| {
        vec![name(object), object.items("/webhooks").len().into(), age(object, now)]
    },
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate::testing::messages;

    fn errors(change: Value) -> Vec<String> {
        let mut hook = json!({
            "name": "a.b.c", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": {"service": {"name": "s", "namespace": "n", "path": "/check"}},
            "rules": [{
                "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"],
                "resources": ["pods"],
            }],
        });
        let fields = hook.as_object_mut().expect("an object");
        fields.extend(change.as_object().expect("an object").clone());
        let mut hooks = Object::from_value(json!({"webhooks": [hook]})).expect("an object");
        Webhooks::Mutating.set_defaults(&mut hooks);
        let all = messages(check, hooks.into_value());
        all.iter().map(|error| error.replace("webhooks[0].", "")).collect()
    }

    #[test]
    fn a_webhook_says_what_it_is_asked_and_where() {
        assert!(errors(json!({})).is_empty());
        let cases = [
            (
                json!({"name": "a.b"}),
                vec![
                    "name: Invalid value: \"a.b\": should be a domain with at least three segments \
                 separated by dots",
                ],
            ),
            (
                json!({"sideEffects": "Some", "timeoutSeconds": 31}),
                vec![
                    "sideEffects: Unsupported value: \"Some\": supported values: \"None\", \
                 \"NoneOnDryRun\"",
                    "timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 \
                 seconds",
                ],
            ),
            (
                json!({"admissionReviewVersions": ["v2"]}),
                vec![
                    "admissionReviewVersions: Invalid value: [\"v2\"]: must include at least one of \
                 v1, v1beta1",
                ],
            ),
            (
                json!({"clientConfig": {}}),
                vec!["clientConfig: Required value: exactly one of url or service is required"],
            ),
            (
                json!({"clientConfig": {"url": "http://u@a.b/c?d#e"}}),
                vec![
                    "clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL \
                 scheme; desired format: https://host[/path]",
                    "clientConfig.url: Invalid value: \"u\": user information is not permitted in the \
                 URL",
                    "clientConfig.url: Invalid value: \"e\": fragments are not permitted in the URL",
                    "clientConfig.url: Invalid value: \"d\": query parameters are not permitted in the \
                 URL",
                ],
            ),
            (
                json!({"clientConfig": {"service": {"name": "s", "namespace": "n", "path": "a//b"}}}),
                vec![
                    "clientConfig.service.path: Invalid value: \"a//b\": must start with a '/'",
                    "clientConfig.service.path: Invalid value: \"a//b\": segment[1] may not be empty",
                ],
            ),
        ];
        for (change, expected) in cases {
            assert_eq!(errors(change), expected);
        }
    }

    #[test]
    fn a_wildcard_stands_alone() {
        let of = |resources: &[&str]| {
            let rule = json!({
                "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"],
                "resources": resources,
            });
            errors(json!({"rules": [rule]})).len()
        };
        assert_eq!(of(&["*", "pods/status"]), 0);
        assert_eq!(
            (of(&["*/*", "pods"]), of(&["*", "pods"]), of(&["pods/*", "pods/log"])),
            (1, 1, 1)
        );
        assert_eq!(of(&[]), 1);
    }
}
