//! `ResourceQuotas`: limits on the total resources and objects of a namespace.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::pod;
use crate::defaults::ensure;
use crate::object::Object;
use crate::quantity::{self, Quantity};
use crate::table::{Layout, age, column, name};
use crate::validate::error::{Causes, Path, entries, items, text};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

/// The compute resources, as quotas name them.
const COMPUTED: [&str; 9] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
/// The object counts.
const COUNTED: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "persistentvolumeclaims",
    "configmaps",
    "services.nodeports",
    "services.loadbalancers",
];
const CLAIMED: &str = "requests.storage";
/// Which pods or claims a quota is for.
const SCOPES: [&str; 7] = [
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "VolumeAttributesClass",
    "CrossNamespacePodAffinity",
];
/// Pairs of scopes that exclude each other.
const OPPOSITES: [(&str, &str); 2] =
    [("BestEffort", "NotBestEffort"), ("Terminating", "NotTerminating")];

pub(super) struct ResourceQuotas;

impl KindStrategy for ResourceQuotas {
    fn resource(&self) -> Resource {
        Resource::new("", "ResourceQuota", "resourcequotas")
            .short("quota")
            .returned_when_deleted()
            .with_status()
    }
}

impl Scheme for ResourceQuotas {
    fn set_defaults(&self, quota: &mut Object) {
        for (part, amounts) in [("spec", "hard"), ("status", "hard"), ("status", "used")] {
            pod::round(ensure(quota.content_mut(), part), amounts);
        }
    }
}

impl CreateStrategy for ResourceQuotas {
    fn warnings_on_create(&self, quota: &Object) -> Vec<String> {
        let hard = &quota["spec"]["hard"];
        let warning = |resource: &str| {
            let mut request = format!("requests.{resource}");
            let limit = format!("limits.{resource}");
            if hard.get(&request).is_none() && !resource.ends_with("storage") {
                resource.clone_into(&mut request);
            }
            let requested = text(hard, &request);
            let allowed = text(hard, &limit);
            (Quantity::parse(requested)? > Quantity::parse(allowed)?).then(|| {
                format!(
                    "ResourceQuota {request} ({requested}) should be less than {limit} ({allowed})"
                )
            })
        };
        ["cpu", "memory", "storage", "ephemeral-storage"].into_iter().filter_map(warning).collect()
    }
}

