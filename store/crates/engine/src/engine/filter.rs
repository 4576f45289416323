//! A Bloom filter that tells quickly that a memtable or a run does not have a key.
//!
//! All bits of a key are in one word, so a look costs one cache miss. Filters of runs are stored, so
//! the hash is part of the format.

use std::sync::atomic::{AtomicU64, Ordering};

/// With so many keys in each word, about one in seventy absent keys passes.
const KEYS_PER_WORD: u64 = 5;

/// The hash of a key, computed once for all filters.
#[derive(Clone, Copy)]
pub(super) struct KeyHash {
    /// Chooses the word.
    place: u32,
    bits: u64,
}

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> Self {
        // CRC is linear, so similar keys have related checksums. This is the mixer of SplitMix64.
        let mut hash = u64::from(crc32c::crc32c(key)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^= hash >> 31;
        let bits = (0..5).fold(0, |bits, nth| bits | 1 << ((hash >> (6 * nth)) & 63));
        Self { place: u32::try_from(hash >> 32).expect("32 bits are left"), bits }
    }
}

pub(super) struct Filter {
    /// At least one.
    words: Box<[AtomicU64]>,
}

impl Filter {
    pub(super) fn for_keys(keys: u64) -> Self {
        Self { words: (0..=keys / KEYS_PER_WORD).map(|_| AtomicU64::new(0)).collect() }
    }

    fn word(&self, hash: KeyHash) -> &AtomicU64 {
        let nth = (u64::from(hash.place) * self.words.len() as u64) >> 32;
        &self.words[usize::try_from(nth).expect("it is less than the length")]
    }

    /// Adds a key; only one thread does. Readers get the key's revision later, under a lock.
    pub(super) fn add(&self, hash: KeyHash) {
        let word = self.word(hash);
        word.store(word.load(Ordering::Relaxed) | hash.bits, Ordering::Relaxed);
    }

    /// False only for keys that were never added.
    pub(super) fn may_have(&self, hash: KeyHash) -> bool {
        self.word(hash).load(Ordering::Relaxed) & hash.bits == hash.bits
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        self.words.iter().flat_map(|word| word.load(Ordering::Relaxed).to_le_bytes()).collect()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (words @ [_, ..], []) = bytes.as_chunks() else { return None };
        Some(Self { words: words.iter().map(|word| u64::from_le_bytes(*word).into()).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_filter_has_its_keys_and_few_others() {
        let hash = |nth: u32| KeyHash::of(format!("/registry/pods/{nth:08}").as_bytes());
        let filter = Filter::for_keys(10_000);
        (0..10_000).for_each(|nth| filter.add(hash(nth)));

        let filter = Filter::decode(&filter.encode()).unwrap();
        assert!((0..10_000).all(|nth| filter.may_have(hash(nth))));
        let passed = (10_000..20_000).filter(|nth| filter.may_have(hash(*nth))).count();
        assert!(passed < 200, "{passed}");
    }
}
