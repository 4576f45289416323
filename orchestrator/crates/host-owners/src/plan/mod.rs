//! Decides the owner of each host from its claims and its earlier record. Pure.
//!
//! - A free name goes to the first namespace that claims it, also below another's wildcard, unless
//!   that wildcard is reserved.
//! - The owner keeps it for as long as it has a claim, and for [`RELEASE_SECONDS`] after that.
//! - Names that have claims but no record when a process starts were served by a release without
//!   records. All namespaces that served them go on doing so.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::claim::{Claim, Namespaces, SHARE, covering_keys, host_key};
use crate::record::{Access, Record};

/// An owner can delete and create its objects within this time without losing their hosts.
pub const RELEASE_SECONDS: u32 = 30;
/// Bounds a namespace's records in the store. Its further names are served without an owner.
const NAMESPACE_HOSTS_MAX: usize = 10_000;

/// An input of the decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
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

/// All maps and sets of hosts go by [`host_key`].
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) listed: BTreeSet<Source>,
    /// False for a proxy that runs alone. It takes the records of Gateways' hosts as they are.
    pub(crate) sees_gateways: bool,
    has_started: bool,
    claims: Claims,
    /// The decisions in force.
    records: BTreeMap<String, Arc<Record>>,
    counts_by_owner: BTreeMap<String, usize>,
    stored: BTreeMap<String, Stored>,
    /// The hosts to decide, each with whether the store has just overruled its record.
    dirty: BTreeMap<String, bool>,
    /// The hosts whose record differs from the stored one.
    unstored: BTreeSet<String>,
    /// The hosts that have claims but no record, because of a reservation or the limit.
    unowned: BTreeSet<String>,
    /// The seconds left for each host that its owner no longer claims.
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

    pub(crate) fn access(&self, host: &str) -> Access {
        let exact = self.records.get(host).map(|record| (host, record));
        match exact.or_else(|| self.wildcard_above(host)) {
            Some((key, record)) => {
                Access { record: Some(Arc::clone(record)), specificity: key.len() }
            }
            None => Access::default(),
        }
    }

    /// The nearest wildcard with an owner that covers a key. That of an Ingress covers one label.
    fn wildcard_above<'a>(&self, key: &'a str) -> Option<(&'a str, &Arc<Record>)> {
        let parent = key.find('.').map(|dot| &key[dot..]);
        covering_keys(key).filter(|wider| wider.len() < key.len()).find_map(|wider| {
            let record = self.records.get(wider)?;
            (record.has_gateway || Some(wider) == parent).then_some((wider, record))
        })
    }

    pub(crate) fn refusal(&self, host: &str, namespace: &str) -> Option<String> {
        let key = host_key(host);
        let (subject, owner) = match self.records.get(key) {
            Some(record) if record.admits(namespace) => return None,
            Some(record) => (host.to_owned(), &record.owner),
            None => {
                let (wildcard, record) = self.reservation(key, namespace)?;
                (format!("{host}, as part of *{wildcard},"), &record.owner)
            }
        };
        Some(format!(
            "The host {subject} belongs to namespace {owner}, which can share it with the \
             annotation {SHARE}={namespace}. It is free {RELEASE_SECONDS} s after that namespace \
             stops naming it."
        ))
    }

    fn reservation<'a>(&self, key: &'a str, namespace: &str) -> Option<(&'a str, &Arc<Record>)> {
        self.wildcard_above(key).filter(|(_, record)| record.reserves_against(namespace))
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
        let old = self.records.remove(key);
        if let Some(old) = &old {
            let count = self.counts_by_owner.remove(&old.owner).expect("it was counted");
            self.counts_by_owner.extend((count > 1).then(|| (old.owner.clone(), count - 1)));
        }
        if old.as_ref().map(|old| &old.owner) != new.as_ref().map(|new| &new.owner) {
            self.releasing.remove(key);
        }
        if let Some(new) = new {
            *self.counts_by_owner.entry(new.owner.clone()).or_default() += 1;
            self.records.insert(key.to_owned(), new);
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
        while !self.dirty.is_empty() {
            // A name that arrives together with a wildcard above it is not reserved yet.
            let mut dirty = Vec::from_iter(std::mem::take(&mut self.dirty));
            dirty.sort_by_key(|(key, _)| Reverse(key.len()));
            let mut may_free_names = false;
            for (key, is_overruled) in dirty {
                let old = self.records.get(&key).cloned();
                let was_unowned = self.unowned.contains(&key);
                let has_refused = self.settle_host(&key);

                let new = self.records.get(&key);
                let is_replaced = is_overruled || old.is_some() && old.as_ref() != new;
                let is_new = old.is_none() && new.is_some();
                may_free_names |=
                    (is_replaced || is_new) && (new.is_none() || key.starts_with('.'));
                if is_replaced || was_unowned || has_refused {
                    changed.insert(key);
                }
            }
            if may_free_names {
                self.dirty.extend(self.unowned.iter().map(|key| (key.clone(), false)));
            }
        }
        self.has_started = true;
        Some(changed)
    }

    /// Returns whether a claim is left without admission.
    fn settle_host(&mut self, key: &str) -> bool {
        let decided = self.decide(key);
        let stored = self.stored.get(key);
        let same =
            stored.and_then(|it| it.record.clone()).filter(|it| Some(&**it) == decided.as_ref());
        let is_stored = same.is_some() || stored.is_none() && decided.is_none();
        let record = same.or_else(|| decided.map(Arc::new));
        self.set_record(key, record.clone());
        set_member(&mut self.unstored, key, !is_stored);

        let claims = self.claims.of(key);
        set_member(&mut self.unowned, key, record.is_none() && !claims.is_empty());
        if record.as_ref().is_some_and(|it| self.can_judge(it) && !is_claimed(it, &claims)) {
            self.releasing.entry(key.to_owned()).or_insert(RELEASE_SECONDS);
        } else {
            self.releasing.remove(key);
        }
        claims.iter().any(|claim| record.as_ref().is_none_or(|it| !it.admits(claim.namespace())))
    }

    /// Whether this process sees all the claims behind a record.
    fn can_judge(&self, record: &Record) -> bool {
        self.sees_gateways || !record.has_gateway
    }

    fn decide(&self, key: &str) -> Option<Record> {
        let stored = self.stored.get(key).and_then(|stored| stored.record.as_deref());
        if stored.is_some_and(|stored| !self.can_judge(stored)) {
            return stored.cloned();
        }
        let current = self.records.get(key).map(|it| &**it).filter(|it| self.can_judge(it));
        let claims = self.claims.of(key);

        if let Some(kept) = stored.into_iter().chain(current).find(|it| is_claimed(it, &claims)) {
            return Some(kept.clone().refreshed(&claims));
        }
        if current.is_some() && self.releasing.get(key) != Some(&0) {
            return current.cloned();
        }
        Some(self.assign(key, current, &claims)?.refreshed(&claims))
    }

    /// Chooses an owner for a host that is free, or that the owner of `released` has given up.
    fn assign(&self, key: &str, released: Option<&Record>, claims: &[&Claim]) -> Option<Record> {
        let claimants = || claims.iter().map(|claim| claim.namespace());
        let has_room = |namespace: &&str| {
            self.counts_by_owner.get(*namespace).is_none_or(|count| *count < NAMESPACE_HOSTS_MAX)
        };

        // Namespaces that serve the host already come before those that have waited.
        if let Some(released) = released {
            let serving = claimants().filter(|namespace| released.admits(namespace));
            if let Some(owner) = serving.clone().find(has_room) {
                let inherited = serving.map(str::to_owned).collect();
                return Some(Record { owner: owner.to_owned(), inherited, ..released.clone() });
            }
        }

        let eligible = claimants().filter(|namespace| self.reservation(key, namespace).is_none());
        let owner = eligible.clone().find(has_room)?.to_owned();
        let mut record = Record { owner, ..Record::default() };
        if !self.has_started {
            record.inherited = eligible.map(str::to_owned).collect();
            record.fallbacks = self.claimants_above(key);
        }
        Some(record)
    }

    /// The namespaces with a wildcard that covers a key, or with rules for any host.
    fn claimants_above(&self, key: &str) -> Namespaces {
        let wider = covering_keys(key).filter(|wider| wider.len() < key.len());
        wider.flat_map(|wider| self.claims.of(wider)).map(|it| it.namespace().to_owned()).collect()
    }

    pub(crate) fn stored_revision(&self, key: &str) -> Option<i64> {
        self.stored.get(key).map(|stored| stored.revision)
    }

    pub(crate) fn writes(&self) -> impl Iterator<Item = Write> {
        self.unstored.iter().filter(|key| !self.dirty.contains_key(*key)).map(|key| Write {
            key: key.clone(),
            expected_revision: self.stored_revision(key),
            value: self.records.get(key).map(|record| encode(record)),
        })
    }

    /// The records in force, as another process would read them from the store.
    pub(crate) fn encoded(&self) -> impl Iterator<Item = (String, Stored)> {
        self.records.iter().map(|(key, record)| (key.clone(), Stored::decode(1, &encode(record))))
    }
}

fn encode(record: &Record) -> Vec<u8> {
    serde_json::to_vec(record).expect("a record has only names and a flag")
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
