//! The flags of the store's continuous backup, and of a start that restores from one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use super::{Places, SnapshotFlags};
use bucket::Location;

const RETENTION: Duration = Duration::from_hours(24);
/// A request that hangs holds up all later changes.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(30);

/// Flags of `up`.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ContinuousFlags {
    /// Save every change of the store within seconds, in store/ below the snapshots' bucket or
    /// folder, so that any moment can be restored. Give it to every master
    #[arg(long)]
    continuous_backup: bool,
    /// How far back a restore can go [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    continuous_backup_retention: Option<Duration>,
    /// When all machines are lost: restore the cluster from this folder or s3://BUCKET/FOLDER,
    /// unless the data directory holds one, and go on backing up there
    #[arg(long, value_name = "PLACE")]
    pub restore_from: Option<PathBuf>,
    /// The revision to restore, or the time, such as 10m, 15:04 or 2026-01-02T15:04:05Z [default:
    /// the newest moment]
    #[arg(long, value_name = "MOMENT", requires = "restore_from")]
    pub restore_to: Option<String>,
    /// The timeline to restore, as `snapshot ls` names it, if several clusters have written there
    #[arg(long, value_name = "NAME", requires = "restore_from")]
    pub restore_timeline: Option<String>,
}

fn retention(text: &str) -> Result<Duration, &'static str> {
    let duration = base::duration::parse(text).filter(|duration| !duration.is_zero());
    duration.ok_or("expected a duration such as 36h or 30d")
}

impl ContinuousFlags {
    /// How long changes are kept; `None` if the store is not backed up continuously.
    pub fn retention(&self) -> Option<Duration> {
        let is_on = self.continuous_backup || self.restore_from.is_some();
        is_on.then(|| self.continuous_backup_retention.unwrap_or(RETENTION))
    }
}

#[doc(hidden)]
impl SnapshotFlags {
    /// Validates the flags of this file, and has backups go to the place of `--restore-from`,
    /// unless other flags name one.
    pub fn resolve(&mut self, is_store_remote: bool) -> anyhow::Result<()> {
        let ContinuousFlags { continuous_backup, restore_from, .. } = &self.continuous;
        ensure!(
            !is_store_remote || restore_from.is_none(),
            "--restore-from restores into the embedded store; leave out --store-endpoints"
        );
        ensure!(
            !(is_store_remote && *continuous_backup),
            "--continuous-backup is for the embedded store; a `store` at --store-endpoints has its \
             own flag, --backup-url"
        );
        if let Some(source) = restore_from {
            self.places.default_to(source).context("--restore-from")?;
        }
        if self.continuous.retention().is_some() {
            self.places.bucket()?;
        } else if self.continuous.continuous_backup_retention.is_some() {
            bail!("--continuous-backup-retention needs --continuous-backup");
        }
        Ok(())
    }
}

impl Places {
    /// Where backups go: the bucket, or without S3 the folder.
    pub fn location(&self, data_dir: &Path) -> anyhow::Result<Location> {
        match self.bucket()? {
            Some(bucket) => Ok(bucket.into()),
            None => self.folder(data_dir).map(Location::folder),
        }
    }

    /// [`Self::location`], for the small and urgent files of the continuous backup.
    pub fn location_of_changes(&self, data_dir: &Path) -> anyhow::Result<Location> {
        let etcd_s3_timeout = self.etcd_s3_timeout.or(Some(CHANGES_TIMEOUT));
        Self { etcd_s3_timeout, ..self.clone() }.location(data_dir)
    }

    /// The folder at a path or at `s3://BUCKET/FOLDER`, reached as these flags say.
    pub fn location_at(&self, place: &Path) -> anyhow::Result<Location> {
        let mut places = Self {
            etcd_snapshot_dir: None,
            etcd_s3_bucket: None,
            etcd_s3_folder: None,
            etcd_s3: false,
            ..self.clone()
        };
        places.default_to(place)?;
        places.location(place)
    }

    fn default_to(&mut self, place: &Path) -> anyhow::Result<()> {
        let Some(url) = place.to_str().and_then(|place| place.strip_prefix("s3://")) else {
            self.etcd_snapshot_dir.get_or_insert_with(|| place.to_owned());
            return Ok(());
        };
        let (bucket, folder) = url.split_once('/').unwrap_or((url, ""));
        ensure!(super::is_plain_name(bucket), "a URL is s3://BUCKET/FOLDER, not s3://{url}");
        self.etcd_s3 = true;
        if self.etcd_s3_bucket.get_or_insert_with(|| bucket.to_owned()) == bucket {
            self.etcd_s3_folder.get_or_insert_with(|| folder.trim_end_matches('/').to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    /// Where these flags send the continuous backup.
    fn place(flags: &str, is_store_remote: bool) -> Result<Option<String>, String> {
        let line = format!("up --etcd-s3-access-key a --etcd-s3-secret-key b {flags}");
        let grammar = SnapshotFlags::augment_args(clap::Command::new("up"));
        let matches = grammar.try_get_matches_from(line.split_whitespace());
        let flags = matches.and_then(|matches| SnapshotFlags::from_arg_matches(&matches));
        let mut flags = flags.map_err(|error| error.to_string())?;
        flags.resolve(is_store_remote).map_err(|error| format!("{error:#}"))?;
        let location = flags.places.location(Path::new("/data")).expect("it was checked");
        Ok(flags.continuous.retention().map(|_| location.url("x")))
    }

    #[test]
    fn backups_go_on_where_the_restore_came_from_unless_flags_name_a_place() {
        assert_eq!(place("", false), Ok(None));
        for (flags, expected) in [
            ("--continuous-backup", "/data/snapshots/x"),
            ("--continuous-backup --etcd-s3 --etcd-s3-bucket b", "s3://b/x"),
            ("--restore-from s3://b", "s3://b/x"),
            ("--restore-from s3://b/f/g/", "s3://b/f/g/x"),
            ("--restore-from s3://b/f --etcd-s3-folder drill", "s3://b/drill/x"),
            ("--restore-from s3://b/f --etcd-s3-bucket c", "s3://c/x"),
            ("--restore-from /mnt/f", "/mnt/f/x"),
        ] {
            assert_eq!(place(flags, false), Ok(Some(expected.to_owned())), "{flags}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (flags, is_store_remote, expected) in [
            ("--continuous-backup", true, "its own flag, --backup-url"),
            ("--restore-from /f", true, "leave out --store-endpoints"),
            ("--restore-from s3:///f", false, "s3://BUCKET/FOLDER"),
            ("--restore-to 10m", false, "--restore-from"),
            ("--continuous-backup-retention 0", false, "such as 36h"),
            ("--continuous-backup-retention 1h", false, "needs --continuous-backup"),
            ("--continuous-backup --etcd-disable-snapshots --etcd-s3", false, "--etcd-s3-bucket"),
        ] {
            let error = place(flags, is_store_remote).expect_err(flags);
            assert!(error.contains(expected), "{flags}: {error}");
        }
    }
}
