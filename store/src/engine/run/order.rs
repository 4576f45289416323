//! The versions of a run in key order, each key's newest first.
//!
//! Each comparison of two keys costs several cache misses. So beside each version stands its
//! *rank*: the eight bytes of its key after what all keys of the run begin with, as a number. Ranks
//! are compared first, and keys only where those are equal.
//!
//! A run that is read back is sorted in the same manner: the keys of a group are looked at once,
//! what they all begin with is left aside, and the eight bytes after it are sorted as numbers. Those
//! that are equal make groups, which are sorted likewise.

use std::{cmp::Reverse, ops::Range};

use super::block::VersionRef;

#[derive(Default)]
pub(super) struct Order {
    /// The common prefix of all keys.
    prefix: Vec<u8>,
    ranks: Vec<u64>,
    version_refs: Vec<VersionRef>,
}

/// The number of leading bytes that two keys share.
fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// The eight bytes of a key from offset `after` on, padded with zeros, as a big-endian number.
fn rank(key: &[u8], after: usize) -> u64 {
    let rest = &key[after..];
    match rest.first_chunk::<8>() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            let mut bytes = [0; 8];
            bytes[..rest.len()].copy_from_slice(rest);
            u64::from_be_bytes(bytes)
        }
    }
}

impl Order {
    /// Sorts versions, given in the order in which they were made.
    pub(super) fn of<'a>(
        version_refs: impl Iterator<Item = VersionRef>,
        key: impl Fn(VersionRef) -> &'a [u8],
    ) -> Self {
        let mut sorted: Vec<Sorted> = version_refs.map(Sorted::new).collect();
        let prefix = sort(&mut sorted, &key);
        let prefix = sorted.first().map_or(&[][..], |first| &key(first.version_ref.0)[..prefix]);
        Self {
            prefix: prefix.to_vec(),
            ranks: sorted.iter().map(|sorted| sorted.rank).collect(),
            version_refs: sorted.iter().map(|sorted| sorted.version_ref.0).collect(),
        }
    }

    pub(super) fn version_refs(&self) -> &[VersionRef] {
        &self.version_refs
    }

    /// Merges in `more` newer versions, which `each` yields in order and whose keys lie within
    /// `ends`.
    pub(super) fn with<'a>(
        &self,
        more: usize,
        ends: Option<(&[u8], &[u8])>,
        each: impl FnOnce(&mut dyn FnMut(&[u8], VersionRef)),
        key: impl Fn(VersionRef) -> &'a [u8],
    ) -> Self {
        let Some((first, last)) = ends else {
            let Self { prefix, ranks, version_refs } = self;
            return Self {
                prefix: prefix.clone(),
                ranks: ranks.clone(),
                version_refs: version_refs.clone(),
            };
        };

        // If the new keys shorten the common prefix, all old ranks must be recomputed.
        let mut prefix = &first[..common_prefix_len(first, last)];
        let mut reranked = Vec::new();
        if !self.version_refs.is_empty() {
            prefix = &prefix[..common_prefix_len(prefix, &self.prefix)];
        }
        if prefix.len() < self.prefix.len() {
            reranked = self
                .version_refs
                .iter()
                .map(|version_ref| rank(key(*version_ref), prefix.len()))
                .collect();
        }
        let ranks = if reranked.is_empty() { &self.ranks } else { &reranked };

        let mut merged = Self {
            prefix: prefix.to_vec(),
            ranks: Vec::with_capacity(ranks.len() + more),
            version_refs: Vec::with_capacity(ranks.len() + more),
        };
        let mut from = 0;
        each(&mut |new, version_ref| {
            let new_rank = rank(new, prefix.len());
            let upto = from
                + gallop(ranks.len() - from, |nth| match ranks[from + nth] {
                    old if old == new_rank => key(self.version_refs[from + nth]) < new,
                    old => old < new_rank,
                });
            merged.ranks.extend_from_slice(&ranks[from..upto]);
            merged.version_refs.extend_from_slice(&self.version_refs[from..upto]);
            merged.ranks.push(new_rank);
            merged.version_refs.push(version_ref);
            from = upto;
        });
        merged.ranks.extend_from_slice(&ranks[from..]);
        merged.version_refs.extend_from_slice(&self.version_refs[from..]);
        merged
    }

    /// The number of versions that sort before a key. `is_before` decides for those of equal rank.
    pub(super) fn before(&self, key: &[u8], is_before: impl Fn(VersionRef) -> bool) -> usize {
        if !key.starts_with(&self.prefix) {
            return if key < &self.prefix[..] { 0 } else { self.version_refs.len() };
        }

        let wanted = rank(key, self.prefix.len());
        let first = self.ranks.partition_point(|rank| *rank < wanted);
        let equal = self.ranks[first..].partition_point(|rank| *rank == wanted);
        first
            + self.version_refs[first..first + equal]
                .partition_point(|version_ref| is_before(*version_ref))
    }
}

/// Galloping search: the partition point of a sorted list, expected near its start.
fn gallop(length: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let mut step = 1;
    while step <= length && is_before(step - 1) {
        step *= 2;
    }

    // The partition point lies between the last two probes: finish by binary search.
    let mut low = step / 2;
    let mut high = (step - 1).min(length);
    while low < high {
        let middle = low + (high - low) / 2;
        if is_before(middle) { low = middle + 1 } else { high = middle }
    }
    low
}

