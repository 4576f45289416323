//! The snapshots that go with the continuous backup. Its changes hold neither keys nor settings, so
//! each master saves a snapshot, without volumes, whenever one of those files has changed.
//!
//! The name of such a snapshot holds two digests, of the keys and of the other files:
//!
//! ```text
//! keys-3fa2c1d0-9b07e644-NODE-20300101T120000Z-a1b2c3.tar.zst
//! ```
//!
//! So the catalog shows whether the present files are saved, also after a restart or in a new place.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use backup_state::catalog::{self, Catalog, Origin, Snapshot};
use backup_state::folder::Included;
use base::backoff::Backoff;
use bucket::Location;
use host::data_dir::PKI;

use super::Run;
use crate::backup::contents;
use crate::backup::master::list_snapshot;
use crate::datastore::maintenance;

const DIGEST_CHARS: usize = 8;
/// The interval at which the sizes and times of the files are checked.
const POLL: Duration = Duration::from_secs(1);
/// The interval at which the catalog is checked. It is also the least time between two snapshots
/// with the same keys, since manifests may change often.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Saves this master's keys and settings.
pub(super) struct KeySnapshots<'a> {
    pub(super) run: &'a Run<'a>,
    pub(super) place: &'a Location,
    pub(super) catalog: &'a Catalog,
}

/// Whether the place has the present keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Saving,
    Saved,
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Digests {
    keys: String,
    others: String,
}

/// Each file with its size and time: enough to see that none has changed, without reading them.
type Stamps = Vec<(PathBuf, Option<(u64, SystemTime)>)>;

/// The files as they were last found in the place.
struct Checked {
    stamps: Stamps,
    digests: Digests,
    at: Instant,
}

impl KeySnapshots<'_> {
    pub(super) async fn run(&self, state: &Mutex<State>) -> ! {
        let mut checked = None;
        let mut backoff = Backoff::new(POLL, RETRY_MAX);
        loop {
            match Box::pin(self.turn(&mut checked, state)).await {
                Ok(()) => {
                    backoff.reset();
                    *state.lock() = State::Saved;
                    sleep(POLL).await;
                }
                Err(error) => {
                    logging::error!("cannot save the cluster's keys and settings: {error:#}");
                    *state.lock() = State::Failed(format!("{error:#}"));
                    sleep(backoff.next_exact()).await;
                }
            }
        }
    }

    /// Saves a snapshot if the files differ from those in this master's last one.
    async fn turn(
        &self,
        checked: &mut Option<Checked>,
        state: &Mutex<State>,
    ) -> anyhow::Result<()> {
        let stamps = self.with_files(|files| Ok(stamps(&files))).await?;
        let recent = checked.as_ref().filter(|last| last.at.elapsed() < CHECK_INTERVAL);
        if recent.is_some_and(|last| last.stamps == stamps) {
            return Ok(());
        }

        // New keys are saved at once. Other changes wait for the end of the interval.
        let mut digests = self.with_files(|files| Ok(Digests::of(&files))).await?;
        if recent.is_some_and(|last| last.digests.keys == digests.keys) {
            return Ok(());
        }

        let entries = self.catalog.stored.snapshot_entries().await?;
        let last = catalog::snapshots(&entries).into_iter().rfind(|(entry, snapshot)| {
            entry.origin == Origin::Keys
                && entry.timeline == self.catalog.timeline
                && snapshot.master == self.run.master.name
        });
        if last.is_none_or(|(_, snapshot)| !snapshot.name.starts_with(&digests.base_name())) {
            if *state.lock() == State::Saved {
                *state.lock() = State::Saving;
            }
            digests = self.save().await?;
        }
        *checked = Some(Checked { stamps, digests, at: Instant::now() });
        Ok(())
    }

    /// Runs `work` on the files of a snapshot, on a thread that may block.
    async fn with_files<T: Send + 'static>(
        &self,
        work: fn(Vec<Included>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let data_dir = self.run.master.data_dir.clone();
        let settings = self.run.service.included_settings();
        tokio::task::spawn_blocking(move || work(contents::files(&data_dir, &settings)?)).await?
    }

    /// Saves and lists a snapshot, and returns the digests of its files.
    async fn save(&self) -> anyhow::Result<Digests> {
        let Run { service, master, .. } = self.run;
        self.catalog.ensure_owned().await?;
        let manifest = master.manifest(&service.store).await?;

        // The lock keeps the keys from changing between the digests and the snapshot.
        let lock = maintenance::lock(&master.data_dir).await?;
        let digests = self.with_files(|files| Ok(Digests::of(&files))).await?;
        let name = manifest.file_name(&digests.base_name())?;
        let path = master.folder()?.join(&name);
        master
            .write_snapshot(&service.store, &service.included_settings(), &manifest, &path, true)
            .await?;
        drop(lock);

        if matches!(self.place, Location::S3(_)) {
            let uploaded = self.place.upload(&path, &name).await;
            let removed = tokio::fs::remove_file(&path).await;
            uploaded?;
            removed.with_context(|| format!("cannot delete {}", path.display()))?;
        }

        let location = self.place.url(&name);
        let file = Snapshot { name, keys: digests.keys.clone(), ..Snapshot::default() };
        list_snapshot(self.catalog, Origin::Keys, &manifest, file).await?;
        logging::info!(location, "saved a snapshot with the present keys and settings");
        Ok(digests)
    }
}

fn stamps(files: &[Included]) -> Stamps {
    let stamp = |(_, path): &Included| {
        let metadata = path.metadata().ok();
        (path.clone(), metadata.and_then(|found| Some((found.len(), found.modified().ok()?))))
    };
    files.iter().map(stamp).collect()
}

impl Digests {
    fn of(files: &[Included]) -> Self {
        let mut files = Vec::from_iter(files);
        files.sort();

        let mut keys = Sha256::new();
        let mut others = Sha256::new();
        let pki = std::path::Path::new(contents::DATA).join(PKI);
        for (name, path) in files {
            let digest = if name.starts_with(&pki) { &mut keys } else { &mut others };
            digest.update(name.as_os_str().as_encoded_bytes());
            // The save names a file that cannot be read.
            digest.update(Sha256::digest(std::fs::read(path).unwrap_or_default()));
        }

        let [keys, others] =
            [keys, others].map(|digest| hex::encode(&digest.finalize()[..DIGEST_CHARS / 2]));
        Self { keys, others }
    }

    fn base_name(&self) -> String {
        format!("keys-{}-{}", self.keys, self.others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_a_key_and_of_a_setting_change_different_digests() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = ["data/pki/sa.key", "etc/config.yaml"]
            .map(|name| (PathBuf::from(name), dir.path().join(name.replace('/', "-"))));
        let digests = |key: &str, setting: &str| {
            std::fs::write(&files[0].1, key).expect("ours");
            std::fs::write(&files[1].1, setting).expect("ours");
            Digests::of(&files)
        };
        let [first, rotated, edited] = [digests("a", "a"), digests("b", "a"), digests("a", "b")];
        assert!(rotated.keys != first.keys && rotated.others == first.others);
        assert!(edited.keys == first.keys && edited.others != first.others);
    }
}
