//! Reading: consistent snapshots of the store.
//!
//! A [`View`] is the store at one revision. It costs two reference counts, blocks nobody, and never
//! changes. Held for long it keeps old memtables and files alive, so take one for each
//! request.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use tokio::sync::watch;

use super::{
    events::{self, Budget, History},
    history::Visitor,
    lease_keys::{ALL_KEYS, StoredKeys},
    record::Record,
    shared::{Current, Durable, Shared},
};
use crate::{
    command::{
        Alarm, AuthRefusal, KeyRange, LeaseId, Member, RangeQuery, RangeResult, Refusal, Revision,
        RevisionEvents, Sender, Txn, TxnResult,
    },
    fault::{Error, Fault},
    machine::{
        self, Quota,
        auth::{Auth, needs::Requirement, spans::Spans},
        digest::{Digest, Hasher},
        lease::{Lease, Leases},
        links,
        range::{self, RowSink, Summary},
        rows::Rows as _,
        size,
    },
};

/// Read access to the engine, from any thread.
#[derive(Clone)]
pub struct Reader {
    pub(super) shared: Arc<Shared>,
}

/// How many bytes the store takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreSizes {
    /// The costs of the retained versions; equal on all members.
    pub retained: u64,
    /// The retained versions that the newest state needs.
    pub live: u64,
    /// The number of live keys.
    pub keys: u64,
    /// The database and the files of the history.
    pub file: u64,
}

impl Reader {
    /// The time of each sync of a file.
    #[doc(hidden)]
    pub fn syncs(&self) -> &crate::histogram::Histogram {
        &self.shared.directory.syncs
    }

    /// The engine's counters since the start.
    #[doc(hidden)]
    pub fn counters(&self) -> &super::counters::Counters {
        &self.shared.counters
    }

    /// Grows while applying or checkpointing makes progress.
    #[doc(hidden)]
    pub fn steps(&self) -> u64 {
        self.shared.steps.total()
    }

    /// The store as of the last entry applied.
    #[must_use]
    pub fn view(&self) -> View {
        View { current: self.shared.current() }
    }

    /// Reads what a put of this key would read, only to have it in memory. The put reports a failure.
    #[doc(hidden)]
    pub fn read_ahead(&self, key: &Bytes) {
        let Current { tables, revision, .. } = self.shared.current();
        if let Ok(Some(newest)) = tables.find(key, revision) {
            drop(links::after(Some(&newest.meta), |older| tables.links(key, older)));
            if newest.value.is_none() && self.shared.wants_replaced.load(Ordering::Relaxed) {
                drop(tables.value(newest.meta.at));
            }
        }
    }

    /// Whether clients must log in, as of now.
    #[must_use]
    pub fn auth_enabled(&self) -> bool {
        self.shared.auth_enabled()
    }

    /// Checks a requirement against the users and leases of the last entry applied.
    #[doc(hidden)]
    pub fn permits(&self, by: Option<&Sender>, need: Requirement<'_>) -> Result<(), AuthRefusal> {
        let leases = self.shared.leases();
        let view = self.view();
        let auth = view.auth();
        auth.permits(by, need, &leases)?;
        let (act, id) = match need {
            Requirement::Lease(act, id) if leases.partial().contains(&id) => (act, id),
            _ => return Ok(()),
        };
        drop(leases);

        let stored = StoredKeys { tables: &view.current.tables, at: view.revision() };
        match self.or_fail(stored.first_in(id, &auth.forbidden_in_lease(by, act))) {
            Some(None) => Ok(()),
            Some(Some(key)) => auth.permits(by, Requirement::Key(act, &key), &Leases::default()),
            None => Err(AuthRefusal::PermissionDenied),
        }
    }

    /// Stops the engine with a fault that the caller cannot return.
    fn or_fail<T>(&self, read: Result<T, Fault>) -> Option<T> {
        match read {
            Ok(found) => return Some(found),
            Err(Fault::Stopped) => {}
            Err(fault) => self.shared.fail(fault),
        }
        None
    }

