//! What a run has measured beside its verdict: evictions, and how long work paused in each fault.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::history::{Fault, History, Time};

/// Work that has paused for this long when a fault begins still suffers from the one before.
const RECOVERED: Time = 2_000_000_000;

/// The lines to print.
pub fn report(history: &History) -> Vec<String> {
    let acknowledged = history.appends.iter().filter(|append| append.written.is_some());
    let writes = BTreeSet::from_iter(acknowledged.map(|append| append.end));
    let reconciles = BTreeSet::from_iter(history.reconciles.iter().copied());
    let mut by_kind: BTreeMap<String, Vec<&Fault>> = BTreeMap::new();
    for (kind, fault) in history.faults.iter().filter_map(|it| Some((kind(&it.what)?, it))) {
        by_kind.entry(kind).or_default().push(fault);
    }
    let row = |kind: &str, count: &str, writes: &str, controllers: &str| {
        format!("{kind:<20}{count:>6}{writes:>26}{controllers:>24}")
    };
    let mut lines =
        vec![row("FAULT OF MASTERS", "COUNT", "LONGEST PAUSE OF WRITES", "OF CONTROLLERS")];
    for (kind, faults) in by_kind {
        let [writes, controllers] = [&writes, &reconciles].map(|work| {
            let pauses = faults.iter().filter_map(|it| Some((longest_pause(work, it)?, it.from)));
            let words = |(pause, at)| format!("{:.1} s (at {:.0} s)", seconds(pause), seconds(at));
            pauses.max().map_or_else(|| "-".to_owned(), words)
        });
        lines.push(row(&kind, &faults.len().to_string(), &writes, &controllers));
    }
    let mut evicted: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (_, pod) in history.pod_changes() {
        if let Some(reason) = &pod.disruption {
            evicted.entry(reason).or_default().insert(&pod.uid);
        }
    }
    lines.extend(evicted.iter().map(|(why, pods)| format!("{} evictions: {why}", pods.len())));
    lines
}

fn seconds(time: Time) -> f64 {
    Duration::from_nanos(time).as_secs_f64()
}

/// The row for a fault such as `Mtu(Leader, Deaf, 900): master-1`; none for one of nodes.
fn kind(what: &str) -> Option<String> {
    let (fault, victims) = what.split_once(": master")?;
    let name = fault.split('(').next()?.to_lowercase();
    Some(if victims.contains(',') {
        name + ", several"
    } else if fault.contains("Mute") || fault.contains("Deaf") {
        name + ", one way"
    } else {
        name
    })
}

/// The longest time without `work` that began during the fault, also if it outlasted it.
fn longest_pause(work: &BTreeSet<Time>, fault: &Fault) -> Option<Time> {
    work.range(fault.from.saturating_sub(RECOVERED)..=fault.from).next()?;
    let resumed = work.range(fault.to..).next().unwrap_or(&fault.to);
    let times = [&fault.from].into_iter().chain(work.range(fault.from..fault.to)).chain([resumed]);
    times.clone().zip(times.skip(1)).map(|(before, after)| after - before).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_for_the_fault_in_which_it_began() {
        const SECOND: Time = 1_000_000_000;
        let work = BTreeSet::from([1, 2, 5, 6, 20].map(|at| at * SECOND));
        let pause = |from: Time, to: Time| {
            let fault = Fault { from: from * SECOND, to: to * SECOND, what: String::new() };
            longest_pause(&work, &fault).map(|pause| pause / SECOND)
        };
        assert_eq!([pause(1, 6), pause(5, 8), pause(12, 15)], [Some(3), Some(14), None]);
        assert_eq!(pause(21, 30), Some(9), "work that never resumes");
    }
}
