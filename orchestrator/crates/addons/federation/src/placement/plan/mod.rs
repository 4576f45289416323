//! The core of placement: from one template, its policy, the members and its Works, to the
//! writes that are due. Pure.

mod policy;
mod template;
mod divide;
mod withdraw;
mod status;
mod explain;
mod index;
mod preview;
mod review;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use self::divide::{Allocation, divide, is_healthy};
pub(super) use self::index::Index;
pub(super) use self::policy::{ADMIN_NAMESPACE, Policy};
pub(super) use self::preview::Snapshot;
pub(super) use self::review::{NO_OBJECT, RESOLVED, Review};
use self::status::CopyStatus;
pub(super) use self::template::Template;
use crate::member::Member;
use crate::work::model::{Kept, Phase, Report, Spec, Work};
use crate::work::pod_security::Labels;
use crate::work::resource::{ObjectId, STATEFUL_SETS, hash};
use api::Object;

/// Bounds the Work of a workload that changes again and again and never becomes ready.
const FORMER_DEPENDENCIES_MAX: usize = 256;

/// The reason and the message of an event.
pub(super) type Warning = (&'static str, String);

#[derive(Default)]
pub(super) struct Input {
    pub(super) id: ObjectId,
    /// `None` if it has been deleted.
    pub(super) template: Option<Arc<Template>>,
    /// The UID of a template of this name that was deleted with the policy `Orphan`.
    pub(super) orphaned: Option<String>,
    pub(super) policy: Option<Arc<Policy>>,
    /// The members in which another object depends on it, each with the policy of that object.
    /// Where that policy has been deleted, the copy stays as it is until the object has gone.
    pub(super) required_in: BTreeMap<String, Option<Arc<Policy>>>,
    /// The labels of its namespace.
    pub(super) pod_security: Labels,
    pub(super) members: Vec<Arc<Member>>,
    /// By member. Those of a former member are left alone.
    pub(super) works: BTreeMap<String, Arc<Work>>,
    /// Since when the hub has heard from at least half of the members; `None` while it does not.
    pub(super) connected_since: Option<Timestamp>,
    pub(super) now: Timestamp,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Each with its member.
    pub(super) actions: Vec<(String, Action)>,
    pub(super) status: Option<Value>,
    pub(super) warnings: Vec<Warning>,
    /// The next eviction, or the end of the wait for a policy.
    pub(super) again_at: Option<Timestamp>,
    /// By digest, so that equal copies share one.
    manifests: BTreeMap<String, Arc<Object>>,
}

#[derive(Debug)]
pub(super) enum Action {
    /// Creates or replaces a Work. An order to delete has no manifest.
    Write(Box<Spec>, Option<Arc<Object>>),
    /// Sets `kept` and `podSecurity` in a Work, which keeps its manifest.
    Amend(Option<Kept>, Labels),
    /// Removes a Work, which deletes nothing in the member.
    Remove,
}

/// What one member is to have.
#[derive(Clone, Copy)]
struct Target<'a> {
    template: &'a Template,
    policy: &'a Policy,
    /// `None` unless replicas are divided.
    allocation: Option<Allocation>,
    /// Whether it is there only because another object names it.
    is_dependency: bool,
    pod_security: &'a Labels,
}

/// By member.
type Targets<'a> = BTreeMap<&'a str, Target<'a>>;

pub(super) fn plan(input: &Input) -> Plan {
    let mut plan = Plan::default();
    let mut copies = Vec::new();
    let targets = input.targets();
    let mut absent = input.divided_replicas().unwrap_or(0);
    plan.warn_if_unplaced(input);
    for member in &input.members {
        let work = input.works.get(&member.name).map(|work| &**work);
        let target = targets.get(member.name.as_str());
        let copy = match (target, work) {
            // The copy of a deleted template goes before that of its namesake comes.
            (_, Some(work)) if !input.is_of_template(work) => {
                plan.delete(input, member, work);
                target.map(|target| target.pending(None))
            }
            (Some(target), work) => Some(plan.deliver(member, target, work)),
            (None, Some(work)) => plan.withdraw(input, &targets, member, work),
            (None, None) => None,
        };
        if is_healthy(member) {
            copies.extend(copy);
            absent -= target
                .and_then(|target| target.allocation)
                .map_or(0, |allocation| allocation.share);
        }
    }
    let Some(template) = &input.template else { return plan };
    if !targets.is_empty() || !input.works.is_empty() || input.policy.is_some() {
        plan.status = status::aggregate(template, &copies, absent);
    }
    plan.set_failure(template, input.now);
    let evictions = input.members.iter().filter_map(|member| input.eviction(member));
    plan.again_at = evictions.filter(|at| *at > input.now).chain(plan.again_at).min();
    plan
}

