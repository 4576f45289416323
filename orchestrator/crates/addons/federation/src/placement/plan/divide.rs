//! Divides the replicas of a workload among members, and moves them without losing capacity.
//!
//! A member's *share* is what it should run in the end. While other members lack available replicas
//! it runs more: it keeps as many of its available ones as they lack.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize as _;

use super::{Input, Policy, Template};
use crate::member::{Capacity, Member};
use crate::work::model::Work;
use crate::work::resource::hash;
use api::resources::{PodResources, ResourceList, scalar};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Allocation {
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
) -> Vec<(&'a Member, Allocation)> {
    let shares = shares(input, template, policy, total);
    let share_of = |member: &Member| shares.get(member.name.as_str()).copied();
    let mut lacking = total;
    for member in &input.members {
        if let Some(work) = input.active_work(member)
            && let Some(share) = share_of(member)
        {
            lacking -= covered(member, work, share);
        }
    }
    let mut allocations = Vec::new();
    // Replicas that are known to run are kept first.
    let (healthy, silent): (Vec<&Member>, Vec<_>) =
        input.members.iter().map(Arc::as_ref).partition(|member| is_healthy(member));
    for &member in healthy.iter().chain(&silent) {
        let work = input.active_work(member);
        let share = share_of(member).unwrap_or(0);
        let ordered = work.and_then(|work| work.spec.replicas).unwrap_or(0);
        let available = work.and_then(|work| work.report.available_replicas).unwrap_or(0);
        let surplus = ordered.min(available) - share;
        let kept = surplus.min(lacking).max(0);
        lacking -= kept;
        let replicas = share + kept;
        // A copy that will be kept for its claims first gives up its replicas.
        let drains = template.deletes_claims && ordered > 0;
        let keeps_copy = policy.selects(member) && work.is_some();
        if replicas > 0 || drains || keeps_copy {
            allocations.push((member, Allocation { share, replicas }));
        }
    }
    // A workload that starts without replicas needs one copy, for its status.
    if allocations.is_empty() && total == 0 {
        let first = healthy.into_iter().find(|member| share_of(member).is_some());
        allocations.extend(first.map(|member| (member, Allocation { share: 0, replicas: 0 })));
    }
    allocations
}

/// How much of a member's share no other member need stand in for.
fn covered(member: &Member, work: &Work, share: i64) -> i64 {
    if !is_healthy(member) {
        return share;
    }
    if !work.phase().is_observed() {
        return 0;
    }
    let available = work.report.available_replicas.unwrap_or(0);
    let is_ordered = work.spec.replicas.is_some_and(|ordered| ordered >= share);
    // An autoscaler may want fewer than the share, and then no more will come.
    let wanted = work.report.replicas.unwrap_or(0).max(1);
    if is_ordered && available >= wanted { share } else { share.min(available) }
}

/// By member.
type Shares<'a> = BTreeMap<&'a str, i64>;

fn shares<'a>(input: &'a Input, template: &Template, policy: &Policy, total: i64) -> Shares<'a> {
    let mut members: Vec<&Member> = input.members.iter().map(Arc::as_ref).collect();
    members.retain(|member| policy.selects(member) && weight(policy, member) > 0);
    // Ties go to the first, so each workload has its own order, and single replicas spread out.
    members.sort_by_cached_key(|member| hash(&[&input.id.namespace, &input.id.name, &member.name]));
    let mut shares = shares_of_silent(input, &members, total);
    let rest = total - shares.values().sum::<i64>();

    members.retain(|member| is_healthy(member));
    let of_healthy = if policy.placement.dynamic_weight.is_some() {
        adjust(rest, &present_shares(input, &members), || {
            let requests = requests(template);
            members.iter().map(|member| fitting(member.free, &requests)).collect()
        })
    } else {
        let weights: Vec<_> = members.iter().map(|member| weight(policy, member)).collect();
        apportion(rest, &weights)
    };
    shares.extend(members.iter().map(|member| member.name.as_str()).zip(of_healthy));
    shares
}

/// A silent member keeps its share and gets no more, until it is evicted in favour of healthy ones.
fn shares_of_silent<'a>(input: &Input, members: &[&'a Member], total: i64) -> Shares<'a> {
    let mut shares = Shares::new();
    let healthy = members.iter().filter(|member| is_healthy(member)).count();
    if healthy == members.len() {
        return shares;
    }
    let before = present_shares(input, members);
    let shrunk = apportion(total.min(before.iter().sum()), &before);
    for (member, share) in members.iter().zip(shrunk) {
        let is_evicted = healthy > 0 && input.eviction(member).is_some_and(|at| at <= input.now);
        if !is_healthy(member) && !is_evicted {
            shares.insert(&member.name, share);
        }
    }
    shares
}

fn present_shares(input: &Input, members: &[&Member]) -> Vec<i64> {
    let present = |member: &Member| {
        let spec = &input.active_work(member)?.spec;
        spec.share.or(spec.replicas)
    };
    members.iter().map(|member| present(member).unwrap_or(0)).collect()
}

fn weight(policy: &Policy, member: &Member) -> i64 {
    policy.placement.weights.get(&member.name).copied().unwrap_or(1)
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
