//! From the flags of one start to the cluster's [settings](backup_state::settings), and from those back to
//! the flags that are in effect.
//!
//! | flags | are kept by |
//! |---|---|
//! | place, server, schedules, retention, and whether there is a passphrase | the cluster |
//! | credentials, and the paths of the CA and the passphrase | each machine |
//! | `--etcd-disable-snapshots`, `--restore-*` | nobody: they hold for one start |

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use backup_state::settings::{EVERYTHING, Local, PLACE, Values};
use host::absolute;

use super::retention::PARTS;
use super::shown::{flag_of, stored_name};
use super::{Places, SnapshotFlags, is_none};

const DIR: &str = "etcd-snapshot-dir";
const S3: &str = "etcd-s3";
const ENDPOINT: &str = "etcd-s3-endpoint";
pub(super) const CA: &str = "etcd-s3-endpoint-ca";
const CONTINUOUS: &str = "continuous-backup";
const VOLUME_RETENTION: &str = "volume-backup-retention";
pub(super) const PASSPHRASE: &str = "passphrase-file";
pub(super) const ENCRYPTS: [&str; 2] = ["encrypt-everything", "encrypt-volumes"];

/// Machines may reach one bucket in different ways, so a master's own flags hold on it.
const SERVER: [&str; 3] = [ENDPOINT, "etcd-s3-insecure", "etcd-s3-skip-ssl-verify"];
const ADDRESSING: [&str; 2] = ["etcd-s3-region", "etcd-s3-bucket-lookup-type"];
/// One of these replaces all that a machine has kept.
const CREDENTIALS: [&str; 5] = [
    "etcd-s3-access-key",
    "etcd-s3-secret-key",
    "etcd-s3-session-token",
    "etcd-s3-credentials-file",
    "etcd-s3-instance-credentials",
];
const CREDENTIAL_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SHARED_CREDENTIALS_FILE", "AWS_WEB_IDENTITY_TOKEN_FILE"];

fn is_access(flag: &str) -> bool {
    CREDENTIALS.contains(&flag) || [CA, PASSPHRASE, "etcd-s3-timeout"].contains(&flag)
}

fn is_of_server(flag: &str) -> bool {
    SERVER.contains(&flag) || ADDRESSING.contains(&flag)
}

/// A restore from S3 drops the lost cluster's server: its source may be a copy on another.
fn server_reset(source: &Path) -> Values {
    if !source.starts_with("s3:") {
        return Values::new();
    }
    SERVER.into_iter().chain(ADDRESSING).map(|flag| (flag.to_owned(), Value::Null)).collect()
}

#[doc(hidden)]
impl SnapshotFlags {
    /// The flags of a command, which has only those of the place.
    pub fn of_places(places: &Places) -> Self {
        Self { places: places.clone(), ..Self::default() }
    }

    /// The settings that `snapshot restore` changes: the way to its `source`, and with
    /// `--backup-url` the place. The other flags of a place only say where a snapshot is found.
    pub fn settings_after_restore(&self, source: &Path, before: &Local) -> anyhow::Result<Values> {
        let mut values = server_reset(source);
        values.retain(|flag, _| !before.cluster.contains_key(flag));
        let mut given = self.given()?;
        given.retain(|flag, _| self.places.has_backup_url() || is_of_server(flag));
        given.retain(|flag, value| {
            before.given.as_ref().and_then(|last| last.get(flag)) != Some(value)
        });
        values.extend(given);
        Ok(values)
    }

    /// The cluster's settings among these flags.
    pub fn given(&self) -> anyhow::Result<Values> {
        let mut values = self.values()?;
        values.retain(|flag, _| !is_access(flag));
        Ok(values)
    }

    /// How this machine reaches the backups: by these flags, or else as it did before.
    pub fn access(&self, before: &Local) -> anyhow::Result<Values> {
        let mut values = self.values()?;
        let mut access = before.access.clone();
        // An operator's shell may have variables for other purposes, so they count only beside a place.
        let has_variables = values.get(S3) == Some(&Value::Bool(true))
            && CREDENTIAL_VARIABLES.iter().any(|name| std::env::var_os(name).is_some());
        if has_variables || CREDENTIALS.iter().any(|flag| values.contains_key(*flag)) {
            access.retain(|flag, _| !CREDENTIALS.contains(&flag.as_str()));
        }
        if values.contains_key(ENDPOINT) {
            access.remove(CA);
        }

        values.retain(|flag, _| is_access(flag));
        access.extend(values);
        Ok(access)
    }

    /// The flags in effect on the master that has `local`.
    pub fn in_effect(&self, local: &Local) -> anyhow::Result<Self> {
        self.with(effective_values(local), local.access.clone())
    }

