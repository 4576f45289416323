//! The flags of the volumes' backups.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use super::{Places, RETENTION, SnapshotFlags, parse_schedule};
use api::schedule::Schedule;
use bucket::Location;
use host::absolute;
use volume_backup::Place;

const OFF: &str =
    "volumes are not backed up; give --etcd-s3, --etcd-snapshot-dir or --volume-backups";

/// Those that `up`, `snapshot` and `volume` share.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct VolumeFlags {
    /// Back up the volumes of the default class with each snapshot: to S3 if that is on, else to
    /// the folder [default: true with --etcd-s3 or --etcd-snapshot-dir]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    #[arg(hide_possible_values = true, help_heading = "Snapshots")]
    volume_backups: Option<bool>,
    /// A passphrase without which nobody reads these backups, not even with the snapshot; keep a
    /// copy elsewhere
    #[arg(long, value_name = "FILE", help_heading = "Snapshots")]
    volume_backup_passphrase_file: Option<PathBuf>,
    /// Versions to keep of those by `volume backup`, and of those by the volumes' own schedule; 0
    /// keeps all [default: 5]
    #[arg(long, value_name = "COUNT", help_heading = "Snapshots")]
    volume_backup_retention: Option<usize>,
}

impl Places {
    /// Whether volumes are backed up.
    pub fn has_volumes(&self) -> bool {
        let has_place = self.etcd_s3 || self.etcd_snapshot_dir.is_some();
        self.volumes.volume_backups.unwrap_or(has_place)
    }

    /// Where they go, if they are.
    pub fn volume_place(&self, data_dir: &Path) -> anyhow::Result<Option<Place>> {
        if !self.has_volumes() {
            return Ok(None);
        }
        self.volume_place_in(self.location(data_dir)?, data_dir).map(Some)
    }

    /// Those in another folder of snapshots, as a restore reads them.
    pub fn volume_place_in(&self, location: Location, data_dir: &Path) -> anyhow::Result<Place> {
        let file = self.volumes.volume_backup_passphrase_file.as_deref();
        let passphrase_file = file.map(absolute).transpose()?;
        if let Some(file) = &passphrase_file {
            let is_drop_in = file.parent().is_some_and(|it| it.ends_with("config.yaml.d"));
            ensure!(
                !is_drop_in && !file.starts_with(absolute(data_dir)?),
                "--volume-backup-passphrase-file {} might get into a snapshot; keep it outside the \
                 data directory and config.yaml.d",
                file.display()
            );
        }
        Ok(Place { location, passphrase_file })
    }

    /// The same, for a command that needs it.
    pub fn required_volume_place(&self, data_dir: &Path) -> anyhow::Result<Place> {
        self.volume_place(data_dir)?.context(OFF)
    }

    pub fn volume_retention(&self) -> usize {
        self.volumes.volume_backup_retention.unwrap_or(RETENTION)
    }

    /// A repository's location, as the program restic takes it.
    pub fn restic_url(&self, repository: &Location) -> anyhow::Result<String> {
        let url = repository.url("");
        let url = url.trim_end_matches('/');
        let Some(in_bucket) = url.strip_prefix("s3://") else { return Ok(url.to_owned()) };
        let server = self.endpoint()?.map_or_else(|| "s3.amazonaws.com".to_owned(), String::from);
        Ok(format!("s3:{}/{in_bucket}", server.trim_end_matches('/')))
    }
}

#[doc(hidden)]
impl SnapshotFlags {
    /// The volumes' own schedule, if they have one.
    pub fn volume_schedule(&self) -> anyhow::Result<Option<Schedule>> {
        let Some(cron) = &self.volume_backup_schedule_cron else { return Ok(None) };
        if self.places.volumes.volume_backups == Some(false) {
            return Ok(None);
        }
        ensure!(self.places.has_volumes(), "--volume-backup-schedule-cron: {OFF}");
        parse_schedule("--volume-backup-schedule-cron", cron).map(Some)
    }

    /// Validates the flags of volumes, and reads the passphrase.
    pub fn check_volumes(&self, data_dir: &Path) -> anyhow::Result<()> {
        if self.volume_schedule()?.is_some() || self.schedule(false)?.is_some() {
            self.places.volume_place(data_dir)?.as_ref().map_or(Ok(()), Place::check)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::options;

    const S3: &str = "--etcd-s3 --etcd-s3-bucket b --etcd-s3-access-key a --etcd-s3-secret-key s \
                      --etcd-s3-endpoint http://s3.test:9000 --etcd-s3-folder f";

    #[test]
    fn volumes_are_backed_up_once_a_place_is_named_or_on_request() {
        let place = |flags: &str| {
            let places = options(flags).places;
            let place = places.volume_place("/data".as_ref()).expect("valid")?;
            Some(places.restic_url(&place.location.below("volumes")).expect("valid"))
        };
        assert_eq!(place(""), None);
        assert_eq!(place("--etcd-snapshot-dir /mnt --volume-backups=false"), None);
        assert_eq!(place("--volume-backups").as_deref(), Some("/data/snapshots/volumes"));
        assert_eq!(place("--etcd-snapshot-dir /mnt").as_deref(), Some("/mnt/volumes"));
        let both = place(&format!("--etcd-snapshot-dir /mnt {S3}"));
        assert_eq!(both.as_deref(), Some("s3:http://s3.test:9000/b/f/volumes"));
    }

    #[test]
    fn mistakes_show_at_the_start() {
        for (flags, expected) in [
            ("--volume-backup-schedule-cron @hourly", "volumes are not backed up"),
            (
                "--volume-backups --volume-backup-schedule-cron x",
                "--volume-backup-schedule-cron \"x\"",
            ),
            ("--volume-backups --volume-backup-passphrase-file /data/pki/p", "get into a snapshot"),
            ("--volume-backups --volume-backup-passphrase-file /dev/null", "is empty"),
        ] {
            let error = options(flags).check_volumes("/data".as_ref()).expect_err(flags);
            assert!(error.to_string().contains(expected), "{flags}: {error}");
        }
    }
}
