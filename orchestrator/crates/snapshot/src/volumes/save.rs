//! `snapshot save`, where volumes are backed up: first these, then the snapshot that names them.

use std::path::Path;

use anyhow::ensure;
use jiff::Timestamp;

use super::{beside_up, default_spare, describe, is_up_running, of_command, print, stop};
use crate::Save;
use backup::archive::Manifest;
use tasks::Tasks;
use volume_backup::volume::Origin;
use volume_backup::{Backups, Run};

/// What has become of the volumes of a snapshot that is saved.
pub(crate) struct Saved {
    /// The size of the snapshot's file.
    pub(crate) size: u64,
    failures: Vec<String>,
}

impl Saved {
    /// Fails unless all volumes are backed up.
    pub(crate) fn ensure_complete(&self) -> anyhow::Result<()> {
        let failures = self.failures.join("; ");
        ensure!(failures.is_empty(), "the snapshot is saved, but {failures}");
        Ok(())
    }
}

/// Saves the snapshot at `path`. A volume that fails does not stop that.
pub(crate) async fn save_with_volumes(
    args: &Save,
    manifest: Manifest,
    path: &Path,
) -> anyhow::Result<Saved> {
    let data_dir = args.target.data_dir()?;
    let write = async |store: &store_client::Store, run: &Run| {
        let mut manifest = Manifest::new(&manifest.node, manifest.remote_store, Timestamp::now());
        manifest.volumes = run.versions();
        crate::write(args, store, manifest, path).await
    };
    if !is_up_running(&data_dir) {
        let saved = args.target.with_store(async |store| {
            let backups = of_command(&args.places, &data_dir, store.clone())?;
            let run = back_up(&backups, &data_dir).await?;
            let written = write(store, &run).await;
            finish(&backups, run, written, &data_dir, path).await
        });
        return Box::pin(saved).await;
    }
    // As `up` does, it takes the maintenance lock only after the lock of the backups.
    let tasks = Tasks::new();
    let backups = beside_up(&args.target, &args.places, &tasks).await?;
    let run = back_up(&backups, &data_dir).await?;
    let written = Box::pin(args.target.with_store(async |store| write(store, &run).await)).await;
    let saved = finish(&backups, run, written, &data_dir, path).await;
    stop(&tasks).await;
    saved
}

async fn back_up(backups: &Backups, data_dir: &Path) -> anyhow::Result<Run> {
    backups.prepare().await?;
    let volumes = backups.volumes().await?;
    if backups.running.is_none() && !volumes.is_empty() {
        print("warning: `up` is stopped, so the snapshot names the last versions of the volumes")?;
    }
    Ok(backups.run(volumes, Origin::Snapshot, None, default_spare(backups, data_dir).await).await)
}

async fn finish(
    backups: &Backups,
    mut run: Run,
    written: anyhow::Result<u64>,
    data_dir: &Path,
    path: &Path,
) -> anyhow::Result<Saved> {
    let pinned = run.end(written.is_ok().then_some(path)).await;
    let size = written?;
    let mut failures = Vec::new();
    for outcome in &run.outcomes {
        print(&describe(outcome))?;
        failures
            .extend(outcome.error.as_ref().map(|_| format!("{} is not backed up", outcome.title)));
    }
    if let Err(error) = pinned {
        failures.push(format!("{error:#}"));
    } else if let Err(error) = backups.prune(default_spare(backups, data_dir).await).await {
        print(&format!("warning: {error:#}"))?;
    }
    Ok(Saved { size, failures })
}