    /// The flags of a master's last start that contradict the cluster's settings.
    pub fn overruled(local: &Local) -> Vec<String> {
        let effective = effective_values(local);
        let Some(given) = &local.given else { return Vec::new() };
        let overruled = given.iter().filter(|(flag, value)| effective.get(*flag) != Some(value));
        let mut flags = Vec::from_iter(overruled.map(|(flag, value)| match flag.as_str() {
            flag if PARTS.contains(&flag) && value.is_null() => "--backup-keep".to_owned(),
            flag if ENCRYPTS.contains(&flag) => "--backup-passphrase-file".to_owned(),
            flag if given.contains_key(EVERYTHING)
                && (flag == EVERYTHING || PLACE.contains(&flag)) =>
            {
                "--backup-url".to_owned()
            }
            flag => format!("--{}", flag_of(flag)),
        }));
        flags.sort();
        flags.dedup();
        flags
    }

    /// The cluster's settings as a command on `data_dir` has them. Its flags may name another place,
    /// but no other retention than the cluster's.
    pub fn of_command(places: &Places, data_dir: &Path) -> anyhow::Result<Self> {
        let own = Self::of_places(places);
        let local = Local::read_for_command(data_dir)?;
        let mut values = effective_values(&local);

        // A flag that `up` was started with comes from the configuration file, and must not undo
        // what the cluster has decided since.
        let mut given = own.given()?;
        given.retain(|flag, value| {
            local.given.as_ref().and_then(|last| last.get(flag)) != Some(value)
        });
        if given.get(DIR).is_some_and(|dir| values.get(DIR) != Some(dir))
            && places.etcd_s3.is_none()
        {
            given.insert(S3.into(), false.into());
        }
        if values.contains_key(VOLUME_RETENTION) || own.in_effect(&local)?.has_place() {
            given.remove(VOLUME_RETENTION);
        }
        values.extend(given);
        own.with(values, own.access(&local)?)
    }

    /// What would be in effect if the cluster took all these flags.
    pub fn proposed(&self, data_dir: &Path) -> anyhow::Result<Self> {
        let local = Local::read(data_dir)?;
        let mut values = self.destination_after_restore()?;
        values.extend(local.cluster.clone());
        values.extend(self.given()?);
        self.with(values, self.access(&local)?)
    }

    /// Where `--restore-from` has backups go: to its source, unless other flags name a place.
    pub fn destination_after_restore(&self) -> anyhow::Result<Values> {
        let Some(source) = &self.continuous.restore_from else { return Ok(Values::new()) };
        let mut flags = self.clone();
        if flags.places.backup_url.is_none() {
            flags.places.default_to(source).context("--restore-from")?;
            flags.continuous.continuous_backup.get_or_insert(true);
        }
        let mut values = server_reset(source);
        values.extend(PLACE.map(|flag| (flag.to_owned(), Value::Null)));
        values.extend(flags.given()?);
        Ok(values)
    }

    /// Whether a line `key: value` of a lost machine's configuration would undo the flags of this
    /// restore, or keep it from starting.
    pub fn supersedes(&self, key: &str, value: &str) -> bool {
        let key = &*stored_name(key);
        let own = self.values().unwrap_or_default();
        let has = |flags: &[&str]| flags.iter().any(|flag| own.contains_key(*flag));
        let is_lost_file = (key.ends_with("-file") || key == CA)
            && !self.config.path().with_file_name("").join(value).exists();
        match key {
            "backup-url" | "restore-from" | "restore-to" | "restore-timeline" => true,
            "backup-passphrase-file" | "volume-backup-passphrase-file" => {
                has(&[PASSPHRASE]) || is_lost_file
            }
            _ if CREDENTIALS.contains(&key) => has(&CREDENTIALS) || is_lost_file,
            _ => PLACE.contains(&key) || is_of_server(key) || key == CA || own.contains_key(key),
        }
    }

    /// Whether these flags say anything about backups.
    pub(super) fn is_any_given(&self) -> anyhow::Result<bool> {
        Ok(self.continuous.restore_from.is_some() || !self.values()?.is_empty())
    }