/// The next [`Input::connected_since`]. If most members are silent, the fault is likely the hub's.
pub(super) fn connected_since(
    before: Option<Timestamp>,
    members: &[Arc<Member>],
    now: Timestamp,
) -> Option<Timestamp> {
    let healthy = members.iter().filter(|member| is_healthy(member)).count();
    (healthy * 2 >= members.len()).then(|| before.unwrap_or(now))
}

impl Input {
    fn targets(&self) -> Targets<'_> {
        let mut targets = BTreeMap::new();
        let Some(template) = &self.template else { return targets };
        let pod_security = &self.pod_security;
        let target = |policy, allocation| Target {
            template,
            policy,
            allocation,
            is_dependency: false,
            pod_security,
        };
        for (member, policy) in &self.required_in {
            let Some(policy) = policy.as_deref() else { continue };
            targets.insert(member.as_str(), Target { is_dependency: true, ..target(policy, None) });
        }
        let Some(policy) = &self.policy else { return targets };
        if let Some(total) = self.divided_replicas() {
            for (member, allocation) in divide(self, template, policy, total) {
                targets.insert(&member.name, target(policy, Some(allocation)));
            }
            return targets;
        }
        for member in self.members.iter().filter(|member| policy.selects(member)) {
            if !template.is_finished || self.active_work(member).is_some() {
                targets.insert(&member.name, target(policy, None));
            }
        }
        targets
    }

    fn selects_a_member(&self) -> bool {
        self.policy
            .as_ref()
            .is_some_and(|policy| self.members.iter().any(|member| policy.selects(member)))
    }

    fn divided_replicas(&self) -> Option<i64> {
        if !self.policy.as_ref()?.divides() || !self.selects_a_member() {
            return None;
        }
        self.template.as_ref()?.replicas
    }

    /// When a silent member loses its share. After an outage of the hub the toleration starts anew.
    fn eviction(&self, member: &Member) -> Option<Timestamp> {
        let since = member.unhealthy_since?.max(self.connected_since?);
        let toleration = self.policy.as_ref()?.failover.as_ref()?.toleration_seconds;
        since.checked_add(SignedDuration::from_secs(toleration.into())).ok()
    }

    fn active_work(&self, member: &Member) -> Option<&Arc<Work>> {
        self.works.get(&member.name).filter(|work| self.is_of_template(work) && !work.spec.delete)
    }

    fn is_of_template(&self, work: &Work) -> bool {
        self.template.as_ref().is_some_and(|template| template.uid == work.spec.template_uid)
    }
}

