//! What reserved wildcards mean for the claims to the names below them.

use std::collections::BTreeSet;

use reverse_proxy::reserves;

use crate::host_owners::claim::Claim;
use crate::host_owners::plan::Plan;

impl Plan {
    pub(super) fn may_acquire(&self, claim: &Claim) -> bool {
        let inviters = self.records.inviters(&claim.key, claim.namespace());
        inviters.is_none_or(|owners| owners.iter().any(|owner| claim.parents.contains(owner)))
    }

    /// The wildcards that reserve a name whose first record is still to be written.
    pub(super) fn wildcards_above_unstored(&self) -> BTreeSet<&str> {
        let mut wildcards = BTreeSet::new();
        for key in self.unstored.iter().filter(|key| !self.stored.contains_key(*key)) {
            let reserving =
                self.records.wildcards_above(key).filter(|(_, record)| reserves(record, key));
            wildcards.extend(reserving.map(|(wildcard, _)| wildcard));
        }
        wildcards
    }
}