    /// The flags that are given, with absolute paths, and with the shorthands spelled out.
    fn values(&self) -> anyhow::Result<Values> {
        let mut flags = self.clone();
        let places = &mut flags.places;
        let url = places.backup_url.take();
        if let Some(url) = url.as_deref().filter(|url| !is_none(url)) {
            places.point_to(url).context("--backup-url")?;
            places.save_everything = Some(true);
        }
        if places.etcd_s3_bucket.is_some() {
            if let Some(source) =
                self.continuous.restore_from.as_ref().filter(|it| it.starts_with("s3:"))
            {
                places.default_to(source).context("--restore-from")?;
            }
            places.etcd_s3_folder.get_or_insert_default();
        }
        let ends_passphrase = places.resolve_passphrase()?;
        let paths: [&mut Option<PathBuf>; 4] = [
            &mut places.etcd_snapshot_dir,
            &mut places.etcd_s3_endpoint_ca,
            &mut places.etcd_s3_credentials_file,
            &mut places.volumes.passphrase_file,
        ];
        for path in paths.into_iter().flatten() {
            *path = absolute(path)?.components().collect();
        }

        // A switch that is off was left out. Beside an endpoint it is kept as off, so that a new
        // server does not inherit the insecure access to the former one.
        let has_server = places.etcd_s3_endpoint.is_some();
        let mut values: Values = serde_json::from_value(serde_json::to_value(&flags)?)?;
        values.retain(|flag, value| match value {
            Value::Bool(false) if SERVER.contains(&flag.as_str()) => has_server,
            Value::Bool(false) => !is_access(flag),
            value => !value.is_null(),
        });

        let mut reset = Vec::new();
        match url {
            Some(url) if is_none(&url) => {
                reset.extend([DIR, S3, EVERYTHING, CONTINUOUS, "volume-backups"]);
            }
            // A former folder is not to get copies of the snapshots.
            Some(_) if !values.contains_key(DIR) => reset.push(DIR),
            _ => {}
        }
        if self.backup_keep.is_some() {
            reset.extend(PARTS.into_iter().filter(|flag| !values.contains_key(*flag)));
        }
        if ends_passphrase {
            reset.extend([PASSPHRASE].into_iter().chain(ENCRYPTS));
        }
        values.extend(reset.into_iter().map(|flag| (flag.to_owned(), Value::Null)));
        Ok(values)
    }

    /// These flags, with all that is kept replaced by `values` and `access`.
    pub(super) fn with(&self, mut values: Values, access: Values) -> anyhow::Result<Self> {
        values.extend(access);
        values.retain(|_, value| !value.is_null());
        let kept: Self =
            serde_json::from_value(values.into()).context("the backup settings are malformed")?;
        Ok(Self {
            etcd_disable_snapshots: self.etcd_disable_snapshots,
            config: self.config.clone(),
            ..kept
        })
    }
}

impl Places {
    /// Folds the two flags for a passphrase into one file. Returns whether they turn it off.
    fn resolve_passphrase(&mut self) -> anyhow::Result<bool> {
        let volumes = &mut self.volumes;
        let for_everything = volumes.backup_passphrase_file.take();
        let for_volumes = volumes.volume_backup_passphrase_file.take();
        let Some(file) = for_everything.as_ref().or(for_volumes.as_ref()) else { return Ok(false) };
        if is_none(file) {
            return Ok(true);
        }
        ensure!(
            for_volumes.as_ref().is_none_or(|other| other == file),
            "--backup-passphrase-file encrypts the volumes too; leave out --volume-backup-passphrase-file"
        );
        volumes.passphrase_file = Some(file.clone());
        volumes.encrypt_volumes = Some(true);
        volumes.encrypt_everything = for_everything.is_some().then_some(true);
        Ok(false)
    }
}

/// The cluster's settings, with the master's own way to the place.
pub(super) fn effective_values(local: &Local) -> Values {
    let mut values = local.cluster.clone();
    let is_set = |flag: &str| local.cluster.get(flag).is_some_and(|value| !value.is_null());
    // With the flags of k3s, each master may have a folder of its own.
    let has_own_folder = is_set(DIR) && !is_set(EVERYTHING);
    for (flag, value) in local.given.iter().flatten() {
        if SERVER.contains(&flag.as_str()) || (flag == DIR && has_own_folder && !value.is_null()) {
            values.insert(flag.clone(), value.clone());
        }
    }
    values
}

