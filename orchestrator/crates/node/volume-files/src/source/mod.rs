//! A directory as a source, also while pods write to it.
//!
//! Early rounds read beside the pods. Then the pods are frozen, and the chunks that have changed are
//! set aside. The last round reads those from there. It never needs the others, which the sink has
//! under the same paths. So a renamed file counts as changed.
//!
//! | module | in the pause |
//! |---|---|
//! | `tracker`, `fanotify`, `open_files` | finds the changed files of a large volume |
//! | `baseline` | finds the changed chunks of a large file |
//! | `spool` | sets them aside |

mod baseline;
mod fanotify;
mod files;
mod open_files;
mod spool;
mod tracker;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base::{duration, size};

use crate::index::{self, Index};
use crate::limits::PAUSE_MAX;
use crate::root::Root;
use crate::scan::Scan;
use crate::{Chunk, ChunkId, Error, ErrorKind, Listing, Reserve, Result, Source, State, blocking};
use files::Files;
use spool::Spool;
use tracker::Tracker;

/// So few changed bytes are set aside at once.
const SMALL_BYTES: u64 = 32 << 20;
/// The most rounds before the first pause.
const EARLY_ROUNDS_MAX: u32 = 4;
/// How often the pods are frozen before the copy fails.
const PAUSES_MAX: u32 = 3;
/// A volume with fewer entries is listed whole in the pause, which takes some tens of milliseconds.
pub(crate) const TRACKED_ENTRIES_MIN: usize = if cfg!(test) { 300 } else { 2000 };

/// The pods that use a directory.
#[async_trait]
pub trait Writers: Send + Sync {
    /// Runs their hooks. It is called once, after the first round.
    async fn prepare(&self) -> Result<()>;

    /// Freezes them for at most `bound`, and lets no other start. Fails with
    /// [`ErrorKind::PauseExceeded`] if they do not stop in time.
    async fn pause(&self, bound: Duration) -> Result<Box<dyn Paused>>;

    /// Called when the state is captured, so that another copy may run their hooks again.
    fn release(&self) {}
}

/// Frozen pods. Dropping it thaws them.
pub trait Paused: Send {
    /// When they were frozen; `None` if no pod runs.
    fn since(&self) -> Option<Instant>;

    /// Whether none has been thawed meanwhile.
    fn is_intact(&self) -> bool;

    /// The ids of all frozen processes. Without them, the pause lists every file.
    fn pids(&self) -> Option<Vec<i32>> {
        None
    }
}

/// How a directory is read that pods may write to.
pub struct Live {
    /// These pods.
    pub writers: Box<dyn Writers>,
    /// How long they may be frozen at a time.
    pub pause_max: Duration,
    /// The folder in which files are set aside. Reflinks need it on the directory's file system.
    pub spool_folder: PathBuf,
    /// What must stay free there.
    pub reserve: Reserve,
    /// The file that keeps digests for the next copy, which then reads only what has changed.
    pub index_file: PathBuf,
}

/// A directory as a [`Source`].
pub struct DirectorySource {
    files: Arc<Files>,
    live: Option<Arc<Live>>,
    /// The current round, and the files that were set aside for it.
    round: Option<(Arc<Listing>, Option<Arc<Spool>>)>,
    rounds: u32,
    pauses: u32,
    /// The bytes that the previous round had to read.
    changed_bytes: u64,
    /// The number of entries in the previous round.
    entries: usize,
    /// False once a [`Tracker`] has failed its audit.
    may_track: bool,
}

impl DirectorySource {
    /// A directory that nothing writes to. It takes one round.
    #[tasks::boxed]
    pub async fn open(path: &Path) -> Result<Self> {
        Self::new(path.to_owned(), None).await
    }

    /// A directory that pods may write to.
    #[tasks::boxed]
    pub async fn live(path: &Path, live: Live) -> Result<Self> {
        if live.pause_max.is_zero() || live.pause_max > PAUSE_MAX {
            let longest = duration::format(PAUSE_MAX);
            return Err(Error::invalid(format!("a pause must be above 0s and at most {longest}")));
        }
        Self::new(path.to_owned(), Some(Arc::new(live))).await
    }

    async fn new(path: PathBuf, live: Option<Arc<Live>>) -> Result<Self> {
        blocking(move |_| {
            let root = Root::open(&path)?;
            let index = live.as_ref().map(|live| Index::load(&live.index_file)).unwrap_or_default();
            let files = Arc::new(Files::new(root, index, live.clone())?);
            Ok(Self {
                files,
                live,
                round: None,
                rounds: 0,
                pauses: 0,
                changed_bytes: 0,
                entries: 0,
                may_track: true,
            })
        })
        .await
    }

    async fn scan(&self) -> Result<Scan> {
        let files = Arc::clone(&self.files);
        blocking(move |cancel| files.scan(cancel)).await
    }

    /// The scan that may precede a pause. It also brings the inodes into memory.
    async fn scan_and_track(&self) -> Result<(Scan, Option<Tracker>)> {
        // The last attempt must not depend on an audit.
        let has_spare_pause = self.pauses + 1 < PAUSES_MAX;
        if self.may_track && has_spare_pause && self.entries >= TRACKED_ENTRIES_MIN {
            let files = Arc::clone(&self.files);
            return blocking(move |cancel| files.scan_and_track(cancel)).await;
        }
        Ok((self.scan().await?, None))
    }

