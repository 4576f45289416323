//! The backup settings that a master has kept, under the names by which `--help` shows their flags.
//! They are stored under the names of k3s.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use backup_state::settings::{EVERYTHING, Local, PLACE, Values};

use super::SnapshotFlags;
use super::shared::{CA, ENCRYPTS, PASSPHRASE, effective_values};

const CA_FLAG: &str = "backup-s3-ca-file";

/// The flag of a stored setting.
pub(super) fn flag_of(stored: &str) -> String {
    match stored.strip_prefix("etcd-s3-") {
        _ if stored == CA => CA_FLAG.to_owned(),
        None | Some("bucket" | "folder" | "retention" | "insecure") => stored.to_owned(),
        Some(rest) => format!("backup-s3-{rest}"),
    }
}

/// The inverse of [`flag_of`].
pub(super) fn stored_name(flag: &str) -> String {
    if flag == CA_FLAG { CA.to_owned() } else { flag.replace("backup-s3-", "etcd-s3-") }
}

#[doc(hidden)]
impl SnapshotFlags {
    /// The flags that are in force on the master in `data_dir`, and those that its last start asked
    /// for. Both hold the credentials.
    pub fn in_force_and_own(data_dir: &Path) -> anyhow::Result<(Values, Values)> {
        let local = Local::read_for_command(data_dir)?;
        let with_access = |mut values: Values| {
            values.extend(local.access.clone());
            as_flags(values, data_dir)
        };
        let own = local.given.clone().unwrap_or_default();
        Ok((with_access(effective_values(&local))?, with_access(own)?))
    }
}

/// Folds the settings that `--backup-url` and a passphrase are stored as back into their flags.
fn as_flags(mut values: Values, data_dir: &Path) -> anyhow::Result<Values> {
    values.retain(|_, value| !value.is_null());

    if values.contains_key(EVERYTHING) {
        let url =
            SnapshotFlags::default().with(values.clone(), Values::new())?.places.url(data_dir)?;
        values.retain(|name, _| name != EVERYTHING && !PLACE.contains(&name.as_str()));
        values.insert("backup-url".to_owned(), url.trim_end_matches('/').into());
    }

    let [everything, volumes] = ENCRYPTS.map(|name| values.remove(name).is_some());
    if let Some(file) = values.remove(PASSPHRASE)
        && volumes
    {
        let flag = if everything { "backup" } else { "volume-backup" };
        values.insert(format!("{flag}-passphrase-file"), file);
    }

    let shown = |value: Value| match serde_json::from_value::<Duration>(value.clone()) {
        Ok(duration) => base::duration::format(duration).into(),
        Err(_) => value,
    };
    Ok(values.into_iter().map(|(name, value)| (flag_of(&name), shown(value))).collect())
}

#[cfg(test)]
mod tests {
    use clap::Args as _;
    use serde_json::json;

    use super::super::tests::options;
    use super::*;

    #[test]
    fn every_flag_of_k3s_leads_to_the_one_that_is_shown_and_back() {
        let up = SnapshotFlags::augment_args(clap::Command::new("up"));
        for arg in up.get_arguments() {
            let (stored, flag) = (arg.get_id().as_str().replace('_', "-"), arg.get_long().unwrap());
            assert_eq!((&*flag_of(&stored), stored_name(flag)), (flag, stored));
        }
    }

    #[test]
    fn kept_settings_read_as_the_flags_that_made_them() {
        let flags = options(
            "--backup-url s3://b/f --etcd-s3-region r --backup-passphrase-file /p \
             --continuous-backup-retention 90s",
        );
        let access = flags.access(&Local::default()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        Local { cluster: flags.given().unwrap(), given: None, access }.write(dir.path()).unwrap();

        let (in_force, own) = SnapshotFlags::in_force_and_own(dir.path()).unwrap();
        let expected = json!({
            "backup-url": "s3://b/f",
            "backup-s3-region": "r",
            "backup-passphrase-file": "/p",
            "continuous-backup-retention": "1m30s",
        });
        assert_eq!((Value::Object(in_force), own), (expected, Values::new()));
    }
}
