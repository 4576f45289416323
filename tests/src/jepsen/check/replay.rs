//! What was persisted, revision by revision, and what any request answers on it.
//!
//! Observers watch all keys on every member from the first revision on. Put together, what they
//! heard is the list of changes that the cluster persisted: each revision is one write, and none is
//! missing. This model of a store is ours alone and shares no code with any server.

use std::collections::BTreeMap;

use super::Verdict;
use crate::jepsen::history::{Compare, Event, History, Op, Pair, Range, Reply, Time, Txn, Watch};

/// The revision of a store that nobody has written to.
const EMPTY: i64 = 1;

/// One write.
#[derive(Debug)]
pub(super) struct Written {
    /// What it changed, in its order.
    pub(super) events: Vec<Event>,
    /// When an observer first heard of it.
    pub(super) heard: Time,
    /// When the observer on each member did.
    heard_on: BTreeMap<usize, Time>,
}

impl Written {
    /// Whether an observer on this member had heard of it by then.
    pub(super) fn was_heard_on(&self, member: usize, by: Time) -> bool {
        self.heard_on.get(&member).is_some_and(|at| *at < by)
    }
}

/// All that was persisted.
#[derive(Debug, Default)]
pub(super) struct Replay {
    written: BTreeMap<i64, Written>,
    /// Each key's states, with the revision that began them; `None` is that it does not exist.
    keys: BTreeMap<String, Vec<(i64, Option<Pair>)>>,
}

/// What a transaction does on a given state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Effect {
    pub(super) succeeded: bool,
    pub(super) replies: Vec<Reply>,
    /// Without previous values.
    pub(super) events: Vec<Event>,
}

/// Whether a watch hears everything.
pub(super) fn observes(watch: &Watch) -> bool {
    watch.key == "\0" && watch.end == "\0" && !watch.no_delete
}

/// Whether `key` lies in the range from `first` to `end`.
pub(super) fn in_range(key: &str, first: &str, end: &str) -> bool {
    match end {
        "" => key == first,
        "\0" => key >= first,
        _ => key >= first && key < end,
    }
}

impl Replay {
    /// Puts together what the observers heard.
    pub(super) fn new(history: &History, verdict: &mut Verdict) -> Self {
        let mut replay = Self::default();
        for (watch, told) in history.watches.iter().filter(|(watch, _)| observes(watch)) {
            for heard in told {
                replay.check_events(watch, heard.at, &heard.events, verdict);
            }
        }
        replay.find_gaps(verdict);
        replay.derive_states(verdict);
        replay
    }

    fn check_events(&mut self, watch: &Watch, at: Time, events: &[Event], verdict: &mut Verdict) {
        for events in events.chunk_by(|a, b| a.pair.modified == b.pair.modified) {
            let revision = events[0].pair.modified;
            let bare = events.iter().map(|event| Event { previous: None, ..event.clone() });
            let bare: Vec<Event> = bare.collect();
            let known = self.written.entry(revision).or_insert_with(|| {
                let (events, heard_on) = (bare.clone(), BTreeMap::new());
                Written { events, heard: at, heard_on }
            });
            if known.events != bare {
                let what = format!(
                    "member {} tells of revision {revision} as {bare:?}, another as {:?}",
                    watch.member, known.events
                );
                verdict.broken("members agree on every revision", at, what);
            }
            known.heard = known.heard.min(at);
            let on_member = known.heard_on.entry(watch.member).or_insert(at);
            *on_member = at.min(*on_member);
        }
    }

    /// Every write has a revision of its own, and they follow one another.
    fn find_gaps(&self, verdict: &mut Verdict) {
        let mut next = EMPTY + 1;
        for (revision, written) in &self.written {
            if *revision != next {
                let what = format!(
                    "revision {revision} comes after {}: no watch was told what is between",
                    next - 1
                );
                verdict.broken("revisions follow one another", written.heard, what);
            }
            next = revision + 1;
        }
    }

    /// Derives each key's states, and compares them with what the events say of them.
    fn derive_states(&mut self, verdict: &mut Verdict) {
        for (revision, written) in &self.written {
            for event in &written.events {
                let states = self.keys.entry(event.pair.key.clone()).or_default();
                let before = states.last().and_then(|(_, pair)| pair.clone());
                let after = (!event.delete).then(|| event.pair.clone());
                let fits = match (&before, &after) {
                    (None, None) => false,
                    (Some(_), None) => true,
                    (None, Some(pair)) => pair.created == *revision && pair.version == 1,
                    (Some(old), Some(pair)) => {
                        pair.created == old.created && pair.version == old.version + 1
                    }
                };
                if !fits {
                    let what = format!("revision {revision} makes {after:?} of {before:?}");
                    verdict.broken("a key's versions count its writes", written.heard, what);
                }
                states.push((*revision, after));
            }
        }
    }

