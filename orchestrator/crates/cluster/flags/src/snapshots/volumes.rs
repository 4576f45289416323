//! The flags of the volumes' backups.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use api::schedule::Schedule;
use bucket::Location;
use bucket::encryption::Passphrase;
use host::absolute;
use volume_copies::backup::{Place, Protection};

use super::{Places, SnapshotFlags, is_none, parse_schedule};

/// With `--backup-url`, a lost disk costs at most an hour of writes.
const HOURLY: &str = "@hourly";

/// The flags of volume backups that `up`, `snapshot` and `volume` share.
#[derive(Debug, Clone, Default, clap::Args, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(super) struct VolumeFlags {
    /// Back up the volumes of the default class, and pushed images [default: true with --backup-url
    /// or --etcd-snapshot-dir]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    volume_backups: Option<bool>,
    /// File with a passphrase that encrypts all backups, or `none`; keep a copy elsewhere
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(super) backup_passphrase_file: Option<PathBuf>,
    /// File with a passphrase that encrypts only volumes and images; snapshots, with all keys and
    /// Secrets, stay readable
    #[arg(long, value_name = "FILE", hide = true)]
    #[serde(skip)]
    pub(super) volume_backup_passphrase_file: Option<PathBuf>,
    /// Backups that `up` keeps of each volume, in place of --backup-keep; scheduled ones and those
    /// of `volume backup` are counted separately. 0 keeps all [default: with --backup-url one for
    /// each hour of --continuous-backup-retention, at least 24; else 5]
    #[arg(long, value_name = "COUNT", hide = true)]
    pub(super) volume_backup_retention: Option<usize>,
    /// The file of either flag. The cluster keeps only what it encrypts.
    #[arg(skip)]
    pub(super) passphrase_file: Option<PathBuf>,
    #[arg(skip)]
    pub(super) encrypt_everything: Option<bool>,
    #[arg(skip)]
    pub(super) encrypt_volumes: Option<bool>,
}

impl VolumeFlags {
    /// Fails if the passphrase that a flag names cannot be read.
    pub(super) fn check_passphrase(&self) -> anyhow::Result<()> {
        for (flag, file) in [
            ("--backup-passphrase-file", &self.backup_passphrase_file),
            ("--volume-backup-passphrase-file", &self.volume_backup_passphrase_file),
        ] {
            if let Some(file) = file.as_deref().filter(|file| !is_none(file)) {
                Passphrase::read(file).context(flag)?;
            }
        }
        Ok(())
    }

    fn protection(&self) -> Protection {
        match (self.encrypt_everything, self.encrypt_volumes) {
            (Some(true), _) => Protection::Everything,
            (_, Some(true)) => Protection::Volumes,
            _ => Protection::Nothing,
        }
    }
}

impl Places {
    /// Whether volumes and images are backed up.
    pub fn has_volumes(&self) -> bool {
        self.volumes.volume_backups.unwrap_or_else(|| self.is_named())
    }

    /// Where backups go.
    pub fn place(&self, data_dir: &Path) -> anyhow::Result<Place> {
        self.place_in(self.location(data_dir)?, data_dir)
    }

    /// Another folder of snapshots, with the passphrase of these flags.
    pub fn place_in(&self, location: Location, data_dir: &Path) -> anyhow::Result<Place> {
        let passphrase_file = self.volumes.passphrase_file.clone();
        if let Some(file) = &passphrase_file {
            let is_drop_in = file.parent().is_some_and(|it| it.ends_with("config.yaml.d"));
            ensure!(
                !is_drop_in && !file.starts_with(absolute(data_dir)?),
                "the passphrase file {} might get into a snapshot; keep it outside the data \
                 directory and config.yaml.d",
                file.display()
            );
        }
        Ok(Place::new(location, self.volumes.protection(), passphrase_file))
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

impl SnapshotFlags {
    /// The volumes' own schedule, if they have one.
    pub(super) fn volume_schedule(&self) -> anyhow::Result<Option<Schedule>> {
        let default = (self.places.save_everything == Some(true)).then_some(HOURLY);
        match self.volume_backup_schedule_cron.as_deref().or(default) {
            Some(cron) if self.places.has_volumes() && !is_none(cron.as_ref()) => {
                parse_schedule("--volume-backup-schedule-cron", cron).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Refuses a schedule that would have no effect for lack of a place.
    pub(super) fn check_volume_schedule(&self, proposed: &Self) -> anyhow::Result<()> {
        let places = &proposed.places;
        ensure!(
            self.volume_backup_schedule_cron.is_none()
                || places.is_named()
                || places.volumes.volume_backups.is_some(),
            "--volume-backup-schedule-cron: volumes are not backed up; give --backup-url"
        );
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
            let place = places.place("/data".as_ref()).expect("valid");
            places
                .has_volumes()
                .then(|| places.restic_url(&place.location.below("volumes")).expect("valid"))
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
            let error = options(flags).check("/data".as_ref(), false).expect_err(flags);
            assert!(format!("{error:#}").contains(expected), "{flags}: {error}");
        }
    }
}
