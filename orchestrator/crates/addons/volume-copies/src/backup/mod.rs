//! Backups of volumes and pushed images, and the upkeep of the [catalog](backup_state::catalog)
//! that lists them. For users there is `docs/backups.md`.
//!
//! A *place* is the folder or bucket that backups go to. A *timeline* is the part of a place that
//! one cluster writes; a restored cluster begins a new one. A *version* is one backup of a volume.
//!
//! A master pulls each volume from its node, and encrypts it into a restic repository of the
//! cluster's timeline. Each repository has a lock of its own in the store, so one volume holds up
//! no other, and any master may do what is due.
//!
//! | module | job |
//! |---|---|
//! | [`volume`], [`images`] | what is backed up |
//! | `place`, `keys` | where the repositories are, and their passwords |
//! | `open`, `beat`, `unlisted` | opens the timeline; keeps it alive; takes over the backups of version 0.2.0 |
//! | `facts`, [`coverage`], `gauges` | what is saved, for `status` and the metrics |
//! | `sets` | which volumes are saved in one pause |
//! | `plan`, `scheduler`, `save` | decides what is due, and saves it |
//! | `prune`, `audit` | deletes what has expired; notices deleted snapshots |
//! | `scrub`, `damage` | reads the backups slowly; marks what is damaged or missing |
//! | `sources`, `lineage` | finds and reads versions for a restore, also in a former place |
//! | `last_backup` | corrects the time that a volume shows, after damage or a change of the place |

pub mod volume;
pub mod images;
mod place;
mod keys;
mod lock;
mod open;
mod beat;
mod unlisted;
mod facts;
mod sets;
pub mod coverage;
mod gauges;
mod plan;
mod scheduler;
mod save;
mod prune;
mod audit;
mod scrub;
mod damage;
mod sources;
mod lineage;
mod last_backup;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use api::schedule::Schedule;
use backup_state::catalog::retention::Retention;
use registry::Registry;

pub use self::facts::{Facts, Report, volumes};
pub use self::gauges::export_metrics;
pub use self::lineage::Lineage;
pub use self::lock::{Lock, release_locks};
pub use self::open::KnownPlace;
pub use self::place::{Place, Protection, Repositories};
pub use self::save::Saved;
pub use self::scheduler::Scheduler;
pub use self::sources::Sources;
use crate::client::Nodes;
pub use crate::restic::{Damaged, Locked, Repository};

/// The backups of one master in one place.
#[derive(Clone)]
pub struct Backups {
    pub place: Place,
    pub policy: Policy,
    /// The master's name.
    pub master: String,
    pub data_dir: PathBuf,
    /// The master's own folder of snapshots, which may be the place.
    pub snapshot_folder: PathBuf,
    /// Whether the place is a folder on the file system of the data directory.
    pub is_on_own_disk: bool,
    pub images_folder: PathBuf,
    /// The bytes that must stay free on the disk of `snapshot_folder`.
    pub spare_bytes: u64,
    /// Source of the PersistentVolumes and their claims, and the way to the store.
    pub registry: Registry,
    /// Writes Events and annotations, and reaches the nodes. `None` while `up` is stopped.
    pub running: Option<(controller_runtime::Context, Nodes)>,
}

/// What the cluster's settings ask for.
#[derive(Debug, Clone)]
pub struct Policy {
    /// Whether each change of the store is saved.
    pub is_continuous: bool,
    /// Whether volumes and images are saved.
    pub has_volumes: bool,
    /// Whether all masters must see one place, as with `--backup-url`.
    pub is_place_shared: bool,
    pub snapshot_schedule: Option<Schedule>,
    pub volume_schedule: Option<Schedule>,
    pub retention: Retention,
}

/// Nothing may be written to the place until the operator has acted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(String);
