//! Keeps this master's report in the store, for `status`, and the same findings in its metrics.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use backup_state::settings::Local;
use flags::snapshots::SnapshotFlags;
use volume_copies::backup::coverage::{Coverage, Finding, Health, Subject};
use volume_copies::backup::{Facts, Report, export_metrics};

use super::{Run, Service};
use crate::backup::master::Master;
use crate::datastore::continuous;

const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const METRICS_INTERVAL: Duration = Duration::from_secs(15);

impl Service {
    /// Records why an activity fails, or with `None` that it works. A new failure is logged.
    pub(super) fn note(&self, activity: &str, failure: Option<String>) {
        let failures = &mut self.report.lock().failures;
        let Some(cause) = failure else {
            failures.remove(activity);
            return;
        };
        if !failures.contains_key(activity) {
            logging::warn!("cannot {activity}: {}", advice::with_missing_flags(&cause));
        }
        failures.insert(activity.to_owned(), cause);
    }

    pub(super) fn note_result<T>(&self, activity: &str, result: &anyhow::Result<T>) {
        self.note(activity, result.as_ref().err().map(|error| format!("{error:#}")));
    }

    /// Begins the report for these settings.
    pub(super) fn reset_report(&self, master: &Master, local: &Local) -> Report {
        let mut report = Report { overruled: SnapshotFlags::overruled(local), ..Report::default() };
        if master.flags.has_place() {
            report.place = master.flags.places.url(&master.data_dir).unwrap_or_default();
            report.has_schedule =
                matches!(master.flags.schedule(master.is_store_remote), Ok(Some(_)));
        }
        self.report.lock().clone_from(&report);
        report
    }

    /// Replaces what an earlier run of this master has left in the store.
    pub(super) async fn reset_reports(&self, master: &Master, local: &Local) -> anyhow::Result<()> {
        self.reset_report(master, local).publish(&self.store, &master.name).await?;
        continuous::Report::withdraw(&self.store, &master.name).await
    }
}

impl Run<'_> {
    #[tasks::boxed]
    pub(super) async fn publish_reports(&self) -> ! {
        let mut published = None;
        let mut measured = Instant::now();
        loop {
            let mut report = self.service.report.lock().clone();
            report.images_failure = self.volumes.images_failure();
            if published.as_ref() != Some(&report) || measured.elapsed() > METRICS_INTERVAL {
                match self.publish(&report).await {
                    // A cluster without backups stays idle.
                    Ok(()) if self.sources.is_empty() => return std::future::pending().await,
                    Ok(()) => published = Some(report),
                    Err(error) => logging::debug!("cannot report on the backups: {error:#}"),
                }
                measured = Instant::now();
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// Writes the report to the store, and updates the metrics.
    async fn publish(&self, report: &Report) -> anyhow::Result<()> {
        report.publish(&self.service.store, &self.master.name).await?;

        let mut findings = Vec::new();
        if self.master.flags.has_place() {
            let coverage = Coverage {
                place: &report.place,
                policy: &self.master.flags.policy(self.master.is_store_remote)?,
                facts: &Facts::read(&self.context.registry, report.place_id.as_deref()).await?,
                reports: &[(self.master.name.clone(), report.clone())].into(),
                now: Timestamp::now(),
            };
            findings = coverage.findings();
        }
        if self.service.continuous.is_failing() {
            let text = "the continuous backup fails".to_owned();
            findings.push(Finding { subject: Subject::Objects, health: Health::Problem, text });
        }
        export_metrics(self.context, findings);
        Ok(())
    }
}
