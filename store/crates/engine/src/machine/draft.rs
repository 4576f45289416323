//! The write transaction that builds the next revision.
//!
//! The steps of a command write their versions at the next revision as they go, so that later steps
//! read what earlier ones wrote by simply reading at that revision. Nobody else sees them: readers
//! read at published revisions. A command that is refused half-way takes its versions back.
//!
//! Within one revision a key changes at most once. Clients' transactions are checked for that
//! before they are proposed; here it is enforced, since two versions of one name cannot be kept.

use bytes::Bytes;

use super::{
    lease::Leases,
    links, range,
    rows::{Found, Meta, RowBytes, RowsMut, Version},
    size,
};
use crate::{
    command::{
        DeleteRange, DeleteResult, Event, EventKind, KeyRange, KeyValue, LeaseId, Put, PutResult,
        RangeQuery, RangeResult, Refusal, Revision,
    },
    fault::{Error, Fault},
    limits::REPLACED_BYTES_MAX,
};

/// A change that has been made.
pub(super) struct Change {
    pub(super) event: Event,
    pub(super) meta: Meta,
    pub(super) replaced: Option<Replaced>,
}

/// What size and lease accounting need to know about a replaced live version.
pub(super) struct Replaced {
    pub(super) cost: u64,
    pub(super) lease: LeaseId,
}

impl Replaced {
    fn new(meta: &Meta, key: &[u8], value: &[u8]) -> Self {
        Self { cost: size::cost(key, value), lease: meta.lease }
    }
}

/// A live version that is to be deleted.
struct LiveVersion {
    meta: Meta,
    key: Bytes,
    /// `None` if neither the response nor watchers need it.
    value: Option<Bytes>,
    replaced: Replaced,
}

/// A revision under construction.
pub(super) struct Draft<'a, R> {
    pub(super) rows: &'a R,
    pub(super) leases: &'a Leases,
    pub(super) compacted: Revision,
    /// The revision before this one.
    pub(super) base: Revision,
    pub(super) changes: Vec<Change>,
    /// The total size of the values replaced so far.
    pub(super) replaced_bytes: usize,
    /// One of those values was not read.
    pub(super) lacks_replaced: bool,
}

