//! The flags of the store's continuous backup, and of a start that restores from one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use super::Places;
use bucket::Location;

/// A request that hangs holds up all later changes.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(30);

/// Flags of `up`.
#[derive(Debug, Clone, Default, clap::Args, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ContinuousFlags {
    /// Save every change of the store within seconds, in store/ below the snapshots' bucket or
    /// folder, so that any moment can be restored [default: true with --backup-url]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    pub(super) continuous_backup: Option<bool>,
    /// How far back the objects can be restored, in place of --backup-keep [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = super::retention::period, hide = true)]
    pub(super) continuous_backup_retention: Option<Duration>,
    /// When all machines are lost: restore the cluster from this folder or s3://BUCKET/FOLDER,
    /// unless the data directory holds one. New backups go to a timeline of their own there, or to
    /// --backup-url
    #[arg(long, value_name = "PLACE")]
    #[serde(skip)]
    pub restore_from: Option<PathBuf>,
    /// The revision to restore, or the time, such as 10m, 15:04 or 2026-01-02T15:04:05Z [default:
    /// the newest moment]
    #[arg(long, value_name = "MOMENT", requires = "restore_from")]
    #[serde(skip)]
    pub restore_to: Option<String>,
    /// The timeline to restore, as `snapshot ls` names it, if several clusters have written there
    #[arg(long, value_name = "NAME", requires = "restore_from")]
    #[serde(skip)]
    pub restore_timeline: Option<String>,
}

impl ContinuousFlags {
    pub(super) fn check(&self, is_store_remote: bool) -> anyhow::Result<()> {
        ensure!(
            !is_store_remote || self.restore_from.is_none(),
            "--restore-from restores into the embedded store; leave out --store-endpoints"
        );
        ensure!(
            !is_store_remote || self.continuous_backup != Some(true),
            "--continuous-backup is for the embedded store; a `store` at --store-endpoints has its \
             own flag, --backup-url"
        );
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

    /// The path or URL of [`Self::location`], which a machine without credentials knows too.
    pub fn url(&self, data_dir: &Path) -> anyhow::Result<String> {
        if !self.has_s3() {
            return Ok(Location::folder(self.folder(data_dir)?).url(""));
        }
        let parts = [&self.etcd_s3_bucket, &self.etcd_s3_folder].into_iter().flatten();
        let parts = parts.map(|part| part.trim_matches('/')).filter(|part| !part.is_empty());
        Ok(format!("s3://{}/", Vec::from_iter(parts).join("/")))
    }

    /// [`Self::location`], for the small and urgent files of the continuous backup.
    pub fn location_of_changes(&self, data_dir: &Path) -> anyhow::Result<Location> {
        let etcd_s3_timeout = self.etcd_s3_timeout.or(Some(CHANGES_TIMEOUT));
        Self { etcd_s3_timeout, ..self.clone() }.location(data_dir)
    }

    /// The folder at a path or at `s3://BUCKET/FOLDER`, reached as these flags say.
    pub fn location_at(&self, place: &Path) -> anyhow::Result<Location> {
        let mut places = self.clone();
        places.point_to(place)?;
        places.location(place)
    }

    /// Has backups go to `place`, whichever the other flags name.
    pub(super) fn point_to(&mut self, place: &Path) -> anyhow::Result<()> {
        self.etcd_s3 = Some(false);
        self.etcd_s3_bucket = None;
        self.etcd_s3_folder = None;
        if !place.starts_with("s3:") {
            self.etcd_snapshot_dir = None;
        }
        self.default_to(place)
    }

    /// Fills in from `place` what the other flags leave open.
    pub(super) fn default_to(&mut self, place: &Path) -> anyhow::Result<()> {
        let Some(url) = place.to_str().and_then(|place| place.strip_prefix("s3://")) else {
            if !self.has_s3() {
                self.etcd_snapshot_dir.get_or_insert_with(|| place.to_owned());
            }
            return Ok(());
        };
        let (bucket, folder) = url.split_once('/').unwrap_or((url, ""));
        ensure!(super::is_plain_name(bucket), "a URL is s3://BUCKET/FOLDER, not s3://{url}");
        self.etcd_s3 = Some(true);
        if self.etcd_s3_bucket.get_or_insert_with(|| bucket.to_owned()) == bucket {
            self.etcd_s3_folder.get_or_insert_with(|| folder.trim_end_matches('/').to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::super::SnapshotFlags;
    use super::*;

    /// Where these flags send the continuous backup.
    fn place(flags: &str, is_store_remote: bool) -> Result<Option<String>, String> {
        let line = format!("up --etcd-s3-access-key a --etcd-s3-secret-key b {flags}");
        let grammar = SnapshotFlags::augment_args(clap::Command::new("up"));
        let matches = grammar.try_get_matches_from(line.split_whitespace());
        let flags = matches.and_then(|matches| SnapshotFlags::from_arg_matches(&matches));
        let flags = flags.map_err(|error| error.to_string())?;
        flags.check("/data".as_ref(), is_store_remote).map_err(|error| format!("{error:#}"))?;
        let flags = flags.proposed("/data".as_ref()).expect("it was checked");
        let location = flags.places.location(Path::new("/data")).expect("it was checked");
        Ok(flags.is_continuous().then(|| location.url("x")))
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
            ("--restore-from s3://b/f --backup-url /drill", "/drill/x"),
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
            ("--backup-keep 30", false, "such as 36h"),
            ("--backup-keep 30d", false, "needs --backup-url"),
            ("--continuous-backup-retention 0", false, "such as 36h"),
            ("--continuous-backup-retention 1h", false, "needs --continuous-backup"),
            ("--continuous-backup --etcd-disable-snapshots --etcd-s3", false, "--etcd-s3-bucket"),
        ] {
            let error = place(flags, is_store_remote).expect_err(flags);
            assert!(error.contains(expected), "{flags}: {error}");
        }
    }
}
