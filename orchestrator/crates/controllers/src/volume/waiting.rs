//! The claims that have found no available volume. Pure.
//!
//! A new volume wakes one claim that it fits. If the volume is still available after that claim's
//! sync, it is offered to the next.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::{Key, Quantity};
use client::key_index::KeyIndex;
use client::view::{PersistentVolume, PersistentVolumeClaim};

#[derive(Default)]
pub(super) struct WaitingClaims {
    claims: BTreeMap<Key, Arc<PersistentVolumeClaim>>,
    by_class_and_size: KeyIndex<(String, Reverse<Quantity>)>,
    /// The volumes that each claim was woken for.
    offers: BTreeMap<Key, Vec<Key>>,
}

impl WaitingClaims {
    pub(super) fn insert(&mut self, claim: &Arc<PersistentVolumeClaim>) {
        let key = claim.meta.key();
        let old = self.claims.insert(key.clone(), Arc::clone(claim));
        self.by_class_and_size.replace(&key, old.as_deref().map(rank), Some(rank(claim)));
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.by_class_and_size.replace(key, self.claims.remove(key).as_deref().map(rank), None);
    }

    /// Removes a claim, and returns the volumes to offer again after its sync.
    pub(super) fn begin_sync(&mut self, key: &Key) -> Vec<Key> {
        self.remove(key);
        self.offers.remove(key).unwrap_or_default()
    }

    /// Removes and returns the largest claim that a volume fits. It must then be synced.
    pub(super) fn offer(&mut self, volume: &Arc<PersistentVolume>) -> Option<Key> {
        let (class, _, size) = super::available::rank(volume)?;
        let mut found = None;
        self.by_class_and_size.walk((class.clone(), Reverse(size)), |(of_claim, _), key| {
            found = self.claims[key].best_match([volume]).map(|_| key.clone());
            found.is_none() && *of_claim == class
        });
        let key = found?;
        self.remove(&key);
        self.offers.entry(key.clone()).or_default().push(volume.meta.key());
        Some(key)
    }
}

fn rank(claim: &PersistentVolumeClaim) -> (String, Reverse<Quantity>) {
    (claim.class().unwrap_or_default().to_owned(), Reverse(claim.size()))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn object<T: client::view::View>(name: &str, class: &str, size: &str) -> Arc<T> {
        let size = json!({"storage": size});
        let spec =
            json!({"storageClassName": class, "capacity": size, "resources": {"requests": size}});
        let object =
            json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": "Available"}});
        Arc::new(from_value(object).expect("valid"))
    }

    #[test]
    fn a_volume_is_offered_to_one_claim_at_a_time_without_a_pass_over_the_others() {
        for count in [100, 1000] {
            let mut waiting = WaitingClaims::default();
            for nth in 0..count {
                waiting.insert(&object(&format!("a{nth}"), "b", "1Gi"));
                waiting.insert(&object(&format!("b{nth}"), "b", "2Gi"));
            }
            let before = client::visits::total();
            assert_eq!(waiting.offer(&object("small", "b", "1Mi")), None);
            assert_eq!(waiting.offer(&object("other", "a", "3Gi")), None);
            for name in ["b0", "b1"] {
                let claim = waiting.offer(&object("large", "b", "3Gi")).expect("it fits");
                assert_eq!(claim.name, name);
                assert_eq!(waiting.begin_sync(&claim), [Key::cluster("large")]);
            }
            assert_eq!(client::visits::total(), before);
        }
    }
}
