//! Divides the replicas of a workload among members, and moves them without losing capacity.
//!
//! A member's *share* is what it should run in the end. While other members lack available replicas
//! it runs more: it keeps as many of its available ones as they lack.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Deserialize as _;

use super::{Input, Policy, Template};
use crate::member::{Capacity, Member};
use crate::work::resource::hash;
use api::resources::{PodResources, ResourceList, scalar};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) share: i64,
    /// What the member is to run now: at least its share.
    pub(super) replicas: i64,
}

/// The members that are to have a copy. A selected member keeps its copy even without replicas, so
/// neither scaling nor fail-over deletes anything.
pub(super) fn divide<'a>(
    input: &'a Input,
    template: &Template,
    policy: &Policy,
    total: i64,
) -> Vec<(&'a Member, Part)> {
    let shares = shares(input, template, policy, total);
    let share_of = |member: &Member| shares.get(member.name.as_str()).copied();
    let covered = input.members.iter().filter_map(|member| {
        let (work, share) = (input.active_work(member)?, share_of(member)?);
        let available = work.report.available_replicas.filter(|_| work.phase().is_observed());
        // An autoscaler may want fewer than the share, and then no more will come.
        let is_complete =
            work.spec.replicas >= Some(share) && available >= work.report.replicas.max(Some(1));
        Some(if is_healthy(member) && !is_complete { share.min(available?) } else { share })
    });
    let mut lacking = total - covered.sum::<i64>();
    let mut parts = Vec::new();
    // Replicas that are known to run are kept first.
    let (healthy, silent): (Vec<_>, Vec<_>) = input.members.iter().partition(|it| is_healthy(it));
    for member in healthy.into_iter().chain(silent) {
        let (work, share) = (input.active_work(member), share_of(member).unwrap_or(0));
        let running = work.and_then(|it| it.spec.replicas.min(it.report.available_replicas));
        let kept = (running.unwrap_or(0) - share).min(lacking).max(0);
        lacking -= kept;
        // A copy that will be kept for its claims first gives up its replicas.
        let drains = template.deletes_claims && work.is_some_and(|it| it.spec.replicas > Some(0));
        if share + kept > 0 || drains || (policy.selects(member) && work.is_some()) {
            parts.push((&**member, Part { share, replicas: share + kept }));
        }
    }
    // A workload that starts without replicas needs one copy, for its status.
    if parts.is_empty() && total == 0 {
        let first = input.members.iter().find(|it| is_healthy(it) && share_of(it).is_some());
        parts.extend(first.map(|member| (&**member, Part { share: 0, replicas: 0 })));
    }
    parts
}

fn shares<'a>(
    input: &'a Input,
    template: &Template,
    policy: &Policy,
    total: i64,
) -> BTreeMap<&'a str, i64> {
    let weight = |it: &Member| policy.placement.weights.get(&it.name).copied().unwrap_or(1);
    let present = |member: &Member| {
        input.active_work(member).and_then(|it| it.spec.share.or(it.spec.replicas)).unwrap_or(0)
    };
    let split = |total: i64, members: &[&'a Member]| {
        let each = |of: &dyn Fn(&Member) -> i64| Vec::from_iter(members.iter().map(|it| of(it)));
        let shares = match policy.placement.dynamic_weight {
            None => apportion(total, &each(&weight)),
            Some(_) => adjust(total, &each(&present), || {
                let requests = requests(template);
                each(&|member| fitting(member.free, &requests))
            }),
        };
        BTreeMap::from_iter(members.iter().map(|it| it.name.as_str()).zip(shares))
    };
    let members = input.members.iter().map(|it| &**it);
    let mut members = Vec::from_iter(members.filter(|it| policy.selects(it) && weight(it) > 0));
    // Ties go to the first, so each workload has its own order, and single replicas spread out.
    members.sort_by_cached_key(|it| hash(&[&input.id.namespace, &input.id.name, &it.name]));
    let (healthy, mut silent): (Vec<&Member>, Vec<_>) =
        members.iter().partition(|it| is_healthy(it));
    if silent.is_empty() {
        return split(total, &healthy);
    }
    // A silent member keeps its share and gets no more, until it is evicted in favour of healthy ones.
    silent.retain(|it| healthy.is_empty() || input.eviction(it).is_none_or(|at| at > input.now));
    let before = Vec::from_iter(members.iter().map(|it| present(it)));
    let shrunk = apportion(total.min(before.iter().sum()), &before);
    let mut shares = BTreeMap::from_iter(members.iter().map(|it| it.name.as_str()).zip(shrunk));
    shares.retain(|name, _| silent.iter().any(|it| it.name == *name));
    shares.extend(split(total - shares.values().sum::<i64>(), &healthy));
    shares
}

pub(super) fn is_healthy(member: &Member) -> bool {
    member.unhealthy_since.is_none()
}

/// Brings `shares` to `total` and moves no replica, because free capacity changes with each move.
fn adjust(total: i64, shares: &[i64], room: impl FnOnce() -> Vec<i64>) -> Vec<i64> {
    match total - shares.iter().sum::<i64>() {
        ..=0 => apportion(total, shares),
        more => apportion(more, &room()).iter().zip(shares).map(|(new, old)| new + old).collect(),
    }
}

fn requests(template: &Template) -> ResourceList {
    let manifest = template.manifest.parse();
    let pod = PodResources::deserialize(&manifest.as_value()["spec"]["template"]["spec"]);
    pod.unwrap_or_default().requests()
}

/// How many pods fit, if the free capacity were all on one node.
fn fitting(free: Capacity, requests: &ResourceList) -> i64 {
    let limits = [(free.cpu_millis, "cpu"), (free.memory_bytes, "memory")];
    let limits = limits.iter().filter_map(|(free, name)| free.checked_div(scalar(requests, name)));
    limits.fold(free.pods, i64::min).clamp(0, i32::MAX.into())
}

/// Divides `total` by the Sainte-Laguë method, under which a larger total takes from nobody. Weights
/// that are all zero count as equal.
pub(super) fn apportion(total: i64, weights: &[i64]) -> Vec<i64> {
    let sum: i64 = weights.iter().sum();
    if sum == 0 && !weights.is_empty() {
        return apportion(total, &vec![1; weights.len()]);
    }
    // Everyone gets at least its proportion of this, which leaves two steps for each.
    let certain = (total - i64::try_from(weights.len()).unwrap_or(total)).max(0);
    let mut shares = Vec::from_iter(weights.iter().map(|weight| certain * weight / sum));
    for _ in shares.iter().sum()..total {
        let quotient =
            |nth: usize| (i128::from(weights[nth]) << 64) / i128::from(2 * shares[nth] + 1);
        let Some(next) = (0..weights.len()).min_by_key(|nth| Reverse(quotient(*nth))) else {
            break;
        };
        shares[next] += 1;
    }
    shares
}
