//! What a member stores about its history: the file `history.json` beside the database.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};
use store_engine::fault::Fault;
use store_engine::wal::Disk;

const FILE: &str = "history.json";
const DRAFT: &str = "history.json.part";

/// More peers than any cluster has. Removed members are forgotten.
pub(super) const PEERS_MAX: usize = 256;
const FILE_BYTES_MAX: usize = 64 * PEERS_MAX;

/// The stored part of a [`super::History`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryRecord {
    /// Identifies the state that the log started from, if this member knows it.
    pub id: Option<u64>,
    /// Identifies this data directory.
    pub incarnation: u64,
    /// The incarnations of the other members.
    pub peers: BTreeMap<u64, u64>,
    /// This member was a sole voter when a quorum with another history stopped it. It must not
    /// start again, for it would serve at once.
    pub fenced: bool,
}

impl HistoryRecord {
    /// `None` for new data, and for those of a release without the file.
    pub fn read(disk: &dyn Disk) -> Result<Option<Self>, Fault> {
        let mut bytes = vec![0; FILE_BYTES_MAX];
        let path = disk.describe(FILE);
        match disk.open(FILE).and_then(|file| file.read_at(0, &mut bytes)) {
            Ok(length) => serde_json::from_slice(&bytes[..length]).map(Some).map_err(|error| {
                Fault::Damaged(format!(
                    "{path}: {error}; delete this file, unless the member was stopped because \
                     its history differs from the cluster's: then move its data away, and add it again"
                ))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Fault::io(format!("read {path}"), error)),
        }
    }

    /// Replaces the file, atomically and durably.
    pub(crate) fn write(&self, disk: &dyn Disk) -> Result<(), Fault> {
        let written = disk.create(DRAFT).and_then(|file| {
            file.write_at(0, &serde_json::to_vec(self)?)?;
            file.sync()?;
            disk.rename(DRAFT, FILE)?;
            disk.sync_dir()
        });
        written.map_err(|error| Fault::io(format!("write {}", disk.describe(FILE)), error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store_engine::wal::VolatileDisk;

    #[test]
    fn the_largest_record_is_read_back_and_a_cut_one_is_refused() {
        let disk = VolatileDisk::default();
        assert_eq!(HistoryRecord::read(&disk).unwrap(), None);
        let peers = (0..=u64::MAX).rev().take(PEERS_MAX).map(|id| (id, id)).collect();
        let record = HistoryRecord { id: Some(u64::MAX), incarnation: 1, peers, fenced: true };
        record.write(&disk).unwrap();
        assert_eq!(HistoryRecord::read(&disk).unwrap(), Some(record));
        disk.open(FILE).unwrap().set_size(9).unwrap();
        assert!(matches!(HistoryRecord::read(&disk), Err(Fault::Damaged(_))));
    }
}
