//! What `up` does for the volumes' backups besides its snapshots: their metrics, their own schedule,
//! and bringing back pushed images after a restore.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;

use super::{of_up, spare};
use crate::scheduled::disk_thresholds;
use api::schedule::Schedule;
use backup::schedule::Ledger;
use base::backoff::Backoff;
use flags::config::Config;
use kubelet::eviction::Amount;
use master_runtime::Context;
use tasks::Tasks;
use volume_backup::volume::Origin;
use volume_backup::{Backups, images};

const LEDGER: &str = "volume-backup-schedule.json";
/// A sleep does not notice a suspend or a change of the clock.
const SLEEP_MAX: Duration = Duration::from_secs(60);
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_mins(10);

struct Background {
    backups: Backups,
    data_dir: PathBuf,
    thresholds: Vec<Amount>,
}

/// Does nothing unless backups are on. It reads the record of a restore, so it comes before the
/// mover, which removes that.
#[tasks::boxed]
pub async fn start_volume_backups(
    config: &Config,
    context: &Context,
    tasks: &Tasks,
    root: &Tasks,
) -> anyhow::Result<()> {
    if !config.flags.snapshots.places.has_volumes() {
        return Ok(());
    }
    let backups = match of_up(config, context) {
        Ok(Some(backups)) => backups,
        Ok(None) => return Ok(()),
        // Without any schedule, the flags of S3 have never kept `up` from starting.
        Err(error) => {
            logging::warn!("volumes cannot be backed up or restored: {error:#}");
            return Ok(());
        }
    };
    volume_backup::export_metrics(context);
    let marked = images::mark_if_restored(&backups.images_folder, context.registry.store()).await;
    let lacks_images = marked.inspect_err(|error| logging::warn!("pushed images: {error:#}"));
    let eviction = config.flags.node.resources.build()?.eviction;
    let thresholds = if config.has_node() { disk_thresholds(&eviction) } else { Vec::new() };
    let background = Background { backups, data_dir: config.data_dir.clone(), thresholds };
    let (schedule, stop) = (config.flags.snapshots.volume_schedule()?, tasks.token());
    let lacks_images = lacks_images.unwrap_or(false);
    tasks.spawn("volume backups", root, async move {
        stop.run_until_cancelled(Box::pin(background.run(schedule, lacks_images))).await;
        stop.cancelled().await;
        anyhow::Ok(())
    });
    Ok(())
}

impl Background {
    async fn run(self, schedule: Option<Schedule>, lacks_images: bool) {
        if let Err(error) = self.backups.prepare().await {
            logging::debug!("the secret of the backups is left to the first of them: {error:#}");
        }
        let images = async {
            if lacks_images {
                self.restore_images().await;
            }
        };
        let volumes = async {
            if let Some(schedule) = &schedule {
                self.follow(schedule).await;
            }
        };
        tokio::join!(images, volumes);
    }

    async fn restore_images(&self) {
        let Backups { images_folder, place, registry, .. } = &self.backups;
        let spare = crate::scheduled::spare_bytes(&self.data_dir, &self.data_dir, &self.thresholds);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while let Err(error) = images::restore(images_folder, place, registry.store(), spare).await
        {
            logging::warn!("cannot restore the pushed images: {error:#}");
            backoff.wait().await;
        }
    }

    /// Never returns. A volume that fails is tried again at the next time.
    async fn follow(&self, schedule: &Schedule) {
        let stored = tokio::fs::read(self.data_dir.join(LEDGER)).await.unwrap_or_default();
        let stored = serde_json::from_slice(&stored).ok();
        let mut ledger = stored.unwrap_or_else(|| Ledger::new(Timestamp::now()));
        loop {
            if let Err(error) = self.write(&ledger).await {
                logging::warn!("{error:#}");
            }
            while let pause = ledger.until_due(schedule, Timestamp::now())
                && !pause.is_zero()
            {
                tokio::time::sleep(pause.min(SLEEP_MAX)).await;
            }
            if let Err(error) = self.turn(ledger.reuse_since(schedule, Timestamp::now())).await {
                logging::error!("a scheduled backup of volumes failed: {error:#}");
            }
            ledger.ran(Timestamp::now());
        }
    }

    async fn turn(&self, reuse_since: Timestamp) -> anyhow::Result<()> {
        let spare = spare(&self.backups, &self.data_dir, &self.thresholds).await;
        let volumes = self.backups.volumes().await?;
        let mut run = self.backups.run(volumes, Origin::Schedule, Some(reuse_since), spare).await;
        run.end(None).await?;
        self.backups.prune(spare).await
    }

    async fn write(&self, ledger: &Ledger) -> anyhow::Result<()> {
        let (path, text) = (self.data_dir.join(LEDGER), serde_json::to_vec_pretty(ledger)?);
        let write = move || {
            base::file::write_atomic(&path, &text, 0o600)
                .with_context(|| format!("cannot write {}", path.display()))
        };
        tokio::task::spawn_blocking(write).await?
    }
}
