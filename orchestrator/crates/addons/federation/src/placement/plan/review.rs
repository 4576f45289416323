//! What a policy selects, and what in it refers to nothing: the policy's status.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::Value;

use super::policy::{Match, ResourceSelector};
use super::{Policy, Snapshot, Warning};
use crate::work::resource::{Resource, group_of};
use api::Object;
use controller_runtime::condition::{Condition, set_pod_condition};

/// The condition of a policy. It is not `Ready`, for which Helm and others would wait.
pub(crate) const RESOLVED: &str = "Resolved";
/// The reason for a policy that selects nothing. That is usual for a while, and gets no event.
pub(crate) const NO_OBJECT: &str = "NoObject";
const FINDINGS_MAX: usize = 5;

#[derive(Debug, Default)]
pub(crate) struct Review {
    /// The templates for which it is the closest policy.
    pub(super) objects: usize,
    pub(super) members: usize,
    /// The likeliest mistake first.
    pub(crate) findings: Vec<Warning>,
}

impl Snapshot {
    /// Reviews the policies of a namespace, by `namespace/name`. The templates must be those that
    /// they may select, and `kinds` all that can be placed.
    pub(crate) fn review(&self, namespace: &str, kinds: &[Resource]) -> BTreeMap<String, Review> {
        let chosen = Vec::from_iter(self.templates.iter().map(|it| self.policy_of(it)));
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        chosen.iter().flatten().for_each(|policy| *counts.entry(&policy.name).or_default() += 1);
        let closer_than = |policy: &Policy| {
            let mut all = self.templates.iter().zip(&chosen);
            all.find_map(|(template, chosen)| policy.matches(template).and(chosen.as_ref()))
        };
        let review = |policy: &Policy| {
            let objects = counts.get(policy.name.as_str()).copied().unwrap_or(0);
            let mut findings = policy.faulty_selectors(kinds);
            let members = self.review_members(policy, &mut findings);
            if objects == 0 && findings.is_empty() {
                findings.push(match closer_than(policy) {
                    Some(closer) => (
                        "Shadowed",
                        format!(
                            "the policy {} takes precedence for the objects that this one selects",
                            closer.name
                        ),
                    ),
                    None => (NO_OBJECT, "it selects no object".to_owned()),
                });
            }
            findings.truncate(FINDINGS_MAX);
            Review { objects, members, findings }
        };
        self.policies_in(namespace).map(|policy| (policy.name.clone(), review(policy))).collect()
    }

    /// Returns how many members it selects.
    fn review_members(&self, policy: &Policy, findings: &mut Vec<Warning>) -> usize {
        let placement = &policy.placement;
        let of_overrides = policy.overrides.iter().flat_map(|rule| &rule.cluster_names);
        let named = placement.cluster_names.iter().chain(placement.weights.keys());
        for name in BTreeSet::from_iter(named.chain(of_overrides)) {
            if !self.members.iter().any(|member| member.name == *name) {
                findings.push(("UnknownMember", format!("no member is named {name:?}")));
            }
        }
        let selected = Vec::from_iter(self.members.iter().filter(|member| policy.selects(member)));
        if selected.is_empty() {
            let why = "it selects no member; compare it with the members' names and labels";
            findings.push(("NoMember", why.to_owned()));
        } else if selected.iter().all(|member| placement.weights.get(&member.name) == Some(&0)) {
            findings.push(("NoMember", "each member that it selects has the weight 0".to_owned()));
        }
        selected.len()
    }
}

impl Policy {
    fn faulty_selectors(&self, kinds: &[Resource]) -> Vec<Warning> {
        let of_overrides = self.overrides.iter().flat_map(|rule| &rule.resource_selectors);
        let selectors = self.resource_selectors.iter().chain(of_overrides);
        let unknown = BTreeSet::from_iter(selectors.filter_map(|it| unknown_kind(it, kinds)));
        let mut findings = Vec::from_iter(unknown.into_iter().map(|why| ("UnknownKind", why)));
        let loosest = self.resource_selectors.iter().map(ResourceSelector::closeness).min();
        if self.is_admins && loosest < Some(Match::Labels) {
            let why = "in this namespace a selector needs a name or a labelSelector";
            findings.push(("SelectorTooBroad", why.to_owned()));
        }
        findings
    }
}

/// Why a selector fits no kind, with the kind that may be meant.
fn unknown_kind(selector: &ResourceSelector, kinds: &[Resource]) -> Option<String> {
    if kinds.iter().any(|kind| selector.matches_kind(kind)) {
        return None;
    }
    let Some(written) = &selector.kind else {
        let group = group_of(selector.api_version.as_deref()?);
        return Some(format!("the hub places no kind of the group {group:?}"));
    };
    let word = written.trim().split('.').next().unwrap_or_default().to_lowercase();
    let is_meant = |kind: &&Resource| {
        kind.kind.to_lowercase() == word || kind.name.split('.').next() == Some(&word)
    };
    let version = selector.api_version.as_ref().map(|version| format!(" in {version}"));
    let hint = kinds.iter().find(is_meant).map(|kind| {
        format!("; did you mean {{apiVersion: {}, kind: {}}}?", kind.api_version(), kind.kind)
    });
    let [version, hint] = [version, hint].map(Option::unwrap_or_default);
    Some(format!("the hub places no kind {written:?}{version}{hint}"))
}

impl Review {
    /// The review of a policy which cannot be read.
    pub(crate) fn invalid(why: &str) -> Self {
        let why = format!("{why}; this stops placement in its namespace");
        Self { findings: vec![("Invalid", why)], ..Self::default() }
    }

    /// The new status of the policy, if it differs.
    pub(crate) fn status(&self, stored: &Object, now: Timestamp) -> Option<Value> {
        let mut policy = stored.clone();
        policy.set("/status/selectedObjects", self.objects);
        policy.set("/status/selectedMembers", self.members);
        let (status, reason) =
            self.findings.first().map_or(("True", RESOLVED), |(reason, _)| ("False", *reason));
        let message = Vec::from_iter(self.findings.iter().map(|(_, why)| why.as_str())).join("; ");
        let condition = Condition { kind: RESOLVED, status, reason, message: &message };
        set_pod_condition(&mut policy, condition, now);
        policy.remove("/status").filter(|new| Some(new) != stored.get("/status"))
    }
}
