//! The metrics of backups. They are read from the volumes, so every master has them, whichever
//! process has made the backup.

use std::sync::OnceLock;

use jiff::Timestamp;

use crate::volume::{FAILURE, LAST_BACKUP};
use controller_runtime::view::PersistentVolume;
use controller_runtime::{Cache, Context};
use metrics::{Collect, Page};

#[derive(Default)]
struct Gauges(OnceLock<Cache<PersistentVolume>>);

/// Adds them to the metrics of `context`.
pub fn export_metrics(context: &Context) {
    context.metrics().get::<Gauges>().0.get_or_init(|| context.separate().caches.get());
}

impl Collect for Gauges {
    fn collect(&self, page: &mut Page) {
        for volume in self.0.get().map(Cache::list).unwrap_or_default() {
            let last =
                volume.meta.annotation(LAST_BACKUP).and_then(|it| it.parse::<Timestamp>().ok());
            let has_failed = volume.meta.annotation(FAILURE).is_some();
            let Some(claim) = volume.claim().filter(|_| last.is_some() || has_failed) else {
                continue;
            };
            let labels = [
                ("namespace", claim.namespace.as_deref().unwrap_or_default()),
                ("persistentvolumeclaim", &*claim.name),
                ("persistentvolume", &*volume.meta.name),
            ];
            let help = "1 if the last backup of a volume has failed";
            page.sample("orchestrator_volume_backup_failed", help, &labels, f64::from(has_failed));
            if let Some(last) = last {
                page.sample(
                    "orchestrator_volume_backup_last_success_timestamp_seconds",
                    "Time of the newest version of a volume",
                    &labels,
                    last.as_second() as f64,
                );
            }
        }
    }
}
