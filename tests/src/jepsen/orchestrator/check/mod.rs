//! What a cluster guarantees. Each checker is a function of the history.

pub mod writes;
pub mod watches;
pub mod pods;
pub mod budget;
pub mod convergence;

use super::history::{GUARDED, History, ROLLING, STATEFUL, Setup};
use crate::jepsen::check::Verdict;

/// With fewer acknowledged writes there is no verdict.
const WRITES_MIN: usize = 20;

/// Judges a history by every guarantee.
pub fn all(history: &History) -> Verdict {
    let mut verdict = Verdict::default();
    writes::check(history, &mut verdict);
    watches::check(history, &mut verdict);
    pods::check(history, &mut verdict);
    budget::check(history, &mut verdict);
    convergence::check(history, &mut verdict);
    check_volume(history, &mut verdict);
    for failure in &history.failures {
        verdict.broken("the cluster works", failure.at, failure.what.clone());
    }
    verdict.violations.sort_by_key(|violation| violation.at);
    verdict
}

/// A run in which too little has happened proves nothing.
fn check_volume(history: &History, verdict: &mut Verdict) {
    let written = history.appends.iter().filter(|append| append.written.is_some()).count();
    if written < WRITES_MIN {
        verdict.inconclusive.push(format!("only {written} writes were acknowledged"));
    }
    let Setup { replicas, .. } = &history.setup;
    for app in [ROLLING, STATEFUL, GUARDED] {
        let started = history.processes.iter().filter(|it| it.pod.starts_with(app)).count();
        let is_seen_going = history.pod_changes().any(|(_, pod)| pod.app == app && pod.is_deleted);
        if !is_seen_going || replicas.get(app).is_none_or(|replicas| started <= *replicas) {
            verdict.inconclusive.push(format!("no pod of {app} was replaced"));
        }
    }
}