    /// The newest revision.
    pub(super) fn newest(&self) -> i64 {
        self.written.last_key_value().map_or(EMPTY, |(revision, _)| *revision)
    }

    /// What a revision changed.
    pub(super) fn written(&self, revision: i64) -> Option<&Written> {
        self.written.get(&revision)
    }

    /// All writes, oldest first.
    pub(super) fn all(&self) -> impl Iterator<Item = (i64, &Written)> {
        self.written.iter().map(|(revision, written)| (*revision, written))
    }

    /// A key as it was at a revision.
    pub(super) fn get(&self, key: &str, at: i64) -> Option<&Pair> {
        let states = self.keys.get(key)?;
        let after = states.partition_point(|(revision, _)| *revision <= at);
        states[..after].last().and_then(|(_, pair)| pair.as_ref())
    }

    fn keys_in<'a>(&'a self, key: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
        let from =
            self.keys.range::<str, _>((std::ops::Bound::Included(key), std::ops::Bound::Unbounded));
        from.map(|(name, _)| name.as_str()).take_while(move |name| in_range(name, key, end))
    }

    /// All keys of a range as they were at a revision.
    pub(super) fn range<'a>(
        &'a self,
        key: &'a str,
        end: &'a str,
        at: i64,
    ) -> impl Iterator<Item = &'a Pair> {
        self.keys_in(key, end).filter_map(move |name| self.get(name, at))
    }

    /// Runs a transaction on the state at revision `base`; what it writes gets the revision after.
    pub(super) fn run(&self, txn: &Txn, base: i64) -> Effect {
        let succeeded = txn.compares.iter().all(|compare| self.holds(compare, base));
        let mut effect = Effect { succeeded, ..Effect::default() };
        let mut changed: BTreeMap<String, Option<Pair>> = BTreeMap::new();
        for op in if succeeded { &txn.then } else { &txn.otherwise } {
            let reply = match op {
                Op::Range(range) if range.revision > 0 => {
                    limited(range, self.range(&range.key, &range.end, range.revision).cloned())
                }
                Op::Range(range) => {
                    let now = self.current(&range.key, &range.end, base, &changed);
                    limited(range, now.into_iter())
                }
                Op::Put { key, value, lease } => {
                    let old = match changed.get(key) {
                        Some(pair) => pair.as_ref(),
                        None => self.get(key, base),
                    };
                    let (created, version) =
                        old.map_or((base + 1, 0), |pair| (pair.created, pair.version));
                    let pair = Pair {
                        key: key.clone(),
                        value: value.clone(),
                        created,
                        modified: base + 1,
                        version: version + 1,
                        lease: *lease,
                    };
                    changed.insert(key.clone(), Some(pair.clone()));
                    effect.events.push(Event { pair, ..Event::default() });
                    Reply::Put
                }
                Op::Delete { key, end } => {
                    let gone = self.current(key, end, base, &changed);
                    for old in &gone {
                        changed.insert(old.key.clone(), None);
                        let pair =
                            Pair { key: old.key.clone(), modified: base + 1, ..Pair::default() };
                        effect.events.push(Event { delete: true, pair, previous: None });
                    }
                    Reply::Delete { deleted: count(gone.len()) }
                }
            };
            effect.replies.push(reply);
        }
        effect
    }

    fn current(
        &self,
        key: &str,
        end: &str,
        base: i64,
        changed: &BTreeMap<String, Option<Pair>>,
    ) -> Vec<Pair> {
        let mut now: BTreeMap<&str, &Pair> =
            self.range(key, end, base).map(|pair| (pair.key.as_str(), pair)).collect();
        for (name, pair) in changed.iter().filter(|(name, _)| in_range(name, key, end)) {
            match pair {
                Some(pair) => now.insert(name, pair),
                None => now.remove(name.as_str()),
            };
        }
        now.into_values().cloned().collect()
    }

    fn holds(&self, compare: &Compare, base: i64) -> bool {
        match compare {
            Compare::Modified { key, revision } => {
                self.get(key, base).map_or(0, |pair| pair.modified) == *revision
            }
            Compare::Created { key, revision } => {
                self.get(key, base).map_or(0, |pair| pair.created) == *revision
            }
            Compare::Value { key, value } => {
                self.get(key, base).is_some_and(|pair| pair.value == *value)
            }
        }
    }
}

fn limited(range: &Range, pairs: impl Iterator<Item = Pair>) -> Reply {
    let mut pairs: Vec<Pair> = pairs.collect();
    let count = count(pairs.len());
    if range.limit > 0 {
        pairs.truncate(usize::try_from(range.limit).unwrap_or(usize::MAX));
    }
    Reply::Range { pairs, count }
}

fn count(length: usize) -> i64 {
    i64::try_from(length).expect("memory is smaller")
}
