//! Which credentials have pulled from which repository. A runtime does not remember that, and an
//! image that one pod's Secret has pulled is not for pods without it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

/// The file of the records, in the kubelet's folder. It outlasts `down`, as the images do.
pub const PULLS_FILE: &str = "image-pulls.json";
/// The most fingerprints of one repository. A pod whose credential was dropped pulls again.
const FINGERPRINTS_MAX: usize = 100;
/// Marks the id of an image that was here when its repository was closed, and stays open to all.
const OPEN: &str = "open:";

/// Fingerprints and [`OPEN`] images, by repository. One that is not listed is open to all pods.
type Records = BTreeMap<String, BTreeSet<String>>;

pub(super) struct PullRecords {
    file: PathBuf,
    records: Mutex<Records>,
}

impl PullRecords {
    pub(super) fn load(folder: &Path) -> Self {
        let file = folder.join(PULLS_FILE);
        let records = serde_json::from_slice(&std::fs::read(&file).unwrap_or_default());
        Self { file, records: Mutex::new(records.unwrap_or_default()) }
    }

    /// The fingerprints of the credentials that may use an image; empty if every pod may. See
    /// [`images::Image::private`].
    pub(super) fn fingerprints(&self, repository: &str, id: &str) -> BTreeSet<String> {
        let records = self.records.lock();
        let closed =
            records.get(repository).filter(|known| !known.contains(&format!("{OPEN}{id}")));
        closed.cloned().unwrap_or_default()
    }

    /// Closes a repository before a Secret's pull, whose image may arrive while no kubelet runs.
    /// `present` has the ids of its images on this node.
    pub(super) fn close(&self, repository: &str, present: &[String]) -> Result<(), String> {
        self.change(&|records| {
            let open = present.iter().map(|id| format!("{OPEN}{id}"));
            // No credential has the empty fingerprint.
            records
                .entry(repository.to_owned())
                .or_insert_with(|| open.collect())
                .insert(String::new());
        })
    }

    /// Records a successful pull. A pull without a Secret opens the repository to all pods.
    pub(super) fn pulled(&self, repository: &str, fingerprint: Option<&str>) -> Result<(), String> {
        self.change(&|records| match (fingerprint, records.get_mut(repository)) {
            (Some(fingerprint), Some(known)) => {
                let fingerprints = known.iter().filter(|entry| !entry.starts_with(OPEN)).count();
                if fingerprints >= FINGERPRINTS_MAX {
                    known.pop_last();
                }
                known.insert(fingerprint.to_owned());
            }
            _ => _ = records.remove(repository),
        })
    }

    pub(super) fn keep_only(&self, repositories: &BTreeSet<String>) -> Result<(), String> {
        self.change(&|records| records.retain(|name, _| repositories.contains(name)))
    }

    /// Edits the records. The edit takes effect only once it is on disk.
    fn change(&self, edit: &dyn Fn(&mut Records)) -> Result<(), String> {
        let mut records = self.records.lock();
        let mut changed = records.clone();
        edit(&mut changed);

        if changed != *records {
            let text = serde_json::json!(changed).to_string();
            base::file::write_atomic(&self.file, text.as_bytes(), 0o600)
                .map_err(|error| format!("{}: {error}", self.file.display()))?;
            *records = changed;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_is_closed_from_before_the_pull_until_one_needs_no_secret() {
        let dir = tempfile::tempdir().expect("a directory");
        let load = || PullRecords::load(dir.path());
        load().close("r", &["old".into()]).expect("is written");
        load().close("r", &["old".into(), "new".into()]).expect("is written");
        assert!(load().fingerprints("r", "old").is_empty(), "it came without a Secret");
        assert!(!load().fingerprints("r", "new").is_empty());
        load().pulled("r", Some("f")).expect("is written");
        assert!(load().fingerprints("r", "new").contains("f"));
        load().pulled("r", None).expect("is written");
        load().pulled("r", Some("f")).expect("is written");
        assert!(load().fingerprints("r", "new").is_empty());
    }
}
