//! Decides the owner of each host from its claims and its earlier record. Pure.
//!
//! - A free name goes to the first namespace that claims it, unless a wildcard above is reserved.
//! - The owner keeps it for as long as it has a claim, and for [`RELEASE_SECONDS`] after that.
//! - Names that have claims but no record when a process starts come from a release without
//!   records. All namespaces that served them go on doing so: see [`upgrade`].

#[cfg(test)]
mod tests;
mod upgrade;
mod wildcards;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use reverse_proxy::{Namespaces, Record, Records};

use crate::host_owners::claim::{Claim, Usage};
use crate::host_owners::record::{accepts, earned_protection, refreshed};

/// An owner can delete and create its objects within this time without losing their hosts.
pub(crate) const RELEASE_SECONDS: u32 = 30;
/// Bounds a namespace's records in the store. Its further names are served without an owner.
const NAMESPACE_HOSTS_MAX: usize = 10_000;

/// An input of the decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Store,
    Ingresses,
    Gateways,
}

/// A record as the store has it.
pub(crate) struct Stored {
    revision: i64,
    /// `None` if it is damaged. It is then decided and written anew.
    record: Option<Arc<Record>>,
}

impl Stored {
    pub(crate) fn decode(revision: i64, value: &[u8]) -> Self {
        Self { revision, record: serde_json::from_slice(value).ok().map(Arc::new) }
    }
}

/// A compare-and-swap that brings the store up to date for one host.
pub(crate) struct Write {
    pub(crate) key: String,
    /// `None` if the key must be absent.
    pub(crate) expected_revision: Option<i64>,
    /// `None` deletes the key.
    pub(crate) value: Option<Vec<u8>>,
}

/// All maps and sets of hosts go by [`reverse_proxy::host_key`].
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) listed: BTreeSet<Source>,
    /// False for a proxy that runs alone. It takes the records of Gateways' hosts as they are.
    pub(crate) sees_gateways: bool,
    has_started: bool,
    pub(crate) overlapping_listeners: BTreeSet<Arc<str>>,
    /// Only during the first decisions: the namespaces that served each wildcard, and any host.
    wide_claimants: BTreeMap<String, Namespaces>,
    claims: Claims,
    /// The decisions in force.
    pub(crate) records: Records,
    /// How many of these each namespace owns.
    owned_counts: BTreeMap<String, usize>,
    stored: BTreeMap<String, Stored>,
    /// The hosts to decide, each with whether the store has just overruled its record.
    dirty: BTreeMap<String, bool>,
    /// The hosts whose record differs from the stored one.
    unstored: BTreeSet<String>,
    /// The [`reversed`] keys that have claims but no record, because of a reservation or the limit.
    unowned: BTreeSet<String>,
    /// The seconds left for each host that its owner no longer claims, or no longer routes.
    releasing: BTreeMap<String, u32>,
}

#[derive(Default)]
struct Claims {
    sorted: BTreeSet<Arc<Claim>>,
    by_object: BTreeMap<String, Vec<Arc<Claim>>>,
}

impl Claims {
    /// The claims to a host, by precedence.
    fn of(&self, key: &str) -> Vec<&Claim> {
        let first = Arc::new(Claim { key: key.to_owned(), ..Claim::default() });
        self.sorted.range(first..).map(|claim| &**claim).take_while(|it| it.key == key).collect()
    }
}

impl Plan {
    pub(crate) fn has_started(&self) -> bool {
        self.has_started
    }

    pub(crate) fn set_claims(&mut self, object: String, claims: Vec<Claim>) {
        let old = BTreeSet::from_iter(self.claims.by_object.remove(&object).unwrap_or_default());
        let new = BTreeSet::from_iter(claims.into_iter().map(Arc::new));
        for claim in old.symmetric_difference(&new).filter(|claim| !claim.key.is_empty()) {
            self.dirty.entry(claim.key.clone()).or_default();
        }

        for claim in &old {
            self.claims.sorted.remove(claim);
        }
        self.claims.sorted.extend(new.iter().cloned());
        if !new.is_empty() {
            self.claims.by_object.insert(object, new.into_iter().collect());
        }
    }

    /// Takes in a list of all stored records.
    pub(crate) fn replace_stored(&mut self, all: BTreeMap<String, Stored>) {
        let gone = Vec::from_iter(self.stored.keys().filter(|it| !all.contains_key(*it)).cloned());
        gone.into_iter().for_each(|key| self.set_stored(key, None));
        all.into_iter().for_each(|(key, stored)| self.set_stored(key, Some(stored)));
    }

    /// Takes in a change of the store. A stored record is in force at once.
    pub(crate) fn set_stored(&mut self, key: String, stored: Option<Stored>) {
        let mut is_overruled = false;
        if let Some(record) = stored.as_ref().and_then(|stored| stored.record.as_ref()) {
            is_overruled = self.set_record(&key, Some(Arc::clone(record))).as_ref() != Some(record);
        }
        match stored {
            Some(stored) => self.stored.insert(key.clone(), stored),
            None => self.stored.remove(&key),
        };
        *self.dirty.entry(key).or_default() |= is_overruled && self.listed.contains(&Source::Store);
    }