struct Sorted {
    /// Eight bytes of the key, and how many of them there are.
    number: u64,
    length: u8,
    version_ref: Reverse<VersionRef>,
    rank: u64,
}

impl Sorted {
    fn new(version_ref: VersionRef) -> Self {
        Self { number: 0, length: 0, version_ref: Reverse(version_ref), rank: 0 }
    }
}

/// Sorts the versions, and returns the length of the common prefix of all keys.
fn sort<'a>(all: &mut [Sorted], key: &impl Fn(VersionRef) -> &'a [u8]) -> usize {
    let mut prefix = None;

    // The groups still to sort, each with the length of the prefix that its keys are known to
    // share.
    let mut groups: Vec<(Range<usize>, usize)> = vec![(0..all.len(), 0)];
    while let Some((range, known)) = groups.pop() {
        let start = range.start;
        let group = &mut all[range];
        let Some(first) = group.first() else { continue };
        let first = key(first.version_ref.0);
        let shared = group.iter().fold(first.len(), |shared, sorted| {
            known + common_prefix_len(&first[known..shared], &key(sorted.version_ref.0)[known..])
        });
        let is_whole = prefix.is_none();
        prefix.get_or_insert(shared);

        let mut is_one_key = true;
        for sorted in &mut *group {
            let key = key(sorted.version_ref.0);
            let length = (key.len() - shared).min(8);
            sorted.number = rank(key, shared);
            sorted.length = u8::try_from(length).expect("at most 8");
            if is_whole {
                sorted.rank = sorted.number;
            }
            is_one_key &= length == 0;
        }
        group.sort_unstable_by_key(|sorted| (sorted.number, sorted.length, sorted.version_ref));
        if is_one_key {
            continue;
        }

        let mut from = 0;
        let is_alike = |left: &Sorted, right: &Sorted| {
            (left.number, left.length) == (right.number, right.length)
        };
        for equal in group.chunk_by(is_alike) {
            let next = from + equal.len();

            // Keys with fewer than eight bytes left end here, so they are equal and already sorted.
            if equal.len() > 1 && equal[0].length == 8 {
                groups.push((start + from..start + next, shared + 8));
            }
            from = next;
        }
    }
    prefix.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_ref(nth: usize) -> VersionRef {
        VersionRef::new(0, nth)
    }

    /// Sorted at once, and a few at a time, in portions of which each is sorted.
    fn check(keys: &[Vec<u8>], portion: usize) {
        let key = |version_ref: VersionRef| keys[version_ref.nth()].as_slice();
        let mut expected: Vec<VersionRef> = (0..keys.len()).map(version_ref).collect();
        expected.sort_by(|a, b| key(*a).cmp(key(*b)).then(b.cmp(a)));
        let at_once = Order::of((0..keys.len()).map(version_ref), key);
        assert_eq!(at_once.version_refs, expected);
        let mut grown = Order::default();
        for from in (0..keys.len()).step_by(portion) {
            let mut some: Vec<VersionRef> =
                (from..keys.len().min(from + portion)).map(version_ref).collect();
            some.sort_by(|a, b| key(*a).cmp(key(*b)).then(b.cmp(a)));
            let ends = (key(some[0]), key(some[some.len() - 1]));
            let each = |take: &mut dyn FnMut(&[u8], VersionRef)| {
                some.iter().for_each(|version_ref| take(key(*version_ref), *version_ref));
            };
            grown = grown.with(some.len(), Some(ends), each, key);
        }
        assert_eq!(grown.version_refs, expected);
        assert_eq!((&grown.prefix, &grown.ranks), (&at_once.prefix, &at_once.ranks));
        for wanted in keys.iter().flat_map(|key| [&key[..], &key[1..], &key[..key.len() / 2]]) {
            let before = expected.iter().filter(|version_ref| key(**version_ref) < wanted).count();
            assert_eq!(grown.before(wanted, |version_ref| key(version_ref) < wanted), before);
        }
    }

    #[test]
    fn versions_are_sorted_by_key_and_the_newest_is_first() {
        let mut random = 7_u64;
        let mut draw = |bound: u64| {
            random = random.wrapping_mul(0x5851_F42D_4C95_7F2D).wrapping_add(0x1405_7B7E_F767_814F);
            (random >> 33) % bound
        };
        for _ in 0..300 {
            let prefix = vec![b'p'; 1 + usize::try_from(draw(20)).unwrap()];
            let keys: Vec<Vec<u8>> = (0..draw(60))
                .map(|_| {
                    let mut key = prefix.clone();
                    // Many that begin alike for longer, or are the same.
                    key.resize(prefix.len() + usize::try_from(draw(3) * 9).unwrap(), 0);
                    for _ in 0..draw(20) {
                        key.push([0, 1, b'a', 255][usize::try_from(draw(4)).unwrap()]);
                    }
                    key
                })
                .collect();
            check(&keys, 1 + usize::try_from(draw(30)).unwrap());
        }
    }

    /// Each key begins the next: no recursion, and each byte is looked at a few times only.
    #[test]
    fn a_staircase_of_keys_is_sorted() {
        let keys: Vec<Vec<u8>> =
            (0..2_000_usize).map(|nth| vec![b'k'; 1 + nth * 997 % 2_000]).collect();
        check(&keys, 400);
    }
}