    async fn read_in_place(&mut self, scan: Scan, state: Option<State>) -> Result<Listing> {
        self.changed_bytes = scan.changed_bytes;
        self.entries = scan.entries.len();
        let files = Arc::clone(&self.files);
        blocking(move |cancel| files.hash_in_place(scan, state, cancel)).await
    }

    async fn next_live_round(&mut self, live: &Arc<Live>) -> Result<(Listing, Option<Spool>)> {
        if self.rounds == 1 {
            live.writers.prepare().await?;
        }
        let (scan, tracker) = self.scan_and_track().await?;
        if !self.is_pause_due(scan.changed_bytes) {
            // Closing a fanotify group blocks.
            tokio::task::spawn_blocking(move || drop(tracker));
            return Ok((self.read_in_place(scan, None).await?, None));
        }

        let changed = (scan.changed.len(), scan.changed_bytes);
        drop(scan);
        self.pauses += 1;
        let began = Instant::now();
        match self.pause(live, tracker).await {
            Ok(Some((listing, spool))) => {
                live.writers.release();
                return Ok((listing, Some(spool)));
            }
            Ok(None) => {
                logging::info!("a volume has changed without an event; its pause is repeated");
                self.may_track = false;
            }
            Err(error) if !matches!(error.kind, ErrorKind::PauseExceeded | ErrorKind::NoSpace) => {
                return Err(error);
            }
            Err(error) if self.pauses == PAUSES_MAX => return Err(give_up(error, changed)),
            Err(_) => {}
        }

        // The pods get as long to catch up as they have lost. Another round then leaves less to set
        // aside.
        tokio::time::sleep(began.elapsed().min(live.pause_max)).await;
        let scan = self.scan().await?;
        Ok((self.read_in_place(scan, None).await?, None))
    }

    /// Another early round is worth its time only while the changes keep shrinking. The first one
    /// proves nothing if the index has spared it most files.
    fn is_pause_due(&self, changed_bytes: u64) -> bool {
        let has_stalled = self.rounds > 1 && changed_bytes > self.changed_bytes / 2;
        self.rounds > 0
            && (changed_bytes <= SMALL_BYTES
                || has_stalled
                || self.rounds >= EARLY_ROUNDS_MAX
                || self.pauses > 0)
    }

    /// The last round. `None` if the tracker may have missed a change.
    async fn pause(
        &self,
        live: &Live,
        tracker: Option<Tracker>,
    ) -> Result<Option<(Listing, Spool)>> {
        // Nothing is deleted for the first attempt: the second may need less room.
        let reserve =
            if self.pauses == 1 { live.reserve.without_reclaim() } else { live.reserve.clone() };
        let folder = live.spool_folder.clone();
        let spool = blocking(move |_| Spool::new(&folder, reserve)).await?;

        let paused = live.writers.pause(live.pause_max).await?;
        let since = paused.since();
        let time = index::now();
        let pids = if tracker.is_some() { paused.pids() } else { None };
        // Without pods to freeze, it only delays those that want to start.
        let bound = if since.is_some() { live.pause_max } else { PAUSE_MAX };
        let deadline = since.unwrap_or_else(Instant::now) + bound;
        let files = Arc::clone(&self.files);
        let capturing =
            blocking(move |cancel| files.capture(spool, tracker, pids.as_deref(), cancel));
        let done = tokio::time::timeout_at(deadline.into(), capturing).await;
        let is_intact = paused.is_intact();
        drop(paused);
        let state = State { time, pause: since.map(|since| since.elapsed()).unwrap_or_default() };

        let capture = match done {
            Ok(capture) if is_intact => capture?,
            _ => {
                let why =
                    format!("the changed files were not copied within {}", duration::format(bound));
                return Err(Error::new(ErrorKind::PauseExceeded, why));
            }
        };
        let files = Arc::clone(&self.files);
        blocking(move |cancel| files.complete(capture, state, cancel)).await
    }
}

fn give_up(last: Error, (files, bytes): (usize, u64)) -> Error {
    let remedy = if last.kind == ErrorKind::NoSpace { "Make room" } else { "Allow a longer pause" };
    let why = format!(
        "the volume's pods were paused {PAUSES_MAX} times in vain: {last}. {files} files of {} keep \
         changing. {remedy}, stop the pods for the copy, or keep the node's data \
         directory on a file system with reflinks (XFS, Btrfs)",
        size::binary(bytes)
    );
    Error::new(last.kind, why)
}

#[async_trait]
impl Source for DirectorySource {
    async fn list(&mut self) -> Result<Arc<Listing>> {
        self.round = None;
        let (listing, spool) = if let Some(live) = self.live.clone() {
            self.next_live_round(&live).await?
        } else {
            let state = State { time: index::now(), pause: Duration::ZERO };
            let scan = self.scan().await?;
            (self.read_in_place(scan, Some(state)).await?, None)
        };
        self.rounds += 1;
        Ok(Arc::clone(&self.round.insert((Arc::new(listing), spool.map(Arc::new))).0))
    }

    async fn read(&mut self, chunks: &[ChunkId]) -> Result<Vec<Chunk>> {
        let round = self.round.clone();
        let (listing, spool) = round.ok_or_else(|| Error::invalid("no round has begun"))?;
        let files = Arc::clone(&self.files);
        let ids = chunks.to_vec();
        blocking(move |_| files.read(&listing, spool.as_deref(), &ids)).await
    }
}