    /// Returns the record that it replaces.
    fn set_record(&mut self, key: &str, new: Option<Arc<Record>>) -> Option<Arc<Record>> {
        let old = self.records.by_key.remove(key);
        if let Some(old) = &old {
            let count = self.owned_counts.get_mut(&old.owner).expect("it was counted");
            *count -= 1;
            if *count == 0 {
                self.owned_counts.remove(&old.owner);
            }
        }
        if old.as_ref().map(|old| &old.owner) != new.as_ref().map(|new| &new.owner) {
            self.releasing.remove(key);
        }
        if let Some(new) = new {
            *self.owned_counts.entry(new.owner.clone()).or_default() += 1;
            self.records.by_key.insert(key.to_owned(), new);
        }
        old
    }

    pub(crate) fn is_releasing(&self) -> bool {
        !self.releasing.is_empty()
    }

    pub(crate) fn tick(&mut self) {
        for (key, seconds) in &mut self.releasing {
            *seconds = seconds.saturating_sub(1);
            if *seconds == 0 {
                self.dirty.entry(key.clone()).or_default();
            }
        }
    }

    /// Decides the marked hosts. Returns those for which a claimant's refusal may have changed, or
    /// `None` if there was nothing to do.
    pub(crate) fn settle(&mut self) -> Option<BTreeSet<String>> {
        let is_listed = |source| self.listed.contains(&source);
        let is_complete = is_listed(Source::Store)
            && is_listed(Source::Ingresses)
            && (is_listed(Source::Gateways) || !self.sees_gateways);
        if !is_complete || self.has_started && self.dirty.is_empty() {
            return None;
        }

        let mut changed = BTreeSet::new();
        if !self.has_started {
            self.wide_claimants = self.find_wide_claimants();
            self.settle_marked(&mut changed);
            self.wide_claimants.clear();
            self.has_started = true;
            self.mark_unowned_below("");
        }
        while !self.dirty.is_empty() {
            self.settle_marked(&mut changed);
        }
        Some(changed)
    }

    fn settle_marked(&mut self, changed: &mut BTreeSet<String>) {
        // A name that arrives together with the wildcard of its domain is not reserved yet. So
        // after an upgrade all names get their owners, whatever the ages of their objects.
        let mut dirty = Vec::from_iter(std::mem::take(&mut self.dirty));
        dirty.sort_by_key(|(key, _)| (key.starts_with('.'), Reverse(key.len())));
        for (key, is_overruled) in dirty {
            let old = self.records.by_key.get(&key).cloned();
            let full_owner = old.as_ref().map(|old| &old.owner).filter(|it| !self.has_room(it));
            let had_refusal = self.has_refusal(&key);
            self.settle_host(&key);

            // Names without an owner wait for a reservation to end, or for room in their namespace.
            let is_different = old.as_ref() != self.records.by_key.get(&key);
            if full_owner.is_some_and(|owner| self.has_room(owner)) {
                self.mark_unowned_below("");
            } else if key.starts_with('.') && (is_overruled || is_different) {
                self.mark_unowned_below(&key);
            }

            let is_replaced = is_overruled || is_different && old.is_some();
            if is_replaced || had_refusal || self.has_refusal(&key) {
                changed.insert(key);
            }
        }
    }

    fn mark_unowned_below(&mut self, wildcard: &str) {
        let prefix = reversed(wildcard);
        for name in self.unowned.range(prefix.clone()..).take_while(|it| it.starts_with(&prefix)) {
            self.dirty.entry(reversed(name)).or_default();
        }
    }

    /// Whether a claim to the host is left without admission.
    fn has_refusal(&self, key: &str) -> bool {
        let is_refused = |claim: &&Claim| match self.records.by_key.get(key) {
            Some(record) => !accepts(record, claim),
            None => self.records.reservation(key, claim.namespace()).is_some(),
        };
        self.unowned.contains(&reversed(key)) || self.claims.of(key).iter().any(is_refused)
    }

    fn has_room(&self, namespace: &str) -> bool {
        self.owned_counts.get(namespace).is_none_or(|count| *count < NAMESPACE_HOSTS_MAX)
    }

    fn settle_host(&mut self, key: &str) {
        let decided = self.decide(key);
        let stored = self.stored.get(key);
        let same =
            stored.and_then(|it| it.record.clone()).filter(|it| Some(&**it) == decided.as_ref());
        let is_stored = same.is_some() || stored.is_none() && decided.is_none();
        let record = same.or_else(|| decided.map(Arc::new));
        self.set_record(key, record.clone());
        set_member(&mut self.unstored, key, !is_stored);

        let claims = self.claims.of(key);
        let is_wanted = claims.iter().any(|claim| claim.usage != Usage::Detached);
        set_member(&mut self.unowned, &reversed(key), record.is_none() && is_wanted);

        let is_lapsing = |record: &Record| {
            !is_claimed(record, &claims)
                || earned_protection(record, key, &claims) < record.protection
        };
        if record.is_some_and(|it| self.can_judge(&it) && is_lapsing(&it)) {
            self.releasing.entry(key.to_owned()).or_insert(RELEASE_SECONDS);
        } else {
            self.releasing.remove(key);
        }
    }

