//! The receiving side: chunks become a store beside the one in use.
//!
//! The sender is a member like this one but may be of another version, and networks damage things:
//! an invalid chunk is refused, and fails only the transfer.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OwnedMutexGuard;

use super::{FORMAT, Head, Position, chunk::Chunk};
use crate::{
    command::Revision,
    engine::{
        checkpoint_state::{self, CheckpointState},
        database::Database,
        directory::SNAPSHOT,
        format3::record::{self, HistKey, read_hist_key},
        index::RunWriter,
        layout::Layout,
        lease_keys::keys_at_start,
        opening::Contents,
        view::Reader,
        writer::{Of, Writer},
    },
    fault::Fault,
    limits::DEFRAGMENT_SPARED_BYTES,
    machine::rows::Version,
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

/// The files of a snapshot, removed unless the snapshot is installed.
struct Partial {
    /// Taken by the installation.
    writer: Option<Writer>,
    /// A write has failed, so the files are of no use.
    failed: Option<Fault>,
    _turn: OwnedMutexGuard<()>,
}

impl Partial {
    fn write<T>(
        &mut self,
        write: impl FnOnce(&mut Writer) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        self.failed.clone().map_or(Ok(()), Err)?;
        let written = write(self.writer.as_mut().expect("it is not installed"));
        written.inspect_err(|fault| self.failed = Some(fault.clone()))
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if let Some(writer) = &self.writer {
            writer.discard(SNAPSHOT);
        }
    }
}

/// A snapshot that is being received.
pub struct Receiving {
    partial: Partial,
    head: Head,
    next: Position,
    /// The newest version and the last key that it has taken.
    last_version: Version,
    last_key: Option<Vec<u8>>,
    keys: RunWriter,
    facts: Vec<u8>,
    /// Of all chunks that it has taken.
    bytes: u64,
    /// For [`Contents::of`].
    bucket_keys: u64,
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
        let shared = &self.shared;
        // The reserve is at most the snapshot's own size, so that small disks can take one too.
        let spared_bytes = head.retained.min(DEFRAGMENT_SPARED_BYTES);
        shared.directory.require_free(2 * spared_bytes)?;

        let layout = Layout::with_files_of(shared.run_limits.bytes);
        let database = Database::create(&shared.directory, SNAPSHOT);
        let writer =
            database.and_then(|database| Writer::create(database, shared.identity, layout));
        let mut writer = writer.inspect_err(|_| drop(shared.directory.remove(SNAPSHOT)))?;
        writer.spared_bytes = spared_bytes;
        Ok(Receiving {
            keys: writer.new_run(None),
            partial: Partial { writer: Some(writer), failed: None, _turn: turn },
            head,
            next: Position::START,
            last_version: Version::NONE,
            last_key: None,
            facts: Vec::new(),
            bytes: 0,
            bucket_keys: shared.bucket_keys,
            lease_keys_max: keys_at_start(shared.run_limits),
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
        // After a fault of the disk this fails and drops the files, so the next attempt starts anew.
        self.partial.write(|_| Ok(()))?;
        match &self.next {
            Position::History(_) => {}
            // The newest versions are others by now, and there may be more of the history.
            _ if head != self.head => {
                self.keys = self.partial.write(|writer| {
                    writer.abandon(&self.keys);
                    Ok(writer.new_run(None))
                })?;
                self.last_key = None;
                let after = Version { main: self.head.revision().next(), sub: 0 };
                self.next = Position::History(after);
            }
            Position::Newest(_) => {}
            Position::Facts(_) | Position::End => self.next = Position::Facts(0),
        }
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
    #[doc(hidden)]
    pub fn progress(&self) -> (u64, u64) {
        (self.bytes, self.head.retained)
    }

    fn take_history(&mut self, from: Version, chunk: &Chunk) -> Result<(), ReceiveError> {
        let (newest, mut last) = (self.head.revision(), self.last_version);
        let checked = chunk.rows().map(|row| {
            let (key, row) = row?;
            let at = read_hist_key(<&HistKey>::try_from(key).map_err(|_| VERSION)?);
            let is_next = from <= at && std::mem::replace(&mut last, at) < at && at.main <= newest;
            if !is_next {
                return Err(VERSION);
            }
            record::read_hist(at, row).map_err(|_| VERSION)
        });
        let records = checked.collect::<Result<Vec<_>, _>>()?;

        self.last_version = last;
        Ok(self
            .partial
            .write(|writer| records.iter().try_for_each(|record| writer.append(record)))?)
    }

    fn take_newest(&mut self, from: &[u8], chunk: &Chunk) -> Result<(), ReceiveError> {
        let mut last = self.last_key.as_deref();
        let checked = chunk.rows().map(|row| {
            let (key, row) = row?;
            let is_next = from <= key && last.replace(key) < Some(key);
            if !is_next {
                return Err(KEY);
            }
            Ok((key, record::read_cur(row).map_err(|_| KEY)?))
        });
        let heads = checked.collect::<Result<Vec<_>, ReceiveError>>()?;

        self.last_key = last.map(<[u8]>::to_vec);
        let mut row = Vec::new();
        Ok(self.partial.write(|writer| {
            heads.iter().try_for_each(|(key, head)| {
                head.write(&mut row);
                writer.push(&mut self.keys, key, &row)
            })
        })?)
    }

    /// Whether all of it is here.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.next == Position::End
    }

    /// Makes it durable, and reads what an engine begins with. Takes as long as the disk does.
    pub fn finish(self) -> Result<Received, ReceiveError> {
        let Self { mut partial, head, next, keys, facts, bucket_keys, lease_keys_max, .. } = self;
        if next != Position::End {
            return Err(ReceiveError::Gap);
        }
        let state = checkpoint_state::decode(&facts, &CheckpointState::empty());
        let (_, state) = state.map_err(|_| ReceiveError::Damaged("the metadata"))?;

        let contents = partial.write(|writer| {
            let leases = state.touched.leases.clone();
            (writer.installed, writer.swept) = (state.applied, state.compacted);
            writer.state = state;
            writer.add_run(Of::Keys, keys)?;
            writer.commit()?;

            // A key may name a lease that has never been here: imports bring such.
            writer.recount(&|id| leases.contains_key(&id))?;
            writer.commit()?;
            Contents::of(writer, bucket_keys, lease_keys_max)
        })?;

        let current = &contents.current;
        let found =
            (current.applied, current.revision.0, current.compacted.0, current.counts.total());
        if found != (head.entry, head.revision, head.compacted, head.keys) {
            return Err(ReceiveError::Damaged("the contents"));
        }
        Ok(Received { partial, contents })
    }
}

/// A complete snapshot on the disk. A restart ignores it until [`Engine::install`].
///
/// [`Engine::install`]: crate::engine::Engine::install
pub struct Received {
    partial: Partial,
    contents: Contents,
}

impl Received {
    /// The last log entry in it.
    #[must_use]
    pub fn applied(&self) -> Option<u64> {
        self.contents.core.applied
    }

    /// Raft's state at that entry.
    #[must_use]
    pub fn raft(&self) -> Bytes {
        self.contents.core.raft.clone()
    }

    #[must_use]
    pub fn revision(&self) -> Revision {
        self.contents.current.revision
    }

    /// Makes it the store that a start finds. An error leaves it open which that is.
    pub(in crate::engine) fn adopt(mut self) -> Result<(Writer, Contents), Fault> {
        let mut writer = self.partial.writer.take().expect("it is installed once");
        writer.directory().adopt(SNAPSHOT)?;
        writer.spared_bytes = 0;
        writer.remove_other_files()?;
        Ok((writer, self.contents))
    }
}
