//! No acknowledged write is lost, and no read is older than a write that was acknowledged before it.

use std::collections::BTreeMap;

use crate::jepsen::check::Verdict;
use crate::jepsen::orchestrator::history::{Append, History};

/// Every acknowledged value is in its list at the end, at every master.
pub const DURABLE: &str = "no acknowledged write is lost";
/// A GET is linearizable, through whichever master.
pub const FRESH: &str = "a read sees every write acknowledged before it";

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    let mut by_list: BTreeMap<&str, Vec<&Append>> = BTreeMap::new();
    history.appends.iter().for_each(|append| by_list.entry(&append.list).or_default().push(append));
    for (list, appends) in by_list {
        let written = || appends.iter().filter(|append| append.written.is_some());
        for (master, view) in history.end.iter().flat_map(|end| &end.masters) {
            let Some(values) = view.as_ref().map(|view| view.lists.get(list)) else { continue };
            let is_lost = |append: &&&Append| values.is_none_or(|it| !it.contains(&append.value));
            if let Some(lost) = written().find(is_lost) {
                verdict.broken(DURABLE, lost.end, format!("{master} lacks {lost:?}"));
            }
        }
        for read in &appends {
            let mut before = written().filter(|write| write.end < read.start);
            if let Some(missed) = before.find(|write| write.written > Some(read.read)) {
                verdict.broken(FRESH, read.start, format!("{read:?} has missed {missed:?}"));
            }
        }
    }
}
