//! A watch has every change once and in order, also where it was resumed at another master.
//!
//! The changes that have happened are those that any watcher was told of, and the acknowledged
//! writes. A watcher owes all of them up to its last event.

use std::collections::{BTreeMap, BTreeSet};

use crate::jepsen::check::Verdict;
use crate::jepsen::orchestrator::history::{Event, History, Revision};

/// No change is left out.
pub const COMPLETE: &str = "a watch has no gap";
/// No change comes twice or late.
pub const ORDERED: &str = "a watch is in order";

/// Whether it is of a pod, then its revision and its object's name.
type Change<'a> = (bool, Revision, &'a str);

fn change(event: &Event) -> Change<'_> {
    (event.pod.is_some(), event.revision, &event.name)
}

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    let written = history.appends.iter().filter_map(|it| Some((false, it.written?, &*it.list)));
    let happened = BTreeSet::from_iter(history.events.iter().map(change).chain(written));
    let mut by_watcher: BTreeMap<usize, Vec<&Event>> = BTreeMap::new();
    history
        .events
        .iter()
        .for_each(|event| by_watcher.entry(event.watcher).or_default().push(event));
    for (watcher, events) in by_watcher {
        let (mut told, mut last) = (BTreeSet::new(), 0);
        for event in &events {
            if !told.insert(change(event)) || event.revision < last {
                verdict.broken(ORDERED, event.at, format!("{event:?} follows revision {last}"));
            }
            last = last.max(event.revision);
        }
        let of_pods = events[0].pod.is_some();
        let mut owed = happened.range((of_pods, 0, "")..(of_pods, last, ""));
        if let Some((_, revision, name)) = owed.find(|change| !told.contains(change)) {
            let at = events.iter().find(|event| event.revision > *revision).map_or(0, |it| it.at);
            let what = format!("watcher {watcher} was not told of {name} at revision {revision}");
            verdict.broken(COMPLETE, at, what);
        }
    }
}
