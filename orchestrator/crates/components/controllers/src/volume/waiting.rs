//! The claims that have found no available volume. Pure.
//!
//! A new volume wakes one claim that it fits. If the volume is still available after that claim's
//! sync, it is offered to the next.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::{Key, Quantity};
use controller_runtime::key_index::KeyIndex;
use controller_runtime::selectors::SelectorIndex;
use controller_runtime::view::{PersistentVolume, PersistentVolumeClaim};

#[derive(Default)]
pub(super) struct WaitingClaims {
    claims: BTreeMap<Key, Arc<PersistentVolumeClaim>>,
    /// Claims of one class with equal selectors form a group. The class stands for the namespace.
    groups: SelectorIndex<String>,
    /// The number of claims in each group.
    counts: BTreeMap<String, usize>,
    by_group_and_size: KeyIndex<(String, Reverse<Quantity>)>,
    /// The volumes that each claim was woken for.
    offers: BTreeMap<Key, Vec<Key>>,
}

impl WaitingClaims {
    pub(super) fn insert(&mut self, claim: &Arc<PersistentVolumeClaim>) {
        let key = claim.meta.key();
        let rank = rank(claim);
        self.remove(&key);
        let selector = claim.spec.selector.clone().unwrap_or_default();
        self.groups.insert(rank.0.clone(), claim.class().unwrap_or_default(), selector);
        self.by_group_and_size.replace(&key, None, Some(rank));
        self.claims.insert(key, Arc::clone(claim));
        *self.counts.entry(group_of(claim)).or_default() += 1;
    }

    pub(super) fn remove(&mut self, key: &Key) {
        let Some(claim) = self.claims.remove(key) else { return };
        self.by_group_and_size.replace(key, Some(rank(&claim)), None);
        let group = group_of(&claim);
        match self.counts.remove(&group) {
            Some(count @ 2..) => _ = self.counts.insert(group, count - 1),
            _ => self.groups.remove(&group),
        }
    }

    /// Removes a claim, and returns the volumes to offer again after its sync.
    pub(super) fn begin_sync(&mut self, key: &Key) -> Vec<Key> {
        self.remove(key);
        self.offers.remove(key).unwrap_or_default()
    }

    /// Removes and returns the largest claim that a volume fits. It must then be synced.
    pub(super) fn offer(&mut self, volume: &Arc<PersistentVolume>) -> Option<Key> {
        let (class, _, size) = super::available::rank(volume)?;
        let fitting =
            self.groups.matching(&class, &volume.meta.labels).into_iter().filter_map(|group| {
                let mut found = None;
                self.by_group_and_size.walk((group.clone(), Reverse(size)), |(own, size), key| {
                    found = self.claims[key].best_match([volume]).map(|_| (*size, key.clone()));
                    found.is_none() && *own == group
                });
                found
            });
        let (_, key) = fitting.min()?;
        self.remove(&key);
        self.offers.entry(key.clone()).or_default().push(volume.meta.key());
        Some(key)
    }
}

fn rank(claim: &PersistentVolumeClaim) -> (String, Reverse<Quantity>) {
    (group_of(claim), Reverse(claim.size()))
}

fn group_of(claim: &PersistentVolumeClaim) -> String {
    format!("{}/{:?}", claim.class().unwrap_or_default(), claim.spec.selector)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn object<T: controller_runtime::view::View>(name: &str, class: &str, size: &str) -> Arc<T> {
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
                let mut selective = object::<PersistentVolumeClaim>(&format!("c{nth}"), "b", "3Gi");
                let selector = api::LabelSelector::parse(&format!("disk={nth}")).ok();
                Arc::get_mut(&mut selective).expect("new").spec.selector = selector;
                waiting.insert(&selective);
                waiting.insert(&object(&format!("a{nth}"), "b", "1Gi"));
                waiting.insert(&object(&format!("b{nth}"), "b", "2Gi"));
            }
            let before = controller_runtime::visits::total();
            assert_eq!(waiting.offer(&object("small", "b", "1Mi")), None);
            assert_eq!(waiting.offer(&object("other", "a", "3Gi")), None);
            for name in ["b0", "b1"] {
                let claim = waiting.offer(&object("large", "b", "3Gi")).expect("it fits");
                assert_eq!(claim.name, name);
                assert_eq!(waiting.begin_sync(&claim), [Key::cluster("large")]);
            }
            let mut labelled = object::<PersistentVolume>("labelled", "b", "3Gi");
            Arc::get_mut(&mut labelled).expect("new").meta.labels =
                [("disk".into(), "7".into())].into();
            assert_eq!(waiting.offer(&labelled).expect("it fits").name, "c7");
            assert_eq!(
                controller_runtime::visits::total() - before,
                5,
                "one for each group that selects a volume"
            );
        }
    }
}
