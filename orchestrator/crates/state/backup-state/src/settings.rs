//! The backup settings of a cluster: flags of `up` that its store keeps for all masters.
//!
//! A setting stays until a flag changes it, so a start without flags changes nothing. A master
//! passes the same flags at every start, so only an *edit* counts: a flag that differs from that
//! master's last start. Otherwise two masters would undo each other at each reboot.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, anyhow};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::records;
use store_client::Store;

/// The key of the settings in the store.
pub const KEY: &str = "/orchestrator/backups/settings";
/// The flags that name the place.
pub const PLACE: [&str; 4] = ["etcd-snapshot-dir", "etcd-s3", "etcd-s3-bucket", "etcd-s3-folder"];
/// Set by `--backup-url`, which has other defaults than the flags of k3s.
pub const EVERYTHING: &str = "save-everything";
const FILE: &str = "backup-settings.json";
/// Switches that turn a part of the backups off only for as long as they are given.
const SUSPENDING: [&str; 2] = ["volume-backups", "continuous-backup"];

/// Values by the flag's name. `null` is a setting that was reset to its default.
pub type Values = serde_json::Map<String, Value>;

/// The settings, and the revision of their last change.
#[tasks::boxed]
pub async fn read(store: &Store) -> anyhow::Result<(Values, i64)> {
    let (values, revision) = records::get(store, KEY).await?;
    Ok((values.unwrap_or_default(), revision))
}

/// Changes the settings by a compare-and-swap, and returns them.
#[tasks::boxed]
pub async fn update(
    store: &Store,
    change: &(dyn Fn(&mut Values) + Sync),
) -> anyhow::Result<Values> {
    loop {
        let (before, revision) = read(store).await?;
        let mut after = before.clone();
        change(&mut after);
        if after == before || records::swap(store, KEY, revision, &after).await?.is_some() {
            return Ok(after);
        }
    }
}

/// Applies the flags `given` to a master whose last start had `last`. A master that joins has no
/// last start, so it changes nothing once the cluster has decided on a place.
pub fn apply(settings: &mut Values, given: &Values, last: Option<&Values>) {
    let is_decided = PLACE.iter().any(|flag| settings.contains_key(*flag));
    let is_edited = |flag: &str| {
        given.contains_key(flag) && last.is_some_and(|it| it.get(flag) != given.get(flag))
    };
    // A mix of two masters' flags would name a place that neither has meant.
    let is_moved = PLACE.into_iter().any(is_edited);
    for (flag, value) in given {
        let is_of_place = flag == EVERYTHING || PLACE.contains(&flag.as_str());
        let turns_on = SUSPENDING.contains(&flag.as_str()) && *value == true;
        let is_free = !settings.contains_key(flag) && (!is_decided || turns_on);
        if is_edited(flag) || is_free || (is_moved && (is_of_place || turns_on)) {
            settings.insert(flag.clone(), value.clone());
        }
    }

    for flag in SUSPENDING {
        let is_off = |values: &Values| values.get(flag) == Some(&Value::Bool(false));
        if last.is_some_and(is_off) && is_off(settings) && !given.contains_key(flag) {
            settings.remove(flag);
        }
    }
}

/// What one master keeps in its data directory. No snapshot includes it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Local {
    /// A copy of the cluster's settings, which `up` keeps current. Commands read it, so they find
    /// the backups also while the store is down.
    pub cluster: Values,
    /// The settings among the flags of the last start.
    pub given: Option<Values>,
    /// How this machine reaches the backups: credentials, and the paths of its files.
    pub access: Values,
}

impl Local {
    /// A damaged file counts as missing: the next start writes it again from flags and store.
    pub fn read(data_dir: &Path) -> anyhow::Result<Self> {
        Ok(Self::parse(data_dir)?.unwrap_or_default())
    }

    /// Refuses a damaged file. A command knows only from it that the backups are to be encrypted.
    pub fn read_for_command(data_dir: &Path) -> anyhow::Result<Self> {
        Self::parse(data_dir)?.map_err(|error| {
            anyhow!(
                "{} is damaged ({error}); restart this master, which writes it again, or remove it \
                 and give the backups' place and passphrase as flags",
                data_dir.join(FILE).display()
            )
        })
    }

    fn parse(data_dir: &Path) -> anyhow::Result<serde_json::Result<Self>> {
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        let path = data_dir.join(FILE);
        match fs::read(&path) {
            Ok(text) => Ok(serde_json::from_slice(&text)),
            // Any user may list or verify a backup that flags name.
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
                Ok(Ok(Self::default()))
            }
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Writes the file if it differs.
    pub fn write(&self, data_dir: &Path) -> anyhow::Result<()> {
        if Self::read(data_dir)? == *self {
            return Ok(());
        }
        let path = data_dir.join(FILE);
        base::file::write_atomic(&path, &serde_json::to_vec_pretty(self)?, 0o600)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_setting_stays_until_a_master_edits_it() {
        let mut settings = Values::new();
        let mut last = BTreeMap::new();
        let off = json!({"x": null, "volume-backups": false});
        for (master, given, expected, why) in [
            ("a", json!({"x": 1}), json!({"x": 1}), "nobody had set it"),
            ("a", json!({}), json!({"x": 1}), "a forgotten flag changes nothing"),
            ("b", json!({"x": 2}), json!({"x": 1}), "nor does a join"),
            ("b", json!({"x": 2}), json!({"x": 1}), "nor a restart"),
            ("b", json!({"x": 3}), json!({"x": 3}), "any master may edit it"),
            ("a", off.clone(), off.clone(), "or reset it"),
            ("b", json!({"x": 3}), off, "which no restart undoes"),
            ("a", json!({}), json!({"x": null}), "a suspension ends with its flag"),
        ] {
            let given = given.as_object().unwrap().clone();
            apply(&mut settings, &given, last.insert(master, given.clone()).as_ref());
            assert_eq!(Value::Object(settings.clone()), expected, "{why}");
        }
    }

    #[test]
    fn a_place_changes_as_a_whole_and_a_join_adds_nothing_to_it() {
        let place = |bucket, folder| {
            json!({"etcd-s3-bucket": bucket, "etcd-s3-folder": folder}).as_object().unwrap().clone()
        };
        let mut settings = place("b", "y");
        apply(&mut settings, &place("a", "z"), Some(&place("a", "x")));
        apply(&mut settings, json!({"volume-backup-retention": 1}).as_object().unwrap(), None);
        assert_eq!(settings, place("a", "z"));
    }
}