impl Target<'_> {
    /// A copy whose order is yet to be written.
    fn pending(&self, work: Option<&Work>) -> CopyStatus {
        let desired = self.allocation.map(|allocation| allocation.share).or(self.template.replicas);
        let none = Report::default();
        CopyStatus::new(Phase::Pending, desired, work.map_or(&none, |work| &work.report))
    }

    fn reported(&self, work: &Work) -> CopyStatus {
        let desired = match self.allocation {
            Some(allocation) if allocation.replicas > allocation.share => Some(allocation.share),
            // An autoscaler may have changed them.
            _ if work.phase().is_observed() => work.report.replicas,
            _ => work.spec.replicas,
        };
        CopyStatus::new(work.phase(), desired, &work.report)
    }

    /// Whether a Work that has the right manifest needs no other change.
    fn is_settled(&self, work: &Work) -> bool {
        let spec = &work.spec;
        let can_release = !spec.former_dependencies.is_empty() && work.phase() >= Phase::Ready;
        spec.policy == self.policy.name
            && spec.share == self.allocation.map(|allocation| allocation.share)
            && spec.is_dependency == self.is_dependency
            && spec.kept.is_none()
            && spec.pod_security == *self.pod_security
            && !can_release
    }

    /// The order for a manifest, in place of the one in `work`.
    fn spec(&self, manifest: &Object, digest: String, work: Option<&Work>) -> Spec {
        let Self { template, policy, allocation, .. } = self;
        let is_same = |work: &Work| work.spec.digest == digest && !work.spec.delete;
        let dependencies = template.dependencies(manifest);
        // Old pods use the old ConfigMaps until the rollout has ended.
        let rolling = work.filter(|work| !is_same(work) || work.phase() < Phase::Ready);
        let former = rolling.into_iter().flat_map(|work| work.spec.all_dependencies());
        let former = former.filter(|id| !dependencies.contains(id)).take(FORMER_DEPENDENCIES_MAX);
        Spec {
            object: template.id.clone(),
            version: template.resource.version.clone(),
            kind: template.resource.kind.clone(),
            template_uid: template.uid.clone(),
            policy: policy.name.clone(),
            revision: match work {
                None => 1,
                Some(work) if is_same(work) => work.spec.revision,
                Some(work) => work.spec.revision + 1,
            },
            replicas: template.replicas.and_then(|_| manifest.int("/spec/replicas")),
            share: allocation.map(|allocation| allocation.share),
            former_dependencies: BTreeSet::from_iter(former.cloned()),
            dependencies,
            digest,
            is_dependency: self.is_dependency,
            pod_security: self.pod_security.clone(),
            ..Spec::default()
        }
    }
}

impl Plan {
    /// Brings a member's Work up to date. The digest shows without a manifest that it is.
    fn deliver(&mut self, member: &Member, target: &Target<'_>, work: Option<&Work>) -> CopyStatus {
        let Target { template, policy, allocation, pod_security, .. } = *target;
        let patch = policy.patch(template, member);
        // In earlier releases the same inputs gave a manifest that did not retain its claims.
        let edition =
            if template.id.resource == STATEFUL_SETS && !patch.is_empty() { " 2" } else { "" };
        let patch = Value::from(patch);
        let replicas = allocation.map(|allocation| allocation.replicas);
        let inputs =
            format!("{} {} {patch}{edition}", template.manifest_hash, Value::from(replicas));
        let digest = format!("{:016x}", hash(&[&inputs]));
        let current = work.filter(|work| work.spec.digest == digest && !work.spec.delete);
        if !current.is_some_and(|work| target.is_settled(work)) {
            let known = self.manifests.get(&digest).cloned();
            match known.map_or_else(|| template.render(&patch, replicas).map(Arc::new), Ok) {
                Ok(manifest) => {
                    self.manifests.insert(digest.clone(), Arc::clone(&manifest));
                    let spec = Box::new(target.spec(&manifest, digest, work));
                    self.actions.push((member.name.clone(), Action::Write(spec, Some(manifest))));
                }
                Err(why) => {
                    self.warn("OverrideFailed", member, &why);
                    if let Some(work) = work {
                        self.amend(member, work, None, pod_security);
                    }
                }
            }
        }
        let Some(work) = current else { return target.pending(work) };
        // The report of a silent member may be out of date.
        if let Some((reason, why)) = work.problem().filter(|_| is_healthy(member)) {
            self.warn(reason, member, why);
        }
        if work.phase().is_observed() && !work.report.omitted.is_empty() {
            let fields = work.report.omitted.join(", ");
            let why = format!("left out the defaults that the member does not know: {fields}");
            self.warn("FieldOmitted", member, &why);
        }
        target.reported(work)
    }

    /// Even a Work that gets no new manifest follows the pod security of its namespace.
    fn amend(&mut self, member: &Member, work: &Work, kept: Option<Kept>, pod_security: &Labels) {
        if work.spec.kept != kept || work.spec.pod_security != *pod_security {
            self.actions.push((member.name.clone(), Action::Amend(kept, pod_security.clone())));
        }
    }

    fn warn(&mut self, reason: &'static str, member: &Member, why: &str) {
        self.warnings.push((reason, format!("{}: {why}", member.name)));
    }
}
