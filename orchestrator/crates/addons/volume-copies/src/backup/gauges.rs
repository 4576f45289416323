//! The metrics of backups. They are read from the store, so every master has them, whichever
//! process has made the backup.

use std::sync::OnceLock;

use jiff::Timestamp;
use parking_lot::Mutex;

use controller_runtime::view::PersistentVolume;
use controller_runtime::{Cache, Context};
use metrics::{Collect, Page};

use crate::backup::coverage::{Finding, Health, Subject};
use crate::backup::volume::{FAILURE, LAST_BACKUP};

#[derive(Default)]
struct Gauges {
    volumes: OnceLock<Cache<PersistentVolume>>,
    findings: Mutex<Vec<Finding>>,
}

/// Adds the gauges to the metrics of `context`, and updates them with what `status` would show.
pub fn export_metrics(context: &Context, findings: Vec<Finding>) {
    let gauges = context.metrics().get::<Gauges>();
    if !findings.is_empty() {
        gauges.volumes.get_or_init(|| context.separate().caches.get());
    }
    *gauges.findings.lock() = findings;
}

impl Collect for Gauges {
    fn collect(&self, page: &mut Page) {
        let findings = self.findings.lock();
        if findings.is_empty() {
            return;
        }

        for subject in [Subject::Objects, Subject::Volumes, Subject::Images] {
            let problems =
                findings.iter().filter(|it| it.subject == subject && it.health == Health::Problem);
            page.sample(
                "orchestrator_backup_problems",
                &[("subject", subject.name())],
                problems.count() as f64,
            );
        }

        for volume in self.volumes.get().map(Cache::list).unwrap_or_default() {
            let last =
                volume.meta.annotation(LAST_BACKUP).and_then(|it| it.parse::<Timestamp>().ok());
            let has_failed = volume.meta.annotation(FAILURE).is_some();
            let Some(claim) = volume.claim() else { continue };
            if last.is_none() && !has_failed {
                continue;
            }

            let labels = [
                ("namespace", claim.namespace.as_deref().unwrap_or_default()),
                ("persistentvolumeclaim", &*claim.name),
                ("persistentvolume", &*volume.meta.name),
            ];
            page.sample("orchestrator_volume_backup_failed", &labels, f64::from(has_failed));
            if let Some(last) = last {
                page.sample(
                    "orchestrator_volume_backup_last_success_timestamp_seconds",
                    &labels,
                    last.as_second() as f64,
                );
            }
        }
    }
}
