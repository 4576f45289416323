//! What a node has last read from the API, in one file, for a start that reaches no master.
//!
//! ```text
//!  API ──▶ reflector ──▶ a section for each list ──┐
//!      ──▶ LastKnown ──▶ a section for each pod  ──┴─▶ the file ──▶ the next start
//! ```
//!
//! While no master answers, a reflector's first `list` is the saved one, and the first real list
//! replaces it. So components run the same code with and without masters. The exception is one that
//! deletes what a list lacks: the file lags behind the API, so it has to wait for a real list.
//!
//! The file is replaced as a whole. So it never has the pods without their network policies.

mod list;
mod section;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

pub(crate) use self::list::SavedList;
use self::section::Items;
pub use self::section::Section;
use crate::Backend;
use base::file::Replacement;
use component_client::{Client, Contact};

/// The revision of a saved list. Every real one is greater.
pub const REVISION: i64 = 1;

/// `down` empties this folder, since it also frees the pods' addresses.
const FILE: &str = "kubelet/checkpoint.json";
/// The next content of [`FILE`]. The name is fixed, so that no crash leaves Secrets behind for good.
const TEMPORARY_FILE: &str = "kubelet/checkpoint.json.new";
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: usize = 32 << 20;
/// Changes come in bursts. Those within this time share one write.
const WRITE_DELAY: Duration = Duration::from_secs(1);
/// The pause after a write keeps the average below this, for the sake of SD cards.
const BYTES_PER_SECOND: usize = 128 << 10;
const RETRY: Duration = Duration::from_secs(60);
/// A section goes when two sweeps in a row find it unused.
const SWEEP_PERIOD: Duration = Duration::from_secs(10);

/// The checkpoint of one node. Cheap to clone.
#[derive(Clone)]
pub struct Checkpoint(Arc<Inner>);

struct Inner {
    data_dir: PathBuf,
    contact: watch::Receiver<Contact>,
    sections: Mutex<BTreeMap<String, Section>>,
    /// A section differs from the file.
    is_dirty: watch::Sender<bool>,
    /// A write that was cancelled goes on in its thread.
    writing: Mutex<()>,
}

/// The contents of the file.
#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    /// The identity of the data directory. A copy must not start the original's pods.
    disk: String,
    sections: BTreeMap<String, Items>,
}

impl Checkpoint {
    /// Reads the checkpoint of a data directory, or begins an empty one. `contact` is that of the
    /// client whose reads are saved.
    pub fn open(data_dir: &Path, contact: watch::Receiver<Contact>) -> Self {
        let saved = read(data_dir).unwrap_or_else(|error| {
            logging::warn!(%error, "{FILE} is not used");
            BTreeMap::new()
        });

        let is_dirty = watch::Sender::new(false);
        let section = |(name, items)| (name, Section::new(Some(items), is_dirty.clone()));
        let sections = Mutex::new(saved.into_iter().map(section).collect());
        let data_dir = data_dir.to_owned();
        Self(Arc::new(Inner { data_dir, contact, sections, is_dirty, writing: Mutex::default() }))
    }

    /// A back end that sends requests to the API server, and saves here what it reads.
    pub fn backend(&self, client: Client) -> Backend {
        Backend::api_with(client, Some(self.clone()))
    }

    /// Keeps the file up to date until `stop`. Stop it before the node stops its pods: the next start
    /// needs the cluster as it was while they ran.
    #[tasks::boxed]
    pub async fn keep(self, stop: CancellationToken) -> Result<(), !> {
        let write = async {
            let mut is_dirty = self.0.is_dirty.subscribe();
            while is_dirty.wait_for(|is_dirty| *is_dirty).await.is_ok() {
                sleep(WRITE_DELAY).await;
                sleep(self.save().await).await;
            }
        };
        let sweep = async {
            loop {
                sleep(SWEEP_PERIOD).await;
                self.sweep();
            }
        };
        stop.run_until_cancelled(async { tokio::join!(write, sweep) }).await;

        self.save().await;
        Ok(())
    }

    /// The section of this name. It stays for as long as somebody holds it.
    pub(crate) fn section(&self, name: String) -> Section {
        let mut sections = self.0.sections.lock();
        sections.entry(name).or_insert_with(|| Section::new(None, self.0.is_dirty.clone())).clone()
    }

