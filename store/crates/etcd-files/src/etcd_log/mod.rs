//! Reads etcd's write-ahead log as etcd does when it starts.
//!
//! etcd's database says up to which entry it has applied the log. Later entries may have been
//! acknowledged all the same: etcd commits its database only now and then, and 3.4 does not record
//! entries that write no key. So the state of a member is its database together with its log, however
//! it was stopped. The log also says who the [`members`] are.

mod members;
mod segment;
mod summary;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use store_engine::{limits::TAKEOVER_APPLIED_BYTES_MAX, wal::LogId};

pub use self::members::RaftMembers;
pub use self::summary::{LogSummary, summarise};
use crate::wire::{self, Malformed};

/// The kinds of records.
const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const SNAPSHOT: u64 = 5;

/// The kind of an entry that carries a request; others change the membership.
const NORMAL: u64 = 0;

/// The memory that an entry takes beside its data.
const ENTRY_BYTES_OVERHEAD: usize = 128;

/// Why etcd's log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("cannot read {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error("{path} is damaged at offset {offset}: {what}")]
    Damaged { path: PathBuf, offset: u64, what: &'static str },
    #[error("{path} holds no etcd write-ahead log")]
    Missing { path: PathBuf },
}

/// An entry of etcd's log.
pub struct EtcdEntry {
    pub id: LogId,
    /// An `InternalRaftRequest`; empty in a leader's first entry; `None` for a change of members.
    pub request: Option<Bytes>,
}

impl EtcdEntry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES_OVERHEAD + self.request.as_ref().map_or(0, Bytes::len)
    }
}

/// The end of etcd's log.
#[derive(Default)]
pub struct EtcdLog {
    pub member: u64,
    pub cluster: u64,
    /// The member's last term.
    pub term: u64,
    /// The id of the entry before `entries`.
    pub base: Option<LogId>,
    /// Consecutive: the newest of the applied entries, and all later ones.
    pub entries: VecDeque<EtcdEntry>,
    /// The last entry that the database holds.
    applied: u64,
    /// The size of the applied ones among `entries`.
    applied_bytes: usize,
    /// The last entry known to be committed.
    commit: u64,
    snapshots: Vec<wire::Snapshot>,
    member_changes: BTreeMap<u64, wire::ConfChange>,
}

impl EtcdLog {
    /// Reads the log in a directory, at least from its last snapshot on. `applied` is the last entry
    /// that the database holds.
    pub fn read(directory: &Path, applied: u64) -> Result<Self, LogError> {
        let segments = segment::list(directory)?;
        let of_applied = segments.iter().rposition(|it| it.first_index <= applied).unwrap_or(0);
        let mut earlier = 1;
        loop {
            let first = of_applied.saturating_sub(earlier);
            let mut log = Self { applied, ..Self::default() };
            segment::read(&segments[first..], &mut |kind, data| log.take(kind, &data))?;

            // The record of a snapshot comes some entries after the one that it names.
            let is_enough = |it: &wire::Snapshot| it.index + 1 >= segments[first].first_index;
            if first == 0 || log.snapshot().is_some_and(is_enough) {
                return Ok(log);
            }
            earlier = 2 * earlier + 1;
        }
    }

    pub fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.id).or(self.base)
    }

    /// The id of the entry at an index, if that is the base or one of the entries.
    pub fn id_at(&self, index: u64) -> Option<LogId> {
        match index.checked_sub(self.base?.index)? {
            0 => self.base,
            after => Some(self.entries.get(usize::try_from(after - 1).ok()?)?.id),
        }
    }

    /// The snapshot from which etcd would start. A crash may leave a later one uncommitted.
    fn snapshot(&self) -> Option<&wire::Snapshot> {
        self.snapshots.iter().rfind(|snapshot| snapshot.index <= self.commit.max(self.applied))
    }

    fn take(&mut self, kind: u64, data: &[u8]) -> Result<(), Malformed> {
        match kind {
            METADATA => {
                let wire::Metadata { node, cluster } = wire::decode(data)?;
                (self.member, self.cluster) = (node, cluster);
            }
            ENTRY => self.take_entry(wire::decode(data)?)?,
            STATE => {
                let wire::HardState { term, commit } = wire::decode(data)?;
                (self.term, self.commit) = (term, commit);
            }
            SNAPSHOT => self.take_snapshot(wire::decode(data)?),
            _ => return Err(Malformed),
        }
        Ok(())
    }

    /// An entry replaces what stood at its index, and all after it.
    fn take_entry(&mut self, entry: wire::Entry) -> Result<(), Malformed> {
        let wire::Entry { kind, term, index, data } = entry;
        let id = LogId { term, index };
        self.truncate(index);
        if kind != NORMAL {
            self.member_changes.insert(index, wire::decode(&data)?);
        }
        if self.last().is_none_or(|last| last.index + 1 != index) {
            self.begin_after(id);
            return Ok(());
        }

        let entry = EtcdEntry { id, request: if kind == NORMAL { Some(data) } else { None } };
        if index <= self.applied {
            self.applied_bytes += entry.bytes();
        }
        self.entries.push_back(entry);
        while self.applied_bytes > TAKEOVER_APPLIED_BYTES_MAX
            && let Some(oldest) = self.entries.pop_front()
        {
            self.applied_bytes -= oldest.bytes();
            self.base = Some(oldest.id);
        }
        Ok(())
    }

    /// A snapshot from the leader replaces a log that does not hold its last entry.
    fn take_snapshot(&mut self, snapshot: wire::Snapshot) {
        let id = LogId { term: snapshot.term, index: snapshot.index };
        let is_older = self.base.is_some_and(|base| id.index < base.index);
        if !is_older && self.id_at(id.index) != Some(id) {
            self.truncate(id.index + 1);
            self.begin_after(id);
        }
        self.snapshots.push(snapshot);
    }

    fn truncate(&mut self, since: u64) {
        drop(self.member_changes.split_off(&since));
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.id.index >= since) {
            if entry.id.index <= self.applied {
                self.applied_bytes -= entry.bytes();
            }
        }
    }

    fn begin_after(&mut self, base: LogId) {
        self.base = Some(base);
        self.entries.clear();
        self.applied_bytes = 0;
    }
}
