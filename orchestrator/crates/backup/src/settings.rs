//! The backup settings of a cluster: flags of `up` that its store keeps for all masters.
//!
//! A setting stays until a flag changes it, so a start without flags changes nothing. A master
//! passes the same flags at every start, so only an *edit* counts: a flag that differs from that
//! master's last start. Otherwise two masters would undo each other at each reboot.

use std::path::Path;
use std::{fs, io};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::records;
use store_client::Store;

/// The key of the settings in the store.
pub const KEY: &str = "/orchestrator/backups/settings";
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
/// last start, and only sets what nobody has set.
pub fn apply(settings: &mut Values, given: &Values, last: Option<&Values>) {
    for (flag, value) in given {
        let is_edited = last.is_some_and(|last| last.get(flag) != Some(value));
        if is_edited || !settings.contains_key(flag) {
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
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        let path = data_dir.join(FILE);
        match fs::read(&path) {
            Ok(text) => Ok(serde_json::from_slice(&text).unwrap_or_default()),
            // Any user may list or verify a backup that flags name.
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
                Ok(Self::default())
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
}
