//! How long backups are kept. Pure.
//!
//! `--backup-keep` sets it for everything. Each hidden flag of [`PARTS`] sets it for one part.

use std::time::Duration;

use backup_state::catalog::retention::{Keep, Retention};

use super::{Places, SnapshotFlags};

/// The flags for one part of the backups. `--backup-keep` resets those that are not given with it.
pub(super) const PARTS: [&str; 4] = [
    "continuous-backup-retention",
    "volume-backup-retention",
    "etcd-snapshot-retention",
    "etcd-s3-retention",
];

/// With `--backup-url`: a mistake of Friday is still undone after a few days off.
const PERIOD: Duration = Duration::from_hours(7 * 24);
const CHANGES: Duration = Duration::from_hours(24);
const COUNT: usize = 5;
const HOURLY_VERSIONS_MIN: usize = 24;

pub(super) fn period(text: &str) -> Result<Duration, &'static str> {
    let duration = base::duration::parse(text).filter(|duration| !duration.is_zero());
    duration.ok_or("expected a duration such as 36h or 30d")
}

#[doc(hidden)]
impl SnapshotFlags {
    /// The scheduled snapshots that stay in the master's own folder, unless that is the backup
    /// place; 0 keeps all.
    pub fn local_retention(&self) -> usize {
        self.etcd_snapshot_retention.unwrap_or(COUNT)
    }

    /// Whether a snapshot in the master's own folder may stay longer than its copy in S3.
    pub fn may_outlive_upload(&self) -> bool {
        self.places.has_s3() && newest(self.local_retention()) > self.retention().snapshots.count
    }

    pub(super) fn retention(&self) -> Retention {
        let in_s3 = if self.places.has_s3() { self.etcd_s3_retention } else { None };
        let snapshots = in_s3.or(self.etcd_snapshot_retention);
        let versions = self.places.volumes.volume_backup_retention;
        let changes = self.continuous.continuous_backup_retention;
        let has_url = self.places.save_everything == Some(true);

        // Whoever has sized a disk by the flag of a part gets no longer default for the others.
        let has_part = snapshots.is_some() || versions.is_some() || changes.is_some();
        let period = self.backup_keep.or_else(|| (has_url && !has_part).then_some(PERIOD));

        let keep = |given: Option<usize>, default: usize| match (given, self.backup_keep) {
            (Some(count), _) => Keep { count: newest(count), period: Duration::ZERO },
            (None, Some(period)) => Keep { count: 0, period },
            (None, None) => Keep { count: default, period: period.unwrap_or_default() },
        };
        let hours = changes.unwrap_or(CHANGES).as_secs() / 3600;
        let hourly = usize::try_from(hours).unwrap_or(usize::MAX).max(HOURLY_VERSIONS_MIN);
        Retention {
            snapshots: keep(snapshots, COUNT),
            versions: keep(versions, if has_url { hourly } else { COUNT }),
            duration: changes.or(period).unwrap_or(CHANGES),
        }
    }
}

impl Places {
    /// A warning if these flags of a command ask for another retention than is `in_effect`.
    pub fn unused_retention(&self, in_effect: &SnapshotFlags) -> Option<String> {
        let count = self.volumes.volume_backup_retention?;
        (newest(count) != in_effect.retention().versions.count).then(|| {
            format!(
                "--volume-backup-retention {count} has no effect: the cluster's retention stays in \
                 effect; only `up` changes it"
            )
        })
    }
}

/// The number of entries that a flag's count keeps.
fn newest(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}
