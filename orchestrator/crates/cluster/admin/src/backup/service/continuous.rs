//! The continuous backup inside `up`. The embedded store saves its changes itself. This starts and
//! stops that, adds the snapshots with the keys, and reports how both are going.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use backup_state::catalog::{Catalog, Heartbeat};
use volume_copies::backup::Backups;

use super::changes::beat_after_changes;
use super::keys::{self, KeySnapshots};
use super::{RETRY_MIN, Run, Service};
use crate::datastore::backend::Backend;
use crate::datastore::continuous::{Backup, LAG_MAX, LAG_NORMAL, Report};

const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// What the backups' task shares with the task that holds the store.
#[derive(Default)]
pub(super) struct State {
    /// Where the store is to save its changes, and the catalog that lists them.
    wanted: watch::Sender<Option<(Backup, Catalog)>>,
    keys: Mutex<keys::State>,
    is_failing: AtomicBool,
}

impl State {
    pub(super) fn stop(&self) {
        self.wanted.send_if_modified(|wanted| wanted.take().is_some());
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Relaxed)
    }
}

impl Run<'_> {
    /// Has the store save its changes until [`State::stop`], and saves the keys that they need.
    #[tasks::boxed]
    pub(super) async fn save_continuously(&self, backups: &Backups, catalog: &Catalog) -> ! {
        let locate = || {
            let place = self.master.flags.places.location_of_changes(&self.master.data_dir)?;
            Ok(place
                .leaving_free(backups.spare_bytes)
                .encrypted(backups.place.writing_passphrase()?))
        };
        let place = loop {
            let located = locate();
            self.service.note_result("save the store's changes", &located);
            match located {
                Ok(place) => break place,
                Err(_) => sleep(RETRY_MIN).await,
            }
        };

        let state = &self.service.continuous;
        *state.keys.lock() = keys::State::Saving;
        let backup = Backup { place, retention: backups.policy.retention.duration };
        state.wanted.send_replace(Some((backup, catalog.clone())));
        KeySnapshots { run: self, place: &backups.place.location, catalog }.run(&state.keys).await
    }
}

impl Service {
    /// Keeps the embedded store's backup as the settings have it. It runs beside the components, and
    /// leaves the backup on when they stop, so that their last changes are saved.
    #[tasks::boxed]
    pub async fn drive_store(&self, backend: &Backend) -> ! {
        let mut wanted = self.continuous.wanted.subscribe();
        loop {
            let now = wanted.borrow_and_update().clone();
            backend.set_backup(now.as_ref().map(|(backup, _)| backup)).await;

            let report = async {
                if let Some((backup, catalog)) = &now {
                    self.report_changes(backend, backup, catalog).await;
                }
                self.continuous.is_failing.store(false, Relaxed);
                while Report::withdraw(&self.store, &self.config.node_name).await.is_err() {
                    sleep(RETRY_MIN).await;
                }
                std::future::pending().await
            };
            let beat = async {
                let Some((_, catalog)) = &now else { return std::future::pending().await };
                beat_after_changes(backend, catalog).await
            };
            tokio::select! {
                never = report => return never,
                never = beat => return never,
                _ = wanted.changed() => {}
            }
        }
    }

    /// Keeps this master's report in the store. While all is well it does not change.
    async fn report_changes(&self, backend: &Backend, backup: &Backup, catalog: &Catalog) -> ! {
        let mut published: Option<Report> = None;
        let mut listed_timeline = None;
        let mut gaps = backend.backup_status().map_or(0, |status| status.gaps);
        let mut gap_at = None;
        loop {
            // A restore finds the changes by the catalog, so they count as saved once it names them.
            let status = backend.backup_status().unwrap_or_default();
            if status.timeline != listed_timeline
                && record_in_catalog(catalog, status.timeline.as_ref()).await.is_ok()
            {
                listed_timeline.clone_from(&status.timeline);
            }
            let is_restorable = status.saved.is_some() && status.timeline == listed_timeline;
            let is_behind = status.is_writer && (status.lag > LAG_NORMAL || !is_restorable);

            // The rounding of this time must not count as a change.
            let since = Timestamp::now().checked_sub(status.lag).unwrap_or_default().as_second();
            let known = published.as_ref().and_then(|last| last.behind_since);
            let since = known.filter(|known| known.abs_diff(since) <= 1).unwrap_or(since);

            if status.gaps > gaps {
                gaps = status.gaps;
                gap_at = Some(Timestamp::now().as_second());
            }

            let keys = self.continuous.keys.lock().clone();
            let now = Report {
                place: backup.place.url(""),
                is_writer: status.is_writer,
                behind_since: is_behind.then_some(since),
                gap_at,
                error: status.error,
                has_keys: keys == keys::State::Saved,
                keys_error: if let keys::State::Failed(why) = keys { Some(why) } else { None },
            };

            let is_stuck = is_behind && (now.error.is_some() || status.lag > LAG_MAX);
            self.continuous.is_failing.store(is_stuck || now.keys_error.is_some(), Relaxed);
            if published.as_ref() != Some(&now) {
                match now.publish(&self.store, &self.config.node_name).await {
                    Ok(()) => published = Some(now),
                    Err(error) => logging::debug!("cannot report on the backup: {error:#}"),
                }
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}

/// Records in the catalog which of the store's timelines gets the changes now.
async fn record_in_catalog(catalog: &Catalog, changes: Option<&String>) -> anyhow::Result<()> {
    let Some(changes) = changes else { return Ok(()) };
    let make_last = |next: &mut Heartbeat| {
        next.changes.retain(|earlier| earlier != changes);
        next.changes.push(changes.clone());
    };
    // A place that hangs must not hold up the report that says so.
    tokio::time::timeout(LAG_NORMAL, catalog.advance(&make_last)).await?.map(drop)
}