    /// Whether this process sees all the claims behind a record.
    fn can_judge(&self, record: &Record) -> bool {
        self.sees_gateways || !record.has_gateway
    }

    /// The record that a host should have now; `None` if it is free.
    fn decide(&self, key: &str) -> Option<Record> {
        let stored = self.stored.get(key).and_then(|stored| stored.record.as_deref());
        if stored.is_some_and(|stored| !self.can_judge(stored)) {
            return stored.cloned();
        }
        let current = self.records.by_key.get(key).map(|it| &**it).filter(|it| self.can_judge(it));
        let claims = self.claims.of(key);
        let held = if self.releasing.get(key) == Some(&0) { None } else { current };

        let kept = stored.into_iter().chain(current).find(|it| is_claimed(it, &claims));
        let mut record = match kept {
            Some(kept) => refreshed(kept.clone(), &claims),
            None if held.is_some() => return held.cloned(),
            None => refreshed(self.assign(key, current, &claims)?, &claims),
        };
        let held_protection = held.map(|held| held.protection).unwrap_or_default();
        record.protection = earned_protection(&record, key, &claims).max(held_protection);
        Some(record)
    }

    /// Chooses an owner for a host that is free, or that the owner of `released` has given up.
    fn assign(&self, key: &str, released: Option<&Record>, claims: &[&Claim]) -> Option<Record> {
        // Namespaces that share the host already come before those that have waited.
        if let Some(released) = released {
            let mut heirs =
                Vec::from_iter(claims.iter().copied().filter(|it| accepts(released, it)));
            heirs.sort_by_key(|claim| claim.usage == Usage::Detached);
            if let Some(record) = self.record_for_first(&heirs) {
                // A namespace that could only attach routes gains no further right.
                let (inherited, invited) =
                    namespaces_of(&heirs).into_iter().partition(|it| released.admits(it));
                let fallbacks = released.fallbacks.clone();
                return Some(Record { inherited, invited, fallbacks, ..record });
            }
        }

        let mut eligible = claims.to_vec();
        eligible.retain(|claim| claim.usage != Usage::Detached && self.may_acquire(claim));
        if self.has_started {
            self.record_for_first(&eligible)
        } else {
            self.record_after_upgrade(key, eligible)
        }
    }

    /// A new record, owned by the first of the claimants that is below its limit.
    fn record_for_first(&self, claims: &[&Claim]) -> Option<Record> {
        let owner = claims.iter().map(|claim| claim.namespace()).find(|it| self.has_room(it))?;
        Some(Record { owner: owner.to_owned(), ..Record::default() })
    }

    pub(crate) fn stored_revision(&self, key: &str) -> Option<i64> {
        self.stored.get(key).map(|stored| stored.revision)
    }

    pub(crate) fn keys_to_write(&self) -> impl Iterator<Item = &String> {
        self.unstored.iter().filter(|key| !self.dirty.contains_key(*key))
    }

    /// Owners take turns, so that one with many changes delays no other's new host.
    ///
    /// A wildcard comes after the new names below it. Otherwise a process that starts between two
    /// writes would take them for free names, and refuse their owners.
    pub(crate) fn writes(&self) -> impl Iterator<Item = Write> {
        let deferred = self.wildcards_above_unstored();
        let mut counts = BTreeMap::<_, usize>::new();
        let mut turns = Vec::new();
        for key in self.keys_to_write() {
            let count = counts.entry(self.records.by_key.get(key).map(|it| &it.owner)).or_default();
            let deferral = deferred.contains(key.as_str()).then_some(Reverse(key.len()));
            turns.push((deferral, *count, self.stored.contains_key(key), key));
            *count += 1;
        }
        turns.sort_unstable();

        turns.into_iter().map(|(.., key)| Write {
            key: key.clone(),
            expected_revision: self.stored_revision(key),
            value: self.records.by_key.get(key).map(|record| encode(record)),
        })
    }

    /// The records in force, as another process would read them from the store.
    #[cfg(test)]
    pub(crate) fn encoded(&self) -> impl Iterator<Item = (String, Stored)> {
        self.records
            .by_key
            .iter()
            .map(|(key, record)| (key.clone(), Stored::decode(1, &encode(record))))
    }
}

fn encode(record: &Record) -> Vec<u8> {
    serde_json::to_vec(record).expect("a record has no maps")
}

/// In this form, the names below a wildcard begin with its key.
fn reversed(key: &str) -> String {
    key.chars().rev().collect()
}

fn namespaces_of(claims: &[&Claim]) -> Namespaces {
    claims.iter().map(|claim| claim.namespace().to_owned()).collect()
}

fn is_claimed(record: &Record, claims: &[&Claim]) -> bool {
    claims.iter().any(|claim| claim.namespace() == record.owner)
}

fn set_member(set: &mut BTreeSet<String>, key: &str, is_member: bool) {
    if is_member {
        set.insert(key.to_owned());
    } else {
        set.remove(key);
    }
}
