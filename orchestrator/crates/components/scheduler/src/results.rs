//! Results for single nodes that are kept from one pod to the next of the same shape. *Pure.*
//!
//! A result holds until its node or a pod on it changes, which the [`Journal`] tells. A *dependent*
//! result also rests on something beyond its node, such as the pods of its zone, and holds only
//! while the version of those inputs stays the same. A search passes over the nodes with a result,
//! 64 at a time.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::fingerprint::{Fingerprint, fingerprint};

/// The most changes that the journal keeps. Results that are further behind are dropped.
const CHANGES_MAX: usize = 8192;
/// The most shapes whose results are kept.
const SHAPES_MAX: usize = 64;
const WORD: usize = u64::BITS as usize;

/// The order in which nodes are searched, and their latest changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Journal {
    /// Slots by position. They are shuffled, so that any stretch has nodes of all zones and pools.
    pub(super) order: Vec<usize>,
    /// Positions by slot.
    positions: Vec<usize>,
    /// The position that changed in each generation, the latest first.
    changes: VecDeque<Option<usize>>,
    generation: u64,
}

impl Journal {
    /// Gives the next slot a position, by one step of the Fisher-Yates shuffle.
    pub(super) fn push(&mut self) {
        let slot = self.order.len();
        let position = (fingerprint(slot) >> 32) as usize % (slot + 1);
        self.order.push(slot);
        self.order.swap(position, slot);
        self.positions.push(position);
        self.positions[self.order[slot]] = slot;
        self.record(Some(slot));
    }

    /// Begins a generation, for a change to a slot or to none in particular.
    pub(super) fn record(&mut self, slot: Option<usize>) {
        self.changes.truncate(CHANGES_MAX - 1);
        self.changes.push_front(slot.map(|slot| self.positions[slot]));
        self.generation += 1;
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }
}

/// The results of recent shapes, the least recently used first.
pub(super) struct ResultsByShape<V>(Vec<(Fingerprint, Results<V>)>);

impl<V> Default for ResultsByShape<V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<V: Ord + Clone> ResultsByShape<V> {
    /// The results of a shape that still hold. Without a `version`, no dependent result does.
    pub(super) fn get(
        &mut self,
        journal: &Journal,
        shape: Fingerprint,
        version: Option<Fingerprint>,
    ) -> &mut Results<V> {
        let kept = self.0.iter().rposition(|(other, _)| *other == shape);
        let mut results = kept.map_or_else(Results::new, |at| self.0.remove(at).1);
        results.refresh(journal, version);

        if self.0.len() == SHAPES_MAX {
            self.0.remove(0);
        }
        self.0.push((shape, results));
        &mut self.0.last_mut().expect("it was just pushed").1
    }
}

/// The results of one shape, by position.
pub(super) struct Results<V> {
    values: Vec<Option<V>>,
    /// A bit for each position that a search passes over.
    known: Vec<u64>,
    /// A bit for each position whose result is dependent.
    dependent: Vec<u64>,
    /// How many nodes have each result.
    pub(super) tally: BTreeMap<V, usize>,
    generation: u64,
    version: Option<Fingerprint>,
}

impl<V: Ord + Clone> Results<V> {
    fn new() -> Self {
        Self {
            values: Vec::new(),
            known: Vec::new(),
            dependent: Vec::new(),
            tally: BTreeMap::new(),
            generation: 0,
            version: None,
        }
    }

    /// Advances to the next slot without a result. `positions` wrap around at the end of the order.
    pub(super) fn next_unknown(
        &self,
        journal: &Journal,
        positions: &mut Range<usize>,
    ) -> Option<usize> {
        let len = journal.order.len();
        while positions.start < positions.end {
            let at = positions.start.checked_sub(len).unwrap_or(positions.start);
            let known = (self.known[at / WORD] >> (at % WORD)).trailing_ones() as usize;
            positions.start = positions.end.min(positions.start + known.max(1));
            if known == 0 {
                return Some(journal.order[at]);
            }
        }
        None
    }

    /// Passes over a slot until it changes.
    pub(super) fn skip(&mut self, journal: &Journal, slot: usize) {
        let at = journal.positions[slot];
        self.known[at / WORD] |= 1 << (at % WORD);
        self.values.resize(journal.order.len(), None);
    }

    /// Keeps the result for a slot that had none.
    pub(super) fn insert(&mut self, journal: &Journal, slot: usize, value: V, is_dependent: bool) {
        self.skip(journal, slot);
        let at = journal.positions[slot];
        self.dependent[at / WORD] |= u64::from(is_dependent) << (at % WORD);
        *self.tally.entry(value.clone()).or_default() += 1;
        self.values[at] = Some(value);
    }

    /// Drops the results of changed nodes, and the dependent ones unless `version` is the same.
    fn refresh(&mut self, journal: &Journal, version: Option<Fingerprint>) {
        let behind = usize::try_from(journal.generation - self.generation).unwrap_or(usize::MAX);
        if behind > journal.changes.len() {
            *self = Self::new();
        } else if !self.values.is_empty() {
            journal.changes.range(..behind).flatten().for_each(|at| self.forget(*at));
        }

        if version.is_none() || version != self.version {
            for word in 0..self.dependent.len() {
                while self.dependent[word] != 0 {
                    self.forget(word * WORD + self.dependent[word].trailing_zeros() as usize);
                }
            }
        }

        for bits in [&mut self.known, &mut self.dependent] {
            bits.resize(journal.order.len().div_ceil(WORD), 0);
        }
        self.generation = journal.generation;
        self.version = version;
    }

    fn forget(&mut self, at: usize) {
        let Some(value) = self.values.get_mut(at) else { return };
        for bits in [&mut self.known, &mut self.dependent] {
            bits[at / WORD] &= !(1 << (at % WORD));
        }

        let Some(value) = value.take() else { return };
        match self.tally.get_mut(&value) {
            Some(nodes @ 2..) => *nodes -= 1,
            _ => _ = self.tally.remove(&value),
        }
    }
}
