//! The snapshots that go with the continuous backup. Its changes hold neither keys nor settings, so
//! each master saves a snapshot, without volumes, whenever one of those files has changed.
//!
//! The name of such a snapshot holds two digests, of the keys and of the other files:
//!
//! ```text
//! keys-3fa2c1d0-9b07e644-NODE-20300101T120000Z-a1b2c3.tar.zst
//! ```
//!
//! So a listing shows whether the present files are saved, also after a restart, in a new place, or
//! after somebody has emptied the bucket. A snapshot is deleted once a later one has the same keys,
//! or its keys were replaced before the oldest moment that is retained.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use jiff::Timestamp;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::contents;
use crate::source;
use backup::archive::Manifest;
use backup::folder::Included;
use base::backoff::Backoff;
use bucket::{Listed, Location};
use cluster_store::maintenance;
use flags::snapshots::Settings;
use host::data_dir::PKI;
use store_client::Store;

const PREFIX: &str = "keys-";
const DIGEST_CHARS: usize = 8;
/// Between two looks at the sizes and times of the files.
const POLL: Duration = Duration::from_secs(1);
/// Between two snapshots with the same keys, for manifests may change often.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(60);
/// Between two listings while nothing changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Saves this master's keys and settings.
pub(crate) struct KeySnapshots {
    pub(crate) store: Store,
    pub(crate) node: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) settings: Settings,
    pub(crate) place: Location,
    /// Where a snapshot is written, which is `place` unless that is a bucket.
    pub(crate) folder: PathBuf,
    pub(crate) spare_bytes: u64,
    pub(crate) retention: Duration,
}

/// Whether the place has the present keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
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

impl KeySnapshots {
    pub(crate) async fn run(&self, state: &watch::Sender<State>) -> Infallible {
        let mut checked = None;
        let mut backoff = Backoff::new(POLL, RETRY_MAX);
        loop {
            match Box::pin(self.turn(&mut checked, state)).await {
                Ok(()) => {
                    backoff.reset();
                    state.send_replace(State::Saved);
                    sleep(POLL).await;
                }
                Err(error) => {
                    logging::error!("cannot save the cluster's keys and settings: {error:#}");
                    state.send_replace(State::Failed(format!("{error:#}")));
                    sleep(backoff.next_exact()).await;
                }
            }
        }
    }

    async fn turn(
        &self,
        checked: &mut Option<Checked>,
        state: &watch::Sender<State>,
    ) -> anyhow::Result<()> {
        let stamps = self.with_files(|files| Ok(stamps(&files))).await?;
        let recent = checked.as_ref().filter(|last| last.at.elapsed() < CHECK_INTERVAL);
        if recent.is_some_and(|last| last.stamps == stamps) {
            return Ok(());
        }
        let mut digests = self.with_files(|files| Ok(Digests::of(&files))).await?;
        if recent.is_some_and(|last| {
            last.digests.keys == digests.keys && last.at.elapsed() < SETTINGS_INTERVAL
        }) {
            return Ok(());
        }
        let mut own = source::snapshots(&self.place).await?;
        own.retain(|snapshot| Digests::in_name(&snapshot.name, &self.node).is_some());
        if own.last().and_then(|last| Digests::in_name(&last.name, &self.node)).as_ref()
            != Some(&digests)
        {
            if *state.borrow() == State::Saved {
                state.send_replace(State::Saving);
            }
            let (saved, of_files) = self.save().await?;
            digests = of_files;
            own.push(saved);
        }
        *checked = Some(Checked { stamps, digests, at: Instant::now() });
        let oldest = Timestamp::now().checked_sub(self.retention).unwrap_or(Timestamp::MIN);
        for snapshot in expired(&own, &self.node, oldest) {
            if let Err(error) = self.place.delete(&snapshot.name).await {
                logging::warn!("{error:#}");
            }
        }
        Ok(())
    }

