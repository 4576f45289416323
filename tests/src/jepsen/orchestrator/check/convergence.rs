//! After healing, the objects, the masters and the processes all agree with what was asked for.

use std::collections::BTreeSet;

use crate::jepsen::check::Verdict;
use crate::jepsen::orchestrator::history::{Final, History, Setup};

/// The last reading has no [`problems`].
pub const CONVERGES: &str = "the cluster converges after healing";

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    let Some(end) = &history.end else {
        return verdict.inconclusive.push("the run did not come to its end".to_owned());
    };
    let problems = problems(&history.setup, end);
    if !problems.is_empty() {
        verdict.broken(CONVERGES, end.at, problems.join("; "));
    }
}

/// What keeps a reading from being that of a converged cluster.
pub fn problems(setup: &Setup, reading: &Final) -> Vec<String> {
    let Some(view) = reading.masters.values().flatten().next() else {
        return vec!["no master answers".to_owned()];
    };
    let mut problems = Vec::new();
    for (master, other) in reading.masters.iter().filter(|(_, other)| other.as_ref() != Some(view))
    {
        let how = if other.is_some() { "lists other objects" } else { "does not answer" };
        problems.push(format!("{master} {how}"));
    }
    let unready = setup.machines.iter().filter(|machine| !view.ready_nodes.contains(*machine));
    problems.extend(unready.map(|node| format!("node {node} is not Ready")));
    for (app, wanted) in &setup.replicas {
        let count = view.pods.values().filter(|pod| pod.app == *app).count();
        if count != *wanted {
            problems.push(format!("{app} has {count} pods, not {wanted}"));
        }
    }
    for (name, pod) in &view.pods {
        let faults = [
            (pod.is_deleted, "is being deleted"),
            (!pod.is_ready, "is not Ready"),
            (view.outdated.contains(name), "is outdated"),
            (!reading.running.contains(&pod.uid), "has no process"),
        ];
        let node = pod.node.as_deref().unwrap_or("no node");
        let first = faults.into_iter().find(|(holds, _)| *holds);
        problems.extend(first.map(|(_, what)| format!("{name} on {node} {what}")));
    }
    let known = BTreeSet::from_iter(view.pods.values().map(|pod| &pod.uid));
    let orphans = reading.running.iter().filter(|uid| !known.contains(uid));
    problems.extend(orphans.map(|uid| format!("pod {uid} runs, but has no object")));
    problems
}
