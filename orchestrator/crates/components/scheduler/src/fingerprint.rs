//! 64-bit hashes that stand for labels, UIDs and selectors, so that a check of a node compares
//! integers. *Pure.*
//!
//! Equal fingerprints count as equal values. Among 150,000 values of one kind, the chance of a
//! collision is below one in a billion.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash, Hasher};

use api::selector::Requirement;
use controller_runtime::view::{NodeSelectorTerm, Toleration};

pub(super) type Fingerprint = u64;
/// A hash map that does not hash its keys a second time.
pub(super) type FingerprintMap<V> = HashMap<Fingerprint, V, BuildHasherDefault<IdentityHasher>>;

pub(super) fn fingerprint(value: impl Hash) -> Fingerprint {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

pub(super) fn of_all(values: impl IntoIterator<Item = impl Hash>) -> Fingerprint {
    values.into_iter().fold(0, |before, value| fingerprint((before, value)))
}

pub(super) fn of_requirements(all: &[Requirement]) -> Fingerprint {
    of_all(
        all.iter()
            .map(|requirement| (&requirement.key, requirement.operator as u8, &requirement.values)),
    )
}

pub(super) fn of_node_terms(terms: &[NodeSelectorTerm]) -> Fingerprint {
    let lists = terms.iter().flat_map(|term| [&term.match_expressions, &term.match_fields]);
    of_all(lists.map(|list| of_requirements(list)))
}

pub(super) fn of_tolerations(all: &[Toleration]) -> Fingerprint {
    of_all(all.iter().map(|toleration| {
        (&toleration.key, &toleration.operator, &toleration.value, &toleration.effect)
    }))
}

#[derive(Default)]
pub(super) struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = fingerprint((self.0, bytes));
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = value;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