impl<R: RowsMut> Draft<'_, R> {
    /// The revision being made.
    fn next(&self) -> Revision {
        self.base.next()
    }

    /// The newest revision that the steps so far can see.
    fn current(&self) -> Revision {
        if self.changes.is_empty() { self.base } else { self.next() }
    }

    pub(super) fn range(&self, query: &RangeQuery) -> Result<RangeResult, Error> {
        let at = match query.revision {
            Revision(0) => self.current(),
            // Judged by the state before the transaction, as in etcd.
            requested if requested > self.base => {
                return Err(Refusal::FutureRevision { current: self.base }.into());
            }
            requested if requested < self.compacted => {
                return Err(Refusal::Compacted { compacted: self.compacted }.into());
            }

            // The only negative revision that gets here is −1, before the first compaction.
            requested if requested.0 < 0 => self.current(),
            requested => requested,
        };

        let count = |range: &KeyRange| self.count(range, at);
        let mut kept = range::CollectedRows::default();
        let summary = range::write(self.rows, at, query, &count, &mut kept)?;
        Ok(kept.into_result(self.current(), summary))
    }

    /// Counts the live keys of a range. The count index covers only finished revisions, so the
    /// draft's own changes are added to it.
    fn count(&self, range: &KeyRange, at: Revision) -> Result<u64, Fault> {
        let finished = self.rows.count(range, at.min(self.base))?;
        if at <= self.base {
            return Ok(finished);
        }

        let changed = self.changes.iter().filter(|change| range.contains(&change.event.kv.key));
        let more: i64 = changed.map(|change| change.event.growth()).sum();
        Ok(finished.checked_add_signed(more).expect("only live keys are deleted"))
    }

    /// Writes a new version of one key.
    pub(super) fn put(&mut self, put: &Put) -> Result<PutResult, Error> {
        self.check(put)?;

        // Read at the draft's revision, to see the earlier steps of the same transaction.
        let prior = self.newest(&put.key, put.prev_kv || put.ignore_value)?;
        if prior.as_ref().is_some_and(|prior| prior.meta.at.main == self.next()) {
            return Err(Refusal::DuplicateKey.into());
        }
        let live = prior.as_ref().filter(|prior| !prior.meta.is_tombstone());
        if (put.ignore_value || put.ignore_lease) && live.is_none() {
            return Err(Refusal::KeyNotFound.into());
        }

        let lease = match live {
            Some(live) if put.ignore_lease => live.meta.lease,
            _ => put.lease,
        };
        let (create, version) = match live {
            Some(live) => (live.meta.create, live.meta.version + 1),
            None => (self.next(), 1),
        };

        // Copies, because the command is a slice of a whole batch that would stay in memory.
        let key = Bytes::copy_from_slice(&put.key);
        let value = match live {
            Some(Found { value: Some(value), .. }) if put.ignore_value => value.clone(),
            _ => Bytes::copy_from_slice(&put.value),
        };
        let meta = Meta {
            create,
            version,
            lease,
            ..self.successor(&key, prior.as_ref().map(|prior| &prior.meta))?
        };

        // The event gets the previous version even without `prev_kv`: a watcher may want it.
        let replaced = live.map(|live| Replaced { cost: live.cost(&key), lease: live.meta.lease });
        let prev = live.and_then(|live| Some(live.meta.with(key.clone(), live.value.clone()?)));
        let prev_for_caller = if put.prev_kv { prev.clone() } else { None };
        let answer = PutResult { revision: self.next(), prev: prev_for_caller };

        let kv = meta.with(key, value);
        self.record(Change { event: Event { kind: EventKind::Put, kv, prev }, meta, replaced });
        Ok(answer)
    }

    /// The version that a write of `key` replaces. Its value is read if the command `needs_value`, or if
    /// watchers want it.
    fn newest(&mut self, key: &Bytes, needs_value: bool) -> Result<Option<Found>, Fault> {
        let Some(mut found) = self.rows.find(key, self.next())? else { return Ok(None) };
        if found.value.is_none() && (needs_value || self.rows.wants_replaced()) {
            found.value = match self.rows.value(found.meta.at) {
                Ok(value) => Some(value),
                // Only those watchers fail, when they read it themselves.
                Err(Fault::Damaged(_)) if !needs_value => None,
                Err(fault) => return Err(fault.of_key(key)),
            };
        }
        self.replaced_bytes += found.value_bytes;
        self.lacks_replaced |= found.value.is_none();
        Ok(Some(found))
    }

    fn check(&self, put: &Put) -> Result<(), Refusal> {
        if put.key.is_empty() {
            return Err(Refusal::EmptyKey);
        }
        if put.ignore_value && !put.value.is_empty() {
            return Err(Refusal::ValueProvided);
        }
        if put.ignore_lease && put.lease != LeaseId::NONE {
            return Err(Refusal::LeaseProvided);
        }
        if put.lease != LeaseId::NONE && !self.leases.contains(put.lease) {
            return Err(Refusal::LeaseNotFound);
        }
        Ok(())
    }

    /// Writes a tombstone for each live key of a range.
    pub(super) fn delete(&mut self, delete: &DeleteRange) -> Result<DeleteResult, Error> {
        let victims = self.live(&delete.range, delete.prev_kv)?;
        // Deleting again what this revision has deleted is fine: it is no longer there.
        if victims.iter().any(|victim| victim.meta.at.main == self.next()) {
            return Err(Refusal::DuplicateKey.into());
        }

        let mut answer = DeleteResult::default();
        for victim in victims {
            let prev = self.write_tombstone(victim)?;
            answer.deleted += 1;
            if delete.prev_kv {
                answer.prevs.extend(prev);
            }
        }
        answer.revision = self.current();
        Ok(answer)
    }

    /// The live versions of a range. Unless `with_values` is set, values are omitted when they are
    /// too large to keep for watchers.
    fn live(&mut self, range: &KeyRange, with_values: bool) -> Result<Vec<LiveVersion>, Fault> {
        if let KeyRange::Key(key) = range {
            let live = self.newest(key, with_values)?.filter(|found| !found.meta.is_tombstone());
            return Ok(Vec::from_iter(live.map(|live| LiveVersion {
                replaced: Replaced { cost: live.cost(key), lease: live.meta.lease },
                meta: live.meta,
                key: key.clone(),
                value: live.value,
            })));
        }

        let rows = self.rows;
        let at = self.next();
        let mut found = Vec::new();
        let mut arena = range::Arena::default();
        let mut add = |meta: Meta, key: RowBytes<'_>, value: RowBytes<'_>| {
            let replaced = Replaced::new(&meta, key.as_slice(), value.as_slice());
            self.replaced_bytes += value.as_slice().len();
            let keeps_value = with_values || self.replaced_bytes <= REPLACED_BYTES_MAX;
            let value = if keeps_value { Some(arena.piece(value)) } else { None };
            found.push(LiveVersion { meta, key: arena.piece(key), value, replaced });
        };

        rows.scan_values(range, at, &mut |row| {
            row.with_value(rows, |value| add(row.meta, row.key, value))?;
            Ok(true)
        })?;
        Ok(found)
    }

    /// Deletes one live key, and returns its previous version if the value was loaded.
    fn write_tombstone(&mut self, victim: LiveVersion) -> Result<Option<KeyValue>, Fault> {
        let LiveVersion { meta: live, key, value, replaced } = victim;
        let key = Bytes::copy_from_slice(&key);
        let prev = value.map(|value| live.with(key.clone(), value));

        let meta = self.successor(&key, Some(&live))?;
        let kv = KeyValue { key, modified: meta.at.main, ..KeyValue::default() };
        let event = Event { kind: EventKind::Delete, kv, prev: prev.clone() };
        self.record(Change { event, meta, replaced: Some(replaced) });
        Ok(prev)
    }

    /// The metadata of the version that follows `prior`, with only its position and its links set.
    fn successor(&self, key: &Bytes, prior: Option<&Meta>) -> Result<Meta, Fault> {
        let sub = u32::try_from(self.changes.len()).expect("a revision changes fewer keys");
        let at = Version { main: self.next(), sub };
        let links = links::after(prior, |older| self.rows.links(key, older))?;
        Ok(Meta { at, links, ..Meta::default() })
    }

    fn record(&mut self, change: Change) {
        let kv = &change.event.kv;
        self.rows.insert(kv.key.clone(), change.meta, kv.value.clone());
        self.changes.push(change);
    }

    /// Rolls back all changes.
    pub(super) fn undo(self) {
        for change in self.changes {
            self.rows.remove(&change.event.kv.key, change.meta.at);
        }
    }
}
