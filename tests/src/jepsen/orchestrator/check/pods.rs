//! What must be unique about pods, judged by their objects and by the processes that really ran.

use std::collections::BTreeMap;

use crate::jepsen::check::Verdict;
use crate::jepsen::orchestrator::history::{History, Process, STATEFUL};

/// A pod keeps the node that it was bound to, and runs on no other.
pub const ONE_NODE: &str = "no pod is bound twice";
/// Pods that run at the same time have different addresses.
pub const ONE_ADDRESS: &str = "no address is given twice";
/// A StatefulSet's pod starts only after its predecessor has ended.
pub const ONE_PER_ORDINAL: &str = "one pod of a StatefulSet's ordinal runs at a time";

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    let mut nodes = BTreeMap::new();
    for event in &history.events {
        let Some((pod, node)) = event.pod.as_ref().and_then(|it| Some((it, it.node.as_ref()?)))
        else {
            continue;
        };
        let first = nodes.entry(&pod.uid).or_insert(node);
        if *first != node {
            verdict.broken(ONE_NODE, event.at, format!("{} is on {first} and {node}", event.name));
        }
    }
    for (index, one) in history.processes.iter().enumerate() {
        for other in &history.processes[..index] {
            if let Some(guarantee) = conflict(one, other) {
                let at = one.from.max(other.from);
                verdict.broken(guarantee, at, format!("{one:?} and {other:?}"));
            }
        }
    }
}

fn conflict(one: &Process, other: &Process) -> Option<&'static str> {
    if one.uid == other.uid {
        return (one.machine != other.machine).then_some(ONE_NODE);
    }
    if one.from.max(other.from) >= one.to.min(other.to) {
        None
    } else if one.address == other.address {
        Some(ONE_ADDRESS)
    } else {
        (one.pod == other.pod && one.pod.starts_with(STATEFUL)).then_some(ONE_PER_ORDINAL)
    }
}