    /// For how long no master has been reached; `None` while one is.
    pub(crate) fn outage(&self) -> Option<Duration> {
        lost_at(*self.0.contact.borrow()).map(|since| since.elapsed())
    }

    /// Returns once no master has been reached for this long.
    async fn cut_off_for(&self, duration: Duration) {
        self.lasts(lost_at, duration).await;
    }

    /// Returns once a master has been in reach for this long.
    async fn connected_for(&self, duration: Duration) {
        self.lasts(made_at, duration).await;
    }

    async fn lasts(&self, began: fn(Contact) -> Option<Instant>, duration: Duration) {
        let mut contact = self.0.contact.clone();
        loop {
            let since = began(*contact.borrow_and_update());
            let lasted = async {
                match since {
                    Some(since) if since.elapsed() >= duration => {}
                    Some(since) => sleep_until(since + duration).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = lasted => return,
                Ok(()) = contact.changed() => {}
            }
        }
    }

    /// Drops the sections that nobody needs. During an outage they could not be read again.
    fn sweep(&self) {
        if self.outage().is_none() {
            self.0.sections.lock().retain(|_, section| section.survives_sweep());
        }
    }

    /// Writes the file if it is out of date. Returns the pause before the next write.
    async fn save(&self) -> Duration {
        let this = self.clone();
        match tasks::run_blocking(move || this.write()).await {
            Ok(bytes) => Duration::from_secs((bytes / BYTES_PER_SECOND) as u64),
            Err(error) => {
                let summary = "cannot save the checkpoint for a start without masters";
                logging::warn!(%error, "{summary}");
                tasks::health::warning(summary, &error, RETRY);
                RETRY
            }
        }
    }

    /// Returns the bytes written. A file that cannot be replaced is removed, or it would grow old.
    fn write(&self) -> io::Result<usize> {
        let _writing = self.0.writing.lock();
        if !self.0.is_dirty.send_replace(false) {
            return Ok(0);
        }

        let all = self.0.sections.lock();
        let filled =
            all.iter().filter_map(|(name, section)| Some((name.clone(), section.items()?)));
        let sections = filled.collect();
        drop(all);

        write(&self.0.data_dir, sections).inspect_err(|_| {
            discard(&self.0.data_dir);
            self.0.is_dirty.send_replace(true);
        })
    }
}

/// Removes the checkpoint of a data directory, so that the next start waits for a master.
pub fn discard(data_dir: &Path) {
    for file in [FILE, TEMPORARY_FILE] {
        let path = data_dir.join(file);
        match std::fs::remove_file(&path).and_then(|()| base::file::sync_parent(&path)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                logging::warn!(%error, "cannot remove {file}");
            }
            _ => {}
        }
    }
}

fn read(data_dir: &Path) -> io::Result<BTreeMap<String, Items>> {
    let text = match std::fs::read(data_dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        text => text?,
    };

    // The parser's own message may quote a Secret.
    let stored: Stored =
        serde_json::from_slice(&text).map_err(|_| io::Error::other("it is damaged"))?;
    if stored.format != FORMAT {
        return Err(io::Error::other("another release has written it"));
    }
    if stored.disk != base::file::identity(data_dir)? {
        return Err(io::Error::other("it was copied from another machine or directory"));
    }
    Ok(stored.sections)
}

fn write(data_dir: &Path, sections: BTreeMap<String, Items>) -> io::Result<usize> {
    let disk = base::file::identity(data_dir)?;
    let text = serde_json::to_vec(&Stored { format: FORMAT, disk, sections })?;
    if text.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it exceeds {} MiB; move pods with large Secrets or ConfigMaps to other nodes",
            FILE_BYTES_MAX >> 20
        )));
    }

    let path = data_dir.join(FILE);
    base::file::create_dir_synced(path.parent().unwrap_or(data_dir), 0o755)?;
    let replacement = Replacement::via(data_dir.join(TEMPORARY_FILE), &path, 0o600)?;
    replacement.file().write_all(&text)?;
    replacement.commit()?;
    Ok(text.len())
}

fn lost_at(contact: Contact) -> Option<Instant> {
    match contact {
        Contact::Lost(at) => Some(at),
        Contact::Made(_) => None,
    }
}

fn made_at(contact: Contact) -> Option<Instant> {
    match contact {
        Contact::Made(at) => Some(at),
        Contact::Lost(_) => None,
    }
}

#[cfg(test)]
mod tests;