impl Validation for ResourceQuotas {
    fn validate(&self, quota: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(quota, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        let scopes = |quota: &Object| {
            let all = quota.items("/spec/scopes").iter();
            all.filter_map(|scope| Some(scope.as_str()?.to_owned())).collect::<BTreeSet<_>>()
        };
        if scopes(before) != scopes(after) {
            causes.unchanged(before, after, "/spec/scopes");
        }
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        let Some(status) = after.get("/status") else { return };
        for field in ["hard", "used"] {
            amounts(status, field, &Path::root("status"), causes);
        }
    }
}

impl TableConvertor for ResourceQuotas {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(ResourceQuotas: UpdateStrategy, DeleteStrategy, Allocation);

/// Validates a resource name, which need not be a container resource.
pub(super) fn resource_name(name: &str) -> Vec<String> {
    let wrong = names::qualified_name(name);
    let known = name.contains('/') || is_quota(name) || name == "storage";
    if !wrong.is_empty() || known {
        return wrong;
    }
    vec!["must be a standard resource type or fully qualified".into()]
}

fn is_quota(name: &str) -> bool {
    let pages = name.strip_prefix("requests.").unwrap_or(name).starts_with("hugepages-");
    pages || name == CLAIMED || COMPUTED.contains(&name) || COUNTED.contains(&name)
}

fn amounts(owner: &Value, field: &str, path: &Path, causes: &mut Causes) {
    for (name, given) in entries(owner, field) {
        let path = path.child(field).key(name);
        causes.invalid_all(&path, name, resource_name(name));
        if !name.contains('/') && !is_quota(name) {
            causes.invalid(&path, name.as_str(), "must be a standard resource for quota");
        }
        amount(name, given, &path, causes);
    }
}

/// Validates a quantity of the resource `name`: counts must be integers.
pub(super) fn amount(name: &str, given: &Value, path: &Path, causes: &mut Causes) {
    let Some(amount) = Quantity::from_json(given) else { return };
    if amount.is_negative() {
        causes.invalid(path, given.clone(), "must be greater than or equal to 0");
    }
    if Quantity::from_units(amount.units()) != amount
        && (COUNTED.contains(&name) || pod::is_extended(name))
    {
        causes.invalid(path, given.clone(), "must be an integer");
    }
}

fn check(quota: &Object, causes: &mut Causes) {
    let (path, Some(spec)) = (Path::root("spec"), quota.get("/spec")) else { return };
    amounts(spec, "hard", &path, causes);
    let limited: Vec<&str> = entries(spec, "hard").map(|(name, _)| name.as_str()).collect();
    let fits = |scope: &str| limited.iter().filter(|name| !applies(scope, name)).count();

    let given = json!(quota.items("/spec/scopes"));
    let field = path.child("scopes");
    let mut scopes: Vec<&str> =
        quota.items("/spec/scopes").iter().filter_map(Value::as_str).collect();
    for scope in &scopes {
        if !SCOPES.contains(scope) {
            causes.invalid(&field, given.clone(), "unsupported scope");
        }
        for _ in 0..fits(scope) {
            causes.invalid(&field, given.clone(), "unsupported scope applied to resource");
        }
    }
    conflicts(&scopes, &given, &field, causes);

    let Some(selector) = spec.get("scopeSelector") else { return };
    let field = path.child("scopeSelector").child("matchExpressions");
    scopes.clear();
    for (_, one) in items(selector, "matchExpressions", &path) {
        let scope = text(one, "scopeName");
        scopes.push(scope);
        if !SCOPES.contains(&scope) {
            causes.invalid(&field.child("scopeName"), scope, "unsupported scope");
        }
        for _ in 0..fits(scope) {
            causes.invalid(&field, selector.clone(), "unsupported scope applied to resource");
        }
        expression(one, &field, causes);
    }
    conflicts(&scopes, &given, &field, causes);
}

/// Whether the objects in a scope use a resource at all.
fn applies(scope: &str, resource: &str) -> bool {
    let computed = COMPUTED.contains(&resource) && !resource.ends_with("ephemeral-storage");
    match scope {
        _ if resource.contains('/') || !is_quota(resource) => true,
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | CLAIMED),
        _ if SCOPES.contains(&scope) => resource == "pods" || computed,
        _ => true,
    }
}

fn conflicts(scopes: &[&str], given: &Value, path: &Path, causes: &mut Causes) {
    for (one, other) in OPPOSITES {
        if scopes.contains(&one) && scopes.contains(&other) {
            causes.invalid(path, given.clone(), "conflicting scopes");
        }
    }
}

fn expression(one: &Value, path: &Path, causes: &mut Causes) {
    let (operator, field) = (text(one, "operator"), path.child("operator"));
    let classed = matches!(text(one, "scopeName"), "PriorityClass" | "VolumeAttributesClass");
    if operator != "Exists" && !classed && SCOPES.contains(&text(one, "scopeName")) {
        let why = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, \
                   ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, \
                   ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
        causes.invalid(&field, operator, why);
    }
    let values = one.get("values").and_then(Value::as_array).map_or(0, Vec::len);
    match operator {
        "In" | "NotIn" if values == 0 => {
            let why = "must be at least one value when `operator` is 'In' or 'NotIn' for scope \
                       selector";
            causes.required(&path.child("values"), why);
        }
        "Exists" | "DoesNotExist" if values > 0 => {
            let why = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope \
                       selector";
            causes.invalid(&path.child("values"), one["values"].clone(), why);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => causes.invalid(&field, other, "not a valid selector operator"),
    }
}

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Request"), column("Limit"), column("Age")],
    cells: |object, now| {
        let side = |of_limits: bool| {
            let all = object.get("/status").into_iter().flat_map(|status| entries(status, "hard"));
            let all = all.filter(|(name, _)| name.starts_with("limits.") == of_limits);
            let amount = |amount: Option<&Value>| {
                amount.and_then(quantity::canonical).unwrap_or_else(|| "0".into())
            };
            let said = all.map(|(name, hard)| {
                let used = object.get("/status/used").and_then(|used| used.get(name));
                format!("{name}: {}/{}", amount(used), amount(Some(hard)))
            });
            Value::from(said.collect::<Vec<_>>().join(", "))
        };
        vec![name(object), side(false), side(true), age(object, now)]
    },
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use crate::table::shown;
    use crate::validate::testing::messages;

    #[test]
    fn a_quota_limits_what_its_scope_uses() {
        let errors = |spec: Value| messages(check, json!({"spec": spec}));
        let fine = json!({"hard": {"pods": "4", "requests.cpu": "1", "example.com/gpu": "1",
            "count/jobs.batch": "3"}});
        assert!(errors(fine).is_empty());
        assert_eq!(
            errors(json!({"hard": {"pods": "500m", "storage": "1Gi", "cats": "1"}})),
            [
                "spec.hard[cats]: Invalid value: \"cats\": must be a standard resource type or \
                 fully qualified",
                "spec.hard[cats]: Invalid value: \"cats\": must be a standard resource for quota",
                "spec.hard[pods]: Invalid value: \"500m\": must be an integer",
                "spec.hard[storage]: Invalid value: \"storage\": must be a standard resource for \
                 quota",
            ]
        );
        assert_eq!(
            errors(json!({"hard": {"cpu": "1"}, "scopes": ["BestEffort", "NotBestEffort"]})),
            [
                "spec.scopes: Invalid value: [\"BestEffort\",\"NotBestEffort\"]: unsupported scope \
                 applied to resource",
                "spec.scopes: Invalid value: [\"BestEffort\",\"NotBestEffort\"]: conflicting scopes",
            ]
        );
        let by_class = |operator: &str, values: &[&str]| {
            let one = json!({"scopeName": "PriorityClass", "operator": operator, "values": values});
            errors(json!({"hard": {"pods": "1"}, "scopeSelector": {"matchExpressions": [one]}}))
                .len()
        };
        assert_eq!(
            (by_class("In", &["high"]), by_class("In", &[]), by_class("Is", &[])),
            (0, 1, 1)
        );
    }

    #[test]
    fn a_row_tells_use_and_bounds() {
        let hard = json!({"pods": "4", "limits.cpu": "2", "requests.cpu": "1"});
        let quota = json!({"status": {"hard": hard, "used": {"pods": "1", "limits.cpu": "500m"}}});
        assert_eq!(
            shown(&kinds::RESOURCE_QUOTA, quota),
            json!(["x", "pods: 1/4, requests.cpu: 0/1", "limits.cpu: 500m/2", "5m"])
        );
    }
}