    /// Runs `work` on the files of a snapshot, on a thread that may block.
    async fn with_files<T: Send + 'static>(
        &self,
        work: fn(Vec<Included>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (data_dir, settings) = (self.data_dir.clone(), self.settings.clone());
        tokio::task::spawn_blocking(move || work(contents::files(&data_dir, &settings)?)).await?
    }

    async fn save(&self) -> anyhow::Result<(Listed, Digests)> {
        // A member that is cut off may have missed a change of the keys.
        self.store.get(registry::key::FORMAT).await?;
        let lock = maintenance::lock(&self.data_dir).await?;
        let (digests, files) = self.with_files(|files| Ok((Digests::of(&files), files))).await?;
        let manifest = Manifest::new(&self.node, false, Timestamp::now());
        let created = manifest.created();
        let name = manifest.file_name(&format!("{PREFIX}{}-{}", digests.keys, digests.others))?;
        let path = self.folder.join(&name);
        let size =
            backup::folder::save(&self.store, manifest, files, path.clone(), self.spare_bytes);
        let size = size.await?;
        drop(lock);
        if matches!(self.place, Location::S3(_)) {
            let uploaded = self.place.upload(&path, &name).await;
            let removed = tokio::fs::remove_file(&path).await;
            uploaded?;
            removed.with_context(|| format!("cannot delete {}", path.display()))?;
        }
        let location = self.place.url(&name);
        logging::info!(location, "saved a snapshot with the present keys and settings");
        Ok((Listed { name, location, size, created }, digests))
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
        let [mut keys, mut others] = [Sha256::new(), Sha256::new()];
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

    /// `None` unless the name is that of a snapshot which the master `node` has saved here.
    fn in_name(name: &str, node: &str) -> Option<Self> {
        let (keys, rest) = name.strip_prefix(PREFIX)?.split_once('-')?;
        let (others, rest) = rest.split_once('-')?;
        let saved_by = rest.rsplitn(3, '-').nth(2)?;
        let is_own = [keys, others].iter().all(|digest| digest.len() == DIGEST_CHARS)
            && saved_by == format!("{node:.63}");
        is_own.then(|| Self { keys: keys.to_owned(), others: others.to_owned() })
    }
}

/// Those of a master's snapshots, oldest first, that no moment since `oldest` needs.
fn expired<'a>(own: &'a [Listed], node: &str, oldest: Timestamp) -> Vec<&'a Listed> {
    let keys = |snapshot: &Listed| Digests::in_name(&snapshot.name, node).map(|both| both.keys);
    let is_replaced =
        |pair: &&[Listed]| keys(&pair[0]) == keys(&pair[1]) || pair[1].created < oldest;
    own.windows(2).filter(is_replaced).map(|pair| &pair[0]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(keys: char, second: i64) -> Listed {
        let created = Timestamp::from_second(second).expect("in range");
        let base = format!("{PREFIX}{}-00000000", keys.to_string().repeat(DIGEST_CHARS));
        let name = Manifest::new("master-1", false, created).file_name(&base).expect("random");
        Listed { name, location: String::new(), size: 0, created }
    }

    #[test]
    fn keys_are_kept_while_a_retained_moment_may_need_them() {
        let own = [('a', 10), ('b', 20), ('c', 40), ('d', 50), ('d', 60)];
        let own = own.map(|(keys, second)| saved(keys, second));
        let expired = |oldest| {
            let oldest = Timestamp::from_second(oldest).expect("in range");
            Vec::from_iter(
                expired(&own, "master-1", oldest).iter().map(|it| it.created.as_second()),
            )
        };
        assert_eq!(expired(0), [50]);
        assert_eq!(expired(30), [10, 50]);
        assert_eq!(expired(1000), [10, 20, 40, 50]);
    }

    #[test]
    fn a_master_takes_no_other_snapshot_for_its_own() {
        let name = saved('a', 0).name;
        assert!(Digests::in_name(&name, "master-1").is_some());
        assert!(["master", "1"].iter().all(|other| Digests::in_name(&name, other).is_none()));
        let manual = "keys-of-today-master-1-20300101T000000Z-000000.tar.zst";
        assert_eq!(Digests::in_name(manual, "master-1"), None);
    }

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