/// Serializes a secret flag, for the file that only this machine has.
pub(super) mod secret {
    use bucket::s3::Sensitive;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        value: &Option<Sensitive>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.as_ref().map(|secret| &secret.0).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Sensitive>, D::Error> {
        Ok(Option::deserialize(from)?.map(Sensitive))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::options;
    use super::*;

    /// A data directory whose only master was started with each of these flags in turn.
    fn after(starts: &[&str]) -> (tempfile::TempDir, Local) {
        let mut local = Local::default();
        for flags in starts.iter().map(|flags| options(flags)) {
            let given = flags.given().unwrap();
            backup_state::settings::apply(&mut local.cluster, &given, local.given.as_ref());
            local.access = flags.access(&local).unwrap();
            local.given = Some(given);
        }
        let dir = tempfile::tempdir().unwrap();
        local.write(dir.path()).unwrap();
        (dir, local)
    }

    fn summary(flags: &SnapshotFlags) -> String {
        if !flags.has_place() {
            return "off".to_owned();
        }
        let place = flags.places.place("/data".as_ref()).unwrap();
        let policy = flags.policy(false).unwrap();
        format!(
            "{} {} {} {:?}",
            place.url(),
            policy.is_continuous,
            // A flag's 0 keeps all.
            policy.retention.versions.count % usize::MAX,
            place.protection
        )
    }

    #[test]
    fn settings_outlive_their_flags_until_they_are_changed() {
        let s3 = "--backup-url s3://b/f --etcd-s3-access-key a --etcd-s3-secret-key hush";
        let encrypted = "--backup-url /a --backup-passphrase-file /p";
        for (starts, expected) in [
            (&[""][..], "off"),
            (&[s3, ""], "s3://b/f/ true 24 Nothing"),
            (&[s3, "--backup-url s3://c", ""], "s3://c/ true 24 Nothing"),
            (&[s3, "--backup-url /a/ --continuous-backup=false"], "/a/ false 24 Nothing"),
            (&[s3, "--backup-url none", ""], "off"),
            (
                &["--etcd-snapshot-dir /a --volume-backup-retention 0", "--etcd-snapshot-dir /b"],
                "/b/ false 0 Nothing",
            ),
            (&[encrypted, "--volume-backup-passphrase-file /p", ""], "/a/ true 24 Everything"),
            (&[encrypted, "--backup-passphrase-file none", ""], "/a/ true 24 Nothing"),
        ] {
            let (_, local) = after(starts);
            assert_eq!(summary(&options("").in_effect(&local).unwrap()), expected, "{starts:?}");
            assert!(!Value::Object(local.cluster).to_string().contains("hush"));
        }
    }

    #[test]
    fn one_flag_sets_all_retention_and_the_flags_of_the_parts_keep_their_meaning() {
        let url = "--backup-url /a";
        let parts = "--backup-url /a --volume-backup-retention 2 --etcd-snapshot-retention 3";
        // The count and the days of snapshots and of versions, and the days of changes.
        for (starts, expected) in [
            (&[url][..], [(5, 7), (24, 7), (0, 7)]),
            (&["--etcd-snapshot-dir /a"], [(5, 0), (5, 0), (0, 1)]),
            (&[url, "--backup-keep 30d", ""], [(0, 30), (0, 30), (0, 30)]),
            (&[url, "--continuous-backup-retention 2d"], [(5, 0), (48, 0), (0, 2)]),
            (&[parts, ""], [(3, 0), (2, 0), (0, 1)]),
            (&[parts, "--backup-keep 30d"], [(0, 30), (0, 30), (0, 30)]),
            (&[parts, "--backup-keep 9d --volume-backup-retention 2"], [(0, 9), (2, 0), (0, 9)]),
        ] {
            let (_, local) = after(starts);
            let kept = options("").in_effect(&local).unwrap().retention();
            let found = [
                (kept.snapshots.count, kept.snapshots.period),
                (kept.versions.count, kept.versions.period),
                (0, kept.duration),
            ];
            let found = found.map(|(count, period)| (count, period.as_secs() / 86_400));
            assert_eq!(found, expected, "{starts:?}");
            assert!(SnapshotFlags::overruled(&local).is_empty(), "{starts:?}");
        }
    }

    #[test]
    fn a_command_has_the_clusters_place_and_never_its_own_retention() {
        let (dir, _) = after(&["--backup-url /a --volume-backup-retention 0"]);
        let of = |flags| {
            summary(&SnapshotFlags::of_command(&options(flags).places, dir.path()).unwrap())
        };
        assert_eq!(of(""), "/a/ true 0 Nothing");
        assert_eq!(of("--etcd-snapshot-dir /b --volume-backup-retention 1"), "/b/ true 0 Nothing");
    }

    #[test]
    fn a_lost_machines_configuration_does_not_undo_a_restore() {
        let flags = options("--restore-from s3://b --etcd-s3-access-key a --etcd-s3-secret-key s");
        assert!(flags.supersedes("etcd-s3-folder", "production"));
        assert!(flags.supersedes("backup-s3-endpoint", "s3.test"));
        assert!(flags.supersedes("etcd-s3-credentials-file", "/dev/null"));
        assert!(flags.supersedes("volume-backup-passphrase-file", "/lost"));
        assert!(!flags.supersedes("volume-backup-passphrase-file", "/dev/null"));
        assert!(!flags.supersedes("volume-backup-retention", "0"));
    }

    #[test]
    fn damaged_settings_stop_a_command_and_not_a_start() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("backup-settings.json"), "").unwrap();
        let flags = SnapshotFlags::default();
        let refusal = SnapshotFlags::of_command(&flags.places, dir.path()).err().unwrap();
        assert!(refusal.to_string().contains("backup-settings.json is damaged"), "{refusal}");
        assert!(flags.proposed(dir.path()).is_ok());
    }
}
