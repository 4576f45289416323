//! Evictions leave as many pods as the disruption budget asks for.
//!
//! A budget cannot help against a machine that fails, and its status follows such a failure late.
//! So a pod counts from its first time Ready until its eviction, whatever befalls it; and one that
//! is evicted while unready, which costs the budget nothing, counts for a while longer.

use std::collections::BTreeMap;

use crate::jepsen::check::Verdict;
use crate::jepsen::orchestrator::history::{GUARDED, History, Time};

/// No eviction of a ready pod leaves fewer than `minAvailable`.
pub const KEPT: &str = "no disruption budget is broken";
/// How late the budget's status may be, as when its controller's master fails.
const STATUS_LAG: Time = 20_000_000_000;

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    // By uid: whether it is ready now, and when it was evicted while it was not.
    let mut counted: BTreeMap<&str, (bool, Option<Time>)> = BTreeMap::new();
    for (event, pod) in history.pod_changes().filter(|(_, pod)| pod.app == GUARDED) {
        match (counted.get_mut(pod.uid.as_str()), pod.is_deleted) {
            (None, false) if pod.is_ready => _ = counted.insert(&pod.uid, (true, None)),
            (None, _) => {}
            (Some((is_ready, _)), false) => *is_ready = pod.is_ready,
            (Some((false, evicted)), true) => _ = evicted.get_or_insert(event.at),
            (Some((true, _)), true) => {
                counted.remove(pod.uid.as_str());
                counted
                    .retain(|_, (_, evicted)| evicted.is_none_or(|at| event.at < at + STATUS_LAG));
                if counted.len() < history.setup.min_available {
                    let (name, revision, left) = (&event.name, event.revision, counted.len());
                    let what = format!("{name} went at revision {revision}, which leaves {left}");
                    verdict.broken(KEPT, event.at, what);
                }
            }
        }
    }
}
