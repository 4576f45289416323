//! Which volumes are saved together, in one pause. Pure.
//!
//! A set has all claims of a pod, and all claims of the pods that share one of them. Volumes that no
//! pod uses stay in the set of their last backup: their pod may be about to be made again.

use std::collections::{BTreeMap, BTreeSet};

use api::{Key, Object, volume_requests};

use crate::backup::Facts;
use crate::backup::volume::Volume;

impl Facts {
    /// The volumes that are backed up, each in one set, and there sorted by name.
    pub fn sets(&self) -> Vec<Vec<&Volume>> {
        let included = self.volumes.iter().filter(|volume| !volume.is_excluded);
        let mut left: BTreeMap<_, _> = included.map(|it| (it.name.as_str(), it)).collect();

        let mut links = BTreeMap::<&str, Vec<&Volume>>::new();
        for together in self.linked_volumes() {
            // Linking each to the first connects them all.
            for other in together.iter().filter(|other| other.node == together[0].node) {
                links.entry(&together[0].name).or_default().push(other);
                links.entry(&other.name).or_default().push(together[0]);
            }
        }
        let beside =
            |name: &str| links.get(name).into_iter().flatten().map(|it| it.name.clone()).collect();

        let mut sets = Vec::new();
        while let Some(first) = left.keys().next() {
            let names = volume_requests::group([(*first).to_owned()], &beside);
            sets.push(names.iter().filter_map(|name| left.remove(name.as_str())).collect());
        }
        sets
    }

    /// The volumes of each pod, and the unused volumes of each last backup. No list is empty.
    fn linked_volumes(&self) -> Vec<Vec<&Volume>> {
        let bound = self.volumes.iter().filter(|it| it.is_bound && !it.is_excluded);
        let by_claim: BTreeMap<_, _> =
            bound.filter_map(|it| Some((it.claim.as_ref()?, it))).collect();

        let mut linked = Vec::new();
        for claims in &self.claims_of_pods {
            let volumes = claims.iter().filter_map(|claim| by_claim.get(claim).copied());
            linked.push(volumes.collect::<Vec<_>>());
        }
        linked.retain(|volumes| !volumes.is_empty());

        let used: BTreeSet<_> = self.claims_of_pods.iter().flatten().collect();
        let newest = self.newest();
        let mut by_last_set = BTreeMap::<_, Vec<_>>::new();
        for (claim, volume) in by_claim {
            let last_set = newest.get(&*volume.name).and_then(|(_, files)| files.set.as_ref());
            if let Some(set) = last_set
                && !used.contains(claim)
            {
                by_last_set.entry(set).or_default().push(volume);
            }
        }
        linked.extend(by_last_set.into_values());
        linked
    }

    /// For each volume whose newest version is of another moment than that of a volume of its set,
    /// that other volume.
    pub(crate) fn saved_apart(&self) -> BTreeMap<&str, &Volume> {
        let newest = self.newest();
        let mut apart = BTreeMap::new();
        for set in self.sets() {
            let with_version =
                |volume: &'_ Volume| newest.get(&*volume.name).map(|(_, it)| &it.set);
            for volume in &set {
                let Some(own) = with_version(volume) else { continue };
                let is_apart = |other: &&&Volume| {
                    let Some(theirs) = with_version(other) else { return false };
                    other.name != volume.name && (own.is_none() || theirs != own)
                };
                if let Some(other) = set.iter().find(is_apart) {
                    apart.insert(volume.name.as_str(), *other);
                }
            }
        }
        apart
    }
}

/// The claims that a pod names. A pod that has ended uses none.
pub(super) fn claims_of(pod: &Object) -> Vec<Key> {
    if matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed")) {
        return Vec::new();
    }
    let namespace = pod.namespace().unwrap_or_default();
    let sources = pod.items("/spec/volumes").iter().map(|volume| &volume["persistentVolumeClaim"]);
    sources.filter_map(|it| Some(Key::namespaced(namespace, it["claimName"].as_str()?))).collect()
}
