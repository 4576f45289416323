//! The PersistentVolumes, indexed so that a claim never visits those of other claims, nor the local
//! volumes of other nodes. *Pure.*

use std::collections::BTreeMap;
use std::sync::Arc;

use api::selector::{Operator, Requirement};
use api::{Key, Quantity};
use controller_runtime::view::{NodeSelectorTerm, PersistentVolume, PersistentVolumeClaim};

type Volume = Arc<PersistentVolume>;

/// The claims that a volume can serve.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Pool {
    /// It is bound to this claim, or reserved for it.
    Claim(Key),
    Class(String, Nodes),
}

/// At least the nodes that satisfy one term of a volume's affinity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Nodes {
    All,
    Named(String),
    Labelled(String, String),
}

impl Nodes {
    fn of(term: &NodeSelectorTerm) -> Vec<Self> {
        let lists_values = |requirement: &&Requirement| requirement.operator == Operator::In;
        if let Some(names) = term.match_fields.iter().find(lists_values) {
            return names.values.iter().cloned().map(Self::Named).collect();
        }
        let labels = term.match_expressions.iter().filter(lists_values);
        let Some(label) = labels.min_by_key(|label| label.key != "kubernetes.io/hostname") else {
            return vec![Self::All];
        };
        label.values.iter().map(|value| Self::Labelled(label.key.clone(), value.clone())).collect()
    }
}

/// Claims prefer few access modes, then a small size.
type Rank = (usize, Quantity, Key);

#[derive(Debug, Clone, Default)]
pub(super) struct VolumeIndex {
    by_name: BTreeMap<Key, Volume>,
    by_pool: BTreeMap<(Pool, Rank), Volume>,
}

impl VolumeIndex {
    pub(super) fn get(&self, key: &Key) -> Option<&Volume> {
        self.by_name.get(key)
    }

    /// Adds, replaces or removes a volume.
    pub(super) fn set(&mut self, key: &Key, new: Option<&Volume>) {
        if let Some(old) = self.by_name.remove(key) {
            positions(key, &old).for_each(|position| _ = self.by_pool.remove(&position));
        }
        if let Some(new) = new {
            self.by_name.insert(key.clone(), Arc::clone(new));
            self.by_pool.extend(positions(key, new).map(|position| (position, Arc::clone(new))));
        }
    }

    pub(super) fn reserved_for(&self, claim: &PersistentVolumeClaim) -> Option<&Volume> {
        claim.reserved(self.pool(Pool::Claim(claim.meta.key())).map(|(_, volume)| volume))
    }

    /// The best available volume for a claim on a node, of those that `is_free` accepts.
    pub(super) fn best_match(
        &self,
        claim: &PersistentVolumeClaim,
        node: &str,
        labels: &BTreeMap<String, String>,
        is_free: impl Fn(&Key) -> bool,
    ) -> Option<&Volume> {
        let class = claim.class().unwrap_or_default();
        // Most classes provision on demand, and have no volume to look up by label.
        let mut rest = self.by_pool.range(start_of(Pool::Class(class.to_owned(), Nodes::All))..);
        rest.next().filter(|((pool, _), _)| matches!(pool, Pool::Class(own, _) if own == class))?;
        let labelled =
            labels.iter().map(|(key, value)| Nodes::Labelled(key.clone(), value.clone()));
        let best =
            labelled.chain([Nodes::All, Nodes::Named(node.to_owned())]).filter_map(|nodes| {
                self.pool(Pool::Class(class.to_owned(), nodes)).find(|&((.., key), volume)| {
                    is_free(key)
                        && volume.is_accessible_from(node, labels)
                        && claim.best_match([volume]).is_some()
                })
            });
        best.min_by_key(|(rank, _)| *rank).map(|(_, volume)| volume)
    }

    fn pool(&self, pool: Pool) -> impl Iterator<Item = (&Rank, &Volume)> {
        self.by_pool
            .range(start_of(pool.clone())..)
            .take_while(move |((other, _), _)| *other == pool)
            .map(|((_, rank), volume)| (rank, volume))
            .inspect(|_| controller_runtime::visits::add(1))
    }
}

fn start_of(pool: Pool) -> (Pool, Rank) {
    (pool, (0, Quantity::default(), Key::cluster("")))
}

fn positions(key: &Key, volume: &PersistentVolume) -> impl Iterator<Item = (Pool, Rank)> {
    let of_class = |nodes| Pool::Class(volume.class().to_owned(), nodes);
    let pools = match (volume.claim(), volume.node_terms()) {
        (Some(claim), _) => vec![Pool::Claim(claim)],
        (None, None) => vec![of_class(Nodes::All)],
        (None, Some(terms)) => terms.iter().flat_map(Nodes::of).map(of_class).collect(),
    };
    let rank = (volume.spec.access_modes.len(), volume.size(), key.clone());
    pools.into_iter().map(move |pool| (pool, rank.clone()))
}
