//! Matching of admission requests against the rules of webhooks, policies and bindings.

use serde_json::Value;

use super::list;
use crate::{Kind, LabelSelector};

/// The attributes of a request that admission rules match on.
#[derive(Debug, Clone, Copy)]
pub struct Attributes<'a> {
    /// The kind of the requested resource.
    pub kind: &'a Kind,
    /// Empty for the main resource.
    pub subresource: &'a str,
    /// `CREATE`, `UPDATE`, `DELETE` or `CONNECT`.
    pub operation: &'static str,
    /// Empty while it is still to be generated.
    pub name: &'a str,
}

/// The resource rules and label selectors of a webhook, a policy or a binding.
#[derive(Debug)]
pub struct Criteria {
    /// `None` matches every resource.
    rules: Option<Vec<Value>>,
    excluded: Vec<Value>,
    /// `matchPolicy: Equivalent`: a rule for one version of a kind matches all its versions.
    equivalent: bool,
    /// The `namespaceSelector`.
    pub namespaces: LabelSelector,
    /// The `objectSelector`.
    pub objects: LabelSelector,
}

impl Criteria {
    pub(super) fn of_webhook(webhook: &Value) -> Self {
        Self { rules: Some(list(&webhook["rules"]).to_vec()), ..Self::of_policy(webhook) }
    }

    pub(super) fn of_policy(resources: &Value) -> Self {
        let selector = |field| LabelSelector::from_json(&resources[field]).unwrap_or_default();
        Self {
            rules: resources["resourceRules"].as_array().cloned(),
            excluded: list(&resources["excludeResourceRules"]).to_vec(),
            equivalent: resources["matchPolicy"] == "Equivalent",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// A cheap first test: whether any rule names the request's resource and operation.
    pub fn may_match(&self, request: &Attributes<'_>) -> bool {
        self.rules.as_ref().is_none_or(|rules| {
            rules.iter().any(|rule| names_resource_and_operation(rule, request))
        })
    }

    /// The version in which the rules match a request: its own, or another of `versions`.
    pub fn version<'a>(&self, request: &Attributes<'a>, versions: &'a [Kind]) -> Option<&'a Kind> {
        let first = |rules: &[Value]| {
            if rules.iter().any(|rule| matches(rule, request, request.kind)) {
                return Some(request.kind);
            }
            if !self.equivalent {
                return None;
            }
            let other = |rule| versions.iter().find(|kind| matches(rule, request, kind));
            rules.iter().find_map(other)
        };

        let version = self.rules.as_deref().map_or(Some(request.kind), first)?;
        if first(&self.excluded).is_some() {
            return None;
        }
        Some(version)
    }
}

fn names_resource_and_operation(rule: &Value, request: &Attributes<'_>) -> bool {
    let names_resource = |named: &str| {
        let (resource, subresource) = named.split_once('/').unwrap_or((named, ""));
        ["*", &request.kind.plural].contains(&resource)
            && ["*", request.subresource].contains(&subresource)
    };
    has(&rule["operations"], request.operation)
        && list(&rule["resources"]).iter().filter_map(Value::as_str).any(names_resource)
}

fn matches(rule: &Value, request: &Attributes<'_>, kind: &Kind) -> bool {
    let names = list(&rule["resourceNames"]);
    names_resource_and_operation(rule, request)
        && has(&rule["apiGroups"], &kind.group)
        && has(&rule["apiVersions"], &kind.version)
        && rule["scope"] != if kind.namespaced { "Cluster" } else { "Namespaced" }
        && (names.is_empty() || names.iter().any(|name| name == request.name))
}

fn has(words: &Value, word: &str) -> bool {
    list(words).iter().any(|listed| listed == "*" || listed == word)
}