    /// The granted TTL of a lease, and the remaining TTL of its checkpoint or 0. Waits for no entry.
    #[doc(hidden)]
    pub fn lease_ttls(&self, id: LeaseId) -> Option<(i64, i64)> {
        self.shared.leases().get(id).map(|lease| (lease.ttl, lease.remaining))
    }

    /// Runs `read` on the current auth state and leases. Waits for the entry that is being applied,
    /// and blocks the next one meanwhile. The first call reads the keys of all leases: some may be
    /// missing if the engine is closed, or after a [fault](Self::fault).
    pub fn with_leases<T>(&self, read: impl FnOnce(&Auth, &Leases) -> T) -> T {
        let mut core = self.shared.core();
        let tables = self.shared.current().tables;
        let stored = StoredKeys { tables: &tables, at: core.state.revision };
        for id in core.state.leases.partial().clone() {
            self.or_fail(stored.load(&mut core.state.leases, id, ALL_KEYS));
        }
        drop(tables);
        read(&core.state.auth, &core.state.leases)
    }

    /// A lease with its keys. Waits for the entry that is being applied. Also `None` if the keys cannot
    /// be read: the engine is closed, or has a [fault](Self::fault).
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<Lease> {
        let (_, leases) = self.or_fail(self.copy_lease(id))?;
        leases.get(id).cloned()
    }

    /// The auth state, and one lease with all its keys. Waits for the entry that is being applied, but
    /// reads the database without blocking the next.
    #[doc(hidden)]
    pub fn copy_lease(&self, id: LeaseId) -> Result<(Arc<Auth>, Leases), Fault> {
        let core = self.shared.core();
        let mut leases = core.state.leases.only(id);
        let view = self.view();
        drop(core);

        let stored = StoredKeys { tables: &view.current.tables, at: view.revision() };
        stored.load(&mut leases, id, ALL_KEYS)?;
        Ok((Arc::clone(view.auth()), leases))
    }

    /// All leases by id, with the granted seconds and the checkpointed remaining seconds.
    #[must_use]
    pub fn leases(&self) -> Vec<(LeaseId, i64, i64)> {
        let leases = self.shared.leases();
        leases.iter().map(|(id, lease)| (id, lease.ttl, lease.remaining)).collect()
    }

    /// The last entry applied.
    #[must_use]
    pub fn applied(&self) -> Option<u64> {
        self.shared.current().applied
    }

    /// Subscribes to the progress of checkpoints.
    #[must_use]
    pub fn durable(&self) -> watch::Receiver<Durable> {
        self.shared.durable.subscribe()
    }

    /// Subscribes to the engine's fatal error, after which the node must stop.
    #[must_use]
    pub fn fault(&self) -> watch::Receiver<Option<Fault>> {
        self.shared.fault.subscribe()
    }

    /// Subscribes to the first damage that a read or the scrub finds. Reads of other data go on.
    #[doc(hidden)]
    pub fn damage(&self) -> watch::Receiver<Option<Fault>> {
        self.shared.directory.damage.subscribe()
    }

    /// The same as [`Self::request_checkpoint`].
    pub fn request_spill(&self) -> Option<u64> {
        self.request_checkpoint()
    }

    /// Requests that everything applied be written, so that a restart needs no log for it. Returns the
    /// index to wait for in [`Self::durable`].
    pub fn request_checkpoint(&self) -> Option<u64> {
        self.shared.request_checkpoint()
    }

    /// Takes every compacted version off the disk and gives all unused space back, while reads and
    /// writes go on. Once begun it goes on to its end, whether or not anybody still waits.
    pub async fn defragment(&self) -> Result<(), Fault> {
        self.shared.request_defragmentation()?.await.unwrap_or_else(|_| Err(self.why_stopped()))
    }

