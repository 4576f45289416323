//! The receiving side: chunks become a database beside the one in use.
//!
//! Each chunk is one transaction, so redb computes the checksums of its pages while they are still
//! cached. Only the last one is durable, since a restart discards an unfinished file anyway.
//!
//! The sender is a member like this one but may be of another version, and networks damage things:
//! an invalid chunk is refused, and fails only the transfer.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use redb::{Key, TableDefinition, WriteTransaction};
use tokio::sync::OwnedMutexGuard;

use super::{FORMAT, Head, Position, chunk::Chunk, send::empty_spill_state};
use crate::{
    command::{LeaseId, Revision},
    engine::{
        backend::{DbDirectory, Draft, Store},
        base::{CUR, HIST},
        counts::Counts,
        lease_keys::keys_at_start,
        meta::{self, Opened, Progress},
        record::{self, HistKey, read_hist_key},
        spill_state,
        view::Reader,
    },
    fault::Fault,
    machine::{lease::LeaseChanges, rows::Version},
};

/// Why a snapshot, or a part of it, was not taken.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error("the snapshot has format {found}, this version reads {FORMAT}")]
    Format { found: u32 },
    #[error("{0} of the snapshot is damaged")]
    Damaged(&'static str),
    #[error("a chunk of the snapshot is missing or out of order")]
    Gap,
    #[error("another snapshot is being received")]
    Busy,
    #[error(transparent)]
    Store(#[from] Fault),
}

const VERSION: ReceiveError = ReceiveError::Damaged("a version");
const KEY: ReceiveError = ReceiveError::Damaged("a key");

/// The file of a snapshot, removed unless the snapshot is installed.
struct Partial {
    db_dir: DbDirectory,
    store: Arc<Store>,
    installed: bool,
    _turn: OwnedMutexGuard<()>,
}

impl Partial {
    /// Begins a transaction. Fails once a write to the file has failed.
    fn begin_write(&self) -> Result<WriteTransaction, Fault> {
        Ok(self.store.database.begin_write()?)
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if !self.installed {
            // What cannot be removed now is removed by the next start.
            drop(self.db_dir.discard(Draft::Snapshot));
        }
    }
}

/// A snapshot that is being received.
pub struct Receiving {
    partial: Partial,
    head: Head,
    next: Position,
    counts: Counts,
    /// Keys with a lease.
    attached: LeaseChanges,
    facts: Vec<u8>,
    /// Of all chunks that it has taken.
    bytes: u64,
    /// How many keys of each lease the engine begins with.
    lease_keys_max: u64,
}

impl Reader {
    /// Begins to receive a snapshot. What was received before may be a part of it: it is taken over
    /// as far as that is certain, and [`Receiving::next`] says where to go on.
    pub fn receive(
        &self,
        head: Head,
        before: Option<Receiving>,
    ) -> Result<Receiving, ReceiveError> {
        if head.format != FORMAT {
            return Err(ReceiveError::Format { found: head.format });
        }
        match before {
            Some(before) if before.is_part_of(&head) => before.resume(head),
            before => {
                drop(before);
                self.begin(head)
            }
        }
    }

    fn begin(&self, head: Head) -> Result<Receiving, ReceiveError> {
        let turn = Arc::clone(&self.shared.receiving).try_lock_owned();
        let turn = turn.map_err(|_| ReceiveError::Busy)?;
        let store = self.db_dir.draft(Draft::Snapshot, head.retained)?;
        let db_dir = self.db_dir.clone();
        let installed = false;
        let partial = Partial { db_dir, store, installed, _turn: turn };
        // Catching up is this member's only work, so write at full speed.
        partial.store.pace.hurry(1);
        partial.store.pace.sync_in_background(true);
        meta::initialise(&partial.store.database, self.shared.identity)?;
        Ok(Receiving {
            partial,
            head,
            next: Position::START,
            counts: Counts::default(),
            attached: LeaseChanges::default(),
            facts: Vec::new(),
            bytes: 0,
            lease_keys_max: keys_at_start(self.shared.run_limits),
        })
    }
}

impl Receiving {
    /// Whether what is here is the beginning of another snapshot, too: versions are never changed,
    /// and only compaction forgets any.
    fn is_part_of(&self, head: &Head) -> bool {
        head.compacted == self.head.compacted && head.entry >= self.head.entry
    }

    fn resume(mut self, head: Head) -> Result<Self, ReceiveError> {
        // After a fault of the disk this fails and drops the file, so the next attempt starts anew.
        let synced = self.partial.store.pace.join_background_sync();
        synced.map_err(|error| Fault::io("sync the snapshot", error))?;
        let transaction = self.partial.begin_write()?;
        match &self.next {
            Position::History(_) => {}
            // The newest versions are others by now, and there may be more of the history.
            _ if head != self.head => {
                transaction.delete_table(CUR).map_err(Fault::from)?;
                transaction.open_table(CUR).map_err(Fault::from)?;
                (self.counts, self.attached) = (Counts::default(), LeaseChanges::default());
                let after = Version { main: self.head.revision().next(), sub: 0 };
                self.next = Position::History(after);
            }
            Position::Newest(_) => {}
            Position::Facts(_) | Position::End => self.next = Position::Facts(0),
        }
        transaction.commit().map_err(Fault::from)?;
        self.facts.clear();
        self.head = head;
        Ok(self)
    }

    /// Where the next chunk has to begin.
    #[must_use]
    pub fn next(&self) -> &Position {
        &self.next
    }

    /// Takes the next chunk. One that is refused changes nothing, so the right one may follow; after a
    /// fault of the disk the snapshot is of no use any more.
    pub fn take(&mut self, chunk: Bytes) -> Result<(), ReceiveError> {
        let bytes = self.bytes + chunk.len() as u64;
        let chunk = Chunk::decode(chunk)?;
        if chunk.from != self.next {
            return Err(ReceiveError::Gap);
        }
        match &chunk.from {
            Position::History(from) => self.take_history(*from, &chunk)?,
            Position::Newest(from) => self.take_newest(from, &chunk)?,
            Position::Facts(_) => {
                let pieces = chunk.rows().collect::<Result<Vec<_>, _>>()?;
                pieces.iter().for_each(|(_, piece)| self.facts.extend_from_slice(piece));
            }
            Position::End => return Err(ReceiveError::Gap),
        }
        (self.next, self.bytes) = (chunk.next, bytes);
        Ok(())
    }

    /// The bytes that it has taken, and those that the sender's store retains.
    pub(crate) fn progress(&self) -> (u64, u64) {
        (self.bytes, self.head.retained)
    }

    fn take_history(&self, mut next: Version, chunk: &Chunk) -> Result<(), ReceiveError> {
        let newest = self.head.revision();
        let checked = chunk.rows().map(|row| {
            let (key, row) = row?;
            let key = <&HistKey>::try_from(key).map_err(|_| VERSION)?;
            let at = read_hist_key(key);
            let is_next = next <= at && at.main <= newest;
            next = Version { sub: at.sub.saturating_add(1), ..at };
            if is_next && record::read_hist(at, row).is_ok() {
                Ok((key, row))
            } else {
                Err(VERSION)
            }
        });
        let rows = checked.collect::<Result<Vec<_>, _>>()?;
        self.append(HIST, rows)
    }

    fn take_newest(&mut self, from: &[u8], chunk: &Chunk) -> Result<(), ReceiveError> {
        let mut last = None;
        let checked = chunk.rows().map(|row| {
            let (key, row) = row?;
            let is_next = from <= key && last.is_none_or(|last| last < key);
            last = Some(key);
            match record::read_cur(row) {
                Ok((meta, _)) if is_next => Ok((key, row, meta)),
                _ => Err(KEY),
            }
        });
        let rows = checked.collect::<Result<Vec<_>, _>>()?;
        for (key, _, meta) in rows.iter().filter(|(.., meta)| !meta.is_tombstone()) {
            self.counts.push(key);
            if meta.lease != LeaseId::NONE {
                self.attached.keys.insert((meta.lease, Bytes::copy_from_slice(key)), true);
            }
        }
        self.append(CUR, rows.into_iter().map(|(key, row, _)| (key, row)))
    }

    /// Adds rows behind all that a table has.
    fn append<'a, K: Key + 'static>(
        &self,
        table: TableDefinition<'static, K, &'static [u8]>,
        rows: impl IntoIterator<Item = (K::SelfType<'a>, &'a [u8])>,
    ) -> Result<(), ReceiveError> {
        let append = || -> Result<(), Fault> {
            let transaction = self.partial.begin_write()?;
            let mut table = transaction.open_table(table)?;
            let mut end = table.upper_bound_mut(Bound::<K::SelfType<'_>>::Unbounded)?;
            for (key, row) in rows {
                end.insert_before(key, row)?;
            }
            end.close()?;
            drop(table);
            self.partial.store.commit(transaction)
        };
        Ok(append()?)
    }

    /// Whether all of it is here.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.next == Position::End
    }

    /// Makes it durable, and reads what an engine begins with. Takes as long as the disk does.
    pub fn finish(self) -> Result<Received, ReceiveError> {
        let Self { partial, head, next, counts, mut attached, facts, lease_keys_max, .. } = self;
        if next != Position::End {
            return Err(ReceiveError::Gap);
        }
        let state = spill_state::decode(&facts, &empty_spill_state());
        let (_, mut state) = state.map_err(|_| ReceiveError::Damaged("the metadata"))?;
        let told = (state.applied, state.revision.0, state.compacted.0, counts.total());
        if told != (head.entry, head.revision, head.compacted, head.keys) {
            return Err(ReceiveError::Damaged("the contents"));
        }
        // A key may name a lease that has never been here: imports bring such.
        attached.keys.retain(|(lease, _), _| state.touched.leases.contains_key(lease));
        state.touched.extend(attached);
        state.counts = counts;

        partial.store.pace.sync_in_background(false);
        let mut transaction = partial.begin_write()?;
        transaction.set_quick_repair(true);
        state.counts.write(&transaction, None)?;
        let done = state.compacted;
        let progress = Progress { done, target: done, next: Version::NONE };
        meta::write(&transaction, &state, progress)?;
        meta::write_installed(&transaction, state.applied)?;
        partial.store.commit(transaction)?;
        let opened = meta::open(&partial.store.database, lease_keys_max)?;
        Ok(Received { partial, opened })
    }
}

/// A complete snapshot on the disk. A restart ignores it until [`Engine::install`].
///
/// [`Engine::install`]: crate::engine::Engine::install
pub struct Received {
    partial: Partial,
    opened: Opened,
}

impl Received {
    /// The last log entry in it.
    #[must_use]
    pub fn applied(&self) -> Option<u64> {
        self.opened.applied
    }

    /// Raft's state at that entry.
    #[must_use]
    pub fn raft(&self) -> Bytes {
        self.opened.raft.clone()
    }

    #[must_use]
    pub fn revision(&self) -> Revision {
        self.opened.state.revision
    }

    /// Makes it the database that a start finds. An error leaves it open which that is.
    pub(in crate::engine) fn adopt(mut self) -> Result<(Arc<Store>, Opened), Fault> {
        self.partial.installed = true;
        self.partial.db_dir.adopt(Draft::Snapshot, &self.partial.store)?;
        Ok((Arc::clone(&self.partial.store), self.opened))
    }
}
