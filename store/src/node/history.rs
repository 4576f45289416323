//! Opens a member's history record (`rpc/peer/history`), and creates it at the first start.
//!
//! | the member | its history id |
//! |---|---|
//! | founds a cluster alone: empty, restored or with `--force-new-cluster` | random |
//! | founds one with others, empty or restored | a hash of its data and their log index |
//! | continues a cluster of etcd's with others | [`TAKEN_OVER`] |
//! | joins, continues etcd alone, or has data of an older release | unknown |

use std::sync::Arc;

use sha1::{Digest as _, Sha1};
use store_engine::engine::{ConsistentSnapshot, Reader};
use store_engine::fault::Fault;
use store_engine::machine::rows::Version;
use store_engine::wal::Disk;
use store_etcd_files::NewCluster;
use store_raft as raft;
use store_server::ids;
use store_server::rpc::{History, HistoryRecord};

/// The members of etcd stop at different entries, so no hash of their data is common to them. A
/// constant still separates them from members that were restored under the same ids, whose lower
/// term would let etcd's old data win. Members of different releases compare it: never change it.
const TAKEN_OVER: u64 = 1;

/// What a starting member's history depends on.
pub(super) struct Start {
    /// The database's directory; `None` for a store in memory.
    pub(super) disk: Option<Arc<dyn Disk>>,
    pub(super) reader: Reader,
    pub(super) has_log: bool,
    /// The database holds nothing but what etcd or `etcdutl` has left.
    pub(super) is_taken_over: bool,
    /// The size of the membership; 0 for a member that joins.
    pub(super) members: usize,
    pub(super) force_new_cluster: bool,
    pub(super) random: u64,
}

impl Start {
    /// Blocks. The first start of a restored member of several reads all data.
    pub(super) fn open(self) -> Result<History, Fault> {
        // A sole founder may be empty and still have a record, if only its log was lost.
        let is_empty = !self.has_log && self.reader.applied().is_none();
        let starts_over = if is_empty { self.members == 1 } else { self.force_new_cluster };
        let stored = match &self.disk {
            Some(disk) if !starts_over => HistoryRecord::read(&**disk)?,
            // A supervisor restarts a fenced member with the same flags.
            Some(disk) if !is_empty => HistoryRecord::read(&**disk)?.filter(|record| record.fenced),
            _ => None,
        };
        let disk = self.disk.as_ref().map(Arc::downgrade);
        if let Some(stored) = stored {
            return Ok(History::new(stored, disk));
        }
        let id = if starts_over { Some(self.random) } else { self.history_id()? };
        let record = HistoryRecord { id, incarnation: self.random, ..HistoryRecord::default() };
        let mut history = History::new(record, disk);
        history.is_forced = self.force_new_cluster;
        history.save()?;
        Ok(history)
    }

    fn history_id(&self) -> Result<Option<u64>, Fault> {
        let snapshot = self.reader.consistent_snapshot();
        // A restore ends in the first term, in which etcd has no leader. `etcdutl` counts one entry
        // for each member.
        let is_founder = !self.has_log
            && raft::describe(snapshot.raft.clone())?.term <= NewCluster::RESTORED.term
            && snapshot.applied.unwrap_or(0) <= self.members as u64;
        match self.members {
            1 if is_founder => Ok(Some(self.random)),
            2.. if is_founder => hash(&snapshot).map(Some),
            2.. if self.is_taken_over && !self.has_log => Ok(Some(TAKEN_OVER)),
            _ => Ok(None),
        }
    }
}

/// Members of different releases compare this hash: never change it.
fn hash(snapshot: &ConsistentSnapshot) -> Result<u64, Fault> {
    let view = &snapshot.view;
    let mut hash = Sha1::new();
    let leases = snapshot.leases.iter().flat_map(|(id, ttl, _)| [id.0, *ttl]);
    for number in [view.revision().0, view.compacted().0].into_iter().chain(leases) {
        hash.update(number.to_be_bytes());
    }
    let index = snapshot.applied.unwrap_or(0);
    let auth = &snapshot.auth;
    for number in [index, auth.revision(), auth.enabled().into(), view.alarms().len() as u64] {
        hash.update(number.to_be_bytes());
    }
    view.retained(Version::NONE, &mut |version| {
        hash.update(version.meta.at.main.0.to_be_bytes());
        for bytes in [version.key, version.value] {
            hash.update((bytes.len() as u64).to_be_bytes());
            hash.update(bytes);
        }
        Ok::<(), Fault>(())
    })?;
    Ok(ids::first_eight(hash))
}
