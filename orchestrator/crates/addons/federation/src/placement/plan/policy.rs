//! The `PropagationPolicy`: which objects and members it selects. `crds.yaml` describes its fields.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use super::Template;
use crate::member::Member;
use crate::work::resource::{Resource, group_of};
use api::{LabelSelector, Object};

/// A policy in this namespace reaches cluster-scoped objects, because only administrators write here.
pub(crate) const ADMIN_NAMESPACE: &str = "kube-system";

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Policy {
    /// `namespace/name`.
    #[serde(skip)]
    pub(crate) name: String,
    #[serde(skip)]
    pub(super) is_admins: bool,
    pub(super) resource_selectors: Vec<ResourceSelector>,
    pub(super) placement: Placement,
    pub(super) overrides: Vec<Override>,
    pub(super) failover: Option<Failover>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ResourceSelector {
    pub(super) api_version: Option<String>,
    pub(super) kind: Option<String>,
    name: Option<String>,
    label_selector: LabelSelector,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Placement {
    pub(super) cluster_names: Vec<String>,
    cluster_selector: LabelSelector,
    replica_scheduling: String,
    pub(super) weights: BTreeMap<String, i64>,
    pub(super) dynamic_weight: Option<String>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Override {
    pub(super) cluster_names: Vec<String>,
    cluster_selector: LabelSelector,
    pub(super) resource_selectors: Vec<ResourceSelector>,
    patch: Vec<Value>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Failover {
    pub(super) toleration_seconds: u32,
}

/// How closely a selector describes an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Match {
    Everything,
    Kind,
    Labels,
    Name,
}

impl Policy {
    pub(crate) fn of(policy: &Object) -> Result<Self, String> {
        let name = policy.key().to_string();
        match Self::deserialize(&policy.as_value()["spec"]) {
            Ok(spec) => {
                Ok(Self { name, is_admins: policy.namespace() == Some(ADMIN_NAMESPACE), ..spec })
            }
            Err(error) => Err(format!("cannot read the policy {name}: {error}")),
        }
    }

    /// The policy that selects the template most closely; of equals, the first by name.
    pub(crate) fn choose(policies: &[Arc<Self>], template: &Template) -> Option<Arc<Self>> {
        let matching =
            policies.iter().filter_map(|policy| Some((policy.matches(template)?, policy)));
        let best = matching.min_by_key(|&(how, policy)| (Reverse(how), &policy.name));
        best.filter(|_| !template.is_withdrawn).map(|(_, policy)| Arc::clone(policy))
    }

    pub(super) fn matches(&self, template: &Template) -> Option<Match> {
        let how = match &self.resource_selectors[..] {
            [] => Some(Match::Everything),
            selectors => selectors.iter().filter_map(|selector| selector.matches(template)).max(),
        };
        // The hub's own roles and Secrets lie among the administrators' objects.
        how.filter(|how| !self.is_admins || *how >= Match::Labels)
    }

    pub(crate) fn selects(&self, member: &Member) -> bool {
        selects(&self.placement.cluster_names, &self.placement.cluster_selector, member)
    }

    pub(super) fn divides(&self) -> bool {
        self.placement.replica_scheduling == "Divided"
    }

    /// The JSON patch for one copy. Only an override with selectors reaches a mere dependency.
    pub(super) fn patch(&self, template: &Template, member: &Member) -> Vec<Value> {
        if template.id.namespace.is_empty() && !self.is_admins {
            return Vec::new();
        }
        let mut patch = Vec::new();
        for rule in &self.overrides {
            let is_for_template = match &rule.resource_selectors[..] {
                [] => self.matches(template).is_some(),
                selectors => selectors.iter().any(|selector| selector.matches(template).is_some()),
            };
            if is_for_template && selects(&rule.cluster_names, &rule.cluster_selector, member) {
                patch.extend_from_slice(&rule.patch);
            }
        }
        patch
    }
}

impl ResourceSelector {
    fn matches(&self, template: &Template) -> Option<Match> {
        let matches = self.name.as_ref().is_none_or(|name| *name == template.id.name)
            && self.matches_kind(&template.resource)
            && self.label_selector.matches_map(&template.labels);
        matches.then(|| self.closeness())
    }

    pub(super) fn matches_kind(&self, resource: &Resource) -> bool {
        self.kind.as_ref().is_none_or(|kind| *kind == resource.kind)
            && self.api_version.as_ref().is_none_or(|version| group_of(version) == resource.group())
    }

    pub(super) fn closeness(&self) -> Match {
        match self {
            Self { name: Some(_), .. } => Match::Name,
            _ if !self.label_selector.is_everything() => Match::Labels,
            Self { kind: None, api_version: None, .. } => Match::Everything,
            _ => Match::Kind,
        }
    }
}

fn selects(names: &[String], selector: &LabelSelector, member: &Member) -> bool {
    (names.is_empty() || names.contains(&member.name)) && selector.matches_map(&member.labels)
}