    /// As [`Self::defragment`], for a thread that runs no tasks.
    pub fn defragment_now(&self) -> Result<(), Fault> {
        let result = self.shared.request_defragmentation()?.blocking_recv();
        result.unwrap_or_else(|_| Err(self.why_stopped()))
    }

    /// Has the database copied into a smaller file whenever most of it has been unused for `delay`.
    #[doc(hidden)]
    pub fn shrink_after(&self, delay: std::time::Duration) {
        self.shared.copy_delay.get_or_init(|| delay);
    }

    fn why_stopped(&self) -> Fault {
        self.shared.fault.borrow().clone().unwrap_or(Fault::Stopped)
    }
}

/// The store at one revision.
#[derive(Clone)]
pub struct View {
    pub(super) current: Current,
}

impl View {
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.current.revision
    }

    /// The oldest revision that can be asked about; −1 if none was ever compacted.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.current.compacted
    }

    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, Error> {
        range::execute(&self.current.rows(), self.compacted(), self.revision(), query)
    }

    /// As [`Self::range`], with the rows handed to `sink` in their final order as they are found:
    /// for encoding a response without holding all its rows. The response's revision is this
    /// view's.
    pub fn range_into(
        &self,
        query: &RangeQuery,
        sink: &mut impl RowSink,
    ) -> Result<Summary, Error> {
        let compacted = self.compacted();
        let current = self.revision();
        range::execute_into(&self.current.rows(), compacted, current, query, sink)
    }

    /// Answers a transaction that [is read-only](Txn::is_read_only).
    pub fn txn(&self, txn: &Txn) -> Result<TxnResult, Error> {
        machine::read_only_txn(&self.current.rows(), self.compacted(), self.revision(), txn)
    }

    /// All changes from a revision on, as far as the budget goes; none if it lies in the future.
    pub fn history(&self, from: Revision, budget: Budget) -> Result<History, Error> {
        self.read_history(from, budget, true)
    }

    /// Like [`Self::history`], but revisions may be bare: without previous values, which can be
    /// large.
    pub fn bare_history(&self, from: Revision, budget: Budget) -> Result<History, Error> {
        self.read_history(from, budget, false)
    }

    /// The events of the newest revision, which is a large delete, for the `watched` keys.
    #[doc(hidden)]
    pub fn deleted(&self, watched: &Spans) -> Result<RevisionEvents, Fault> {
        events::read_deleted(&self.current.tables, self.revision(), watched)
    }

    fn read_history(
        &self,
        from: Revision,
        budget: Budget,
        with_replaced: bool,
    ) -> Result<History, Error> {
        if from < self.compacted() {
            return Err(Refusal::Compacted { compacted: self.compacted() }.into());
        }

        // The first change ever makes the revision after the first.
        let from = from.max(Revision::FIRST.next());
        let current = &self.current;
        let upto = self.revision();
        let tables = &current.tables;
        let compacted = current.compacted;
        Ok(events::read(tables, from, upto, compacted, budget, with_replaced)?)
    }

    #[must_use]
    pub fn alarms(&self) -> &[Alarm] {
        &self.current.metadata.alarms
    }

    /// The attributes that members have published, by id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.current.metadata.members
    }

    /// Users and roles.
    #[must_use]
    pub fn auth(&self) -> &Arc<Auth> {
        &self.current.metadata.auth
    }

    #[must_use]
    pub fn quota(&self) -> Quota {
        self.current.metadata.quota
    }

    #[must_use]
    pub fn sizes(&self) -> StoreSizes {
        StoreSizes {
            retained: self.current.sizes.retained(),
            live: self.current.sizes.live(),
            keys: self.current.counts.total(),
            file: self.current.tables.base.file_bytes(),
        }
    }

    /// The bytes that count towards the quota. They are too few while a compaction is at work, so
    /// members may differ for a moment.
    #[doc(hidden)]
    #[must_use]
    pub fn quota_used(&self) -> u64 {
        let Current { sizes, counts, tables, .. } = &self.current;
        let retained = size::towards_quota(sizes.retained(), tables.version_count());
        retained.max(size::towards_quota(sizes.live(), counts.total()))
    }

    /// Whether so many more bytes stay below a quota.
    #[doc(hidden)]
    #[must_use]
    pub fn has_room(&self, bytes: u64, quota: u64) -> bool {
        // The first test is quicker, and usually enough.
        self.current.sizes.retained() + bytes < quota || self.quota_used() + bytes < quota
    }

    /// A digest of all versions up to a revision; 0 asks for the newest. Reads the whole history.
    pub fn hash_kv(&self, upto: Revision) -> Result<Digest, Error> {
        let current = self.revision();
        let compacted = self.compacted();
        let upto = if upto.0 == 0 { current } else { upto };
        if upto.0 < 0 {
            // No version is that old; etcd says so with the hash of nothing.
            let hash = Hasher::default().finish();
            return Ok(Digest { hash, revision: upto, compacted });
        }
        if upto < compacted {
            return Err(Refusal::Compacted { compacted }.into());
        }
        if upto > current {
            return Err(Refusal::FutureRevision { current }.into());
        }

        let mut hasher = Hasher::default();
        let needed_at = self.needed_at(upto)?;
        self.each_version(Revision(0), upto, &mut |row| {
            if self.is_hashed(row, needed_at)? {
                let key = Bytes::copy_from_slice(row.key);
                if row.meta.is_tombstone() {
                    hasher.tombstone(row.meta.at, &key);
                } else {
                    hasher.live(row.meta.at, &row.meta.with(key, row.value()));
                }
            }
            Ok(true)
        })?;
        Ok(Digest { hash: hasher.finish(), revision: upto, compacted })
    }

    /// A digest of all versions that are on hand, compacted ones included while they are. For
    /// diagnosis only: members that have removed compacted versions at different times differ, as
    /// etcd's do.
    pub fn hash(&self) -> Result<u32, Error> {
        let mut hasher = Hasher::default();
        self.each_version(Revision(0), self.revision(), &mut |row| {
            let key = Bytes::copy_from_slice(row.key);
            if row.meta.is_tombstone() {
                hasher.tombstone(row.meta.at, &key);
            } else {
                hasher.live(row.meta.at, &row.meta.with(key, row.value()));
            }
            Ok(true)
        })?;
        Ok(hasher.finish())
    }

    /// The revision at which a compacted version must be live to be hashed; see
    /// [`machine::digest`].
    fn needed_at(&self, upto: Revision) -> Result<Revision, Fault> {
        let mut any = false;
        self.current.tables.scan(&KeyRange::all(), upto, &mut |_| {
            any = true;
            Ok(false)
        })?;
        Ok(if any { upto } else { self.compacted() })
    }

    /// Whether HashKV includes a version.
    fn is_hashed(&self, row: &Record<'_>, needed_at: Revision) -> Result<bool, Fault> {
        if row.meta.at.main > self.compacted() {
            return Ok(true);
        }
        if row.meta.is_tombstone() {
            return Ok(false);
        }
        self.current.tables.is_live_at(row, needed_at)
    }

    /// Visits all versions from one revision to another, both included, that are still here, in
    /// order.
    pub(super) fn each_version(
        &self,
        from: Revision,
        upto: Revision,
        visit: Visitor<'_>,
    ) -> Result<(), Fault> {
        let tables = &self.current.tables;
        tables.versions(from, upto, visit)?;

        let mut next = from.max(tables.stored().next());
        while next <= upto {
            let batch = tables.logged(next, 1024);
            for logged in batch.iter().filter(|logged| logged.revised.revision <= upto) {
                for (meta, dead, kv) in logged.versions() {
                    visit(&Record { meta, dead, key: &kv.key, value: &kv.value })?;
                }
            }
            next = batch.last().map_or(upto, |logged| logged.revised.revision).next();
        }
        Ok(())
    }
}
