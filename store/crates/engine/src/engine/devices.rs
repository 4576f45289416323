//! Disks that take the place of a member's data directory.

use std::{fmt, sync::Arc};

use super::EngineConfig;
use crate::wal::Disk;

/// Where a member keeps its log and its database when the embedding program supplies the disks, as the
/// simulation does, and in what sizes.
#[derive(Clone)]
pub struct Devices {
    pub log: Arc<dyn Disk>,
    pub database: Arc<dyn Disk>,
    /// Of the log.
    pub segment_bytes: u64,
    /// Overrides the engine's sizes and intervals.
    pub tune: Arc<dyn Fn(&mut EngineConfig) + Send + Sync>,
}

impl Devices {
    /// Whether a member has been started on them.
    #[doc(hidden)]
    pub fn are_used(&self) -> bool {
        !self.database.list().is_ok_and(|names| names.is_empty())
    }
}

impl fmt::Debug for Devices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Devices({}, {})", self.log.describe(""), self.database.describe(""))
    }
}
