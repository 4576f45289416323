//! Directories as a source, also while pods write to them.
//!
//! Early rounds read beside the pods. Then the pods are frozen, and the chunks that have changed are
//! set aside. The last round reads those from there. It never needs the others, which the sink has
//! under the same paths. So a renamed file counts as changed.
//!
//! Several directories go through the rounds together, like one larger directory. So their hooks run
//! once, and one pause takes them all.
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

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base::{duration, size};
use futures_util::future::try_join_all;

use crate::index;
use crate::limits::PAUSE_MAX;
use crate::root::Root;
use crate::scan::Scan;
use crate::{
    Cancel, Chunk, ChunkId, Error, ErrorKind, Listing, Reserve, Result, Source, State, blocking,
};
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

/// The pods that use the directories of a source.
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

/// How directories are read that pods may write to.
pub struct Live {
    /// These pods.
    pub writers: Box<dyn Writers>,
    /// How long they may be frozen at a time.
    pub pause_max: Duration,
    /// The folder in which files are set aside. Reflinks need it on the directory's file system.
    pub spool_folder: PathBuf,
    /// What must stay free there.
    pub reserve: Reserve,
}

/// A directory that pods may write to.
pub struct LiveDirectory {
    /// Tells it from the other directories of its source in errors.
    pub name: String,
    pub path: PathBuf,
    /// The file that keeps digests for the next copy, which then reads only what has changed.
    pub index_file: PathBuf,
}

/// One directory or several as a [`Source`]. In each round it lists them in turn, and reads from
/// the one that it has listed last.
pub struct DirectorySource {
    members: Vec<Member>,
    live: Option<Arc<Live>>,
    /// What is left of the current round, beginning with the directory that is being read.
    parts: VecDeque<Part>,
    rounds: u32,
    pauses: u32,
    /// The bytes that the previous round had to read.
    changed_bytes: u64,
    /// False once a [`Tracker`] has failed its audit.
    may_track: bool,
}

/// One directory of a source.
struct Member {
    name: String,
    files: Arc<Files>,
    /// The number of its entries in the previous round.
    entries: usize,
}

/// One directory's part of a round.
#[derive(Clone)]
struct Part {
    member: usize,
    listing: Arc<Listing>,
    /// The files that were set aside for it.
    spool: Option<Arc<Spool>>,
}

/// The listing of each member, and the files that were set aside for it.
type Round = Vec<(Listing, Option<Spool>)>;

impl DirectorySource {
    /// A directory that nothing writes to. It takes one round.
    #[tasks::boxed]
    pub async fn open(path: &Path) -> Result<Self> {
        let path = path.to_owned();
        let files = blocking(move |_| Files::new(Root::open(&path)?, None)).await?;
        let member = Member { name: String::new(), files: Arc::new(files), entries: 0 };
        Ok(Self::new(vec![member], None))
    }

    /// Directories that pods may write to. Their last round is of one moment.
    #[tasks::boxed]
    pub async fn live(directories: Vec<LiveDirectory>, live: Live) -> Result<Self> {
        if live.pause_max.is_zero() || live.pause_max > PAUSE_MAX {
            let longest = duration::format(PAUSE_MAX);
            return Err(Error::invalid(format!("a pause must be above 0s and at most {longest}")));
        }

        let mut members = Vec::new();
        for LiveDirectory { name, path, index_file } in directories {
            let index_file = Some((index_file, live.reserve.clone()));
            let files = blocking(move |_| Files::new(Root::open(&path)?, index_file)).await?;
            members.push(Member { name, files: Arc::new(files), entries: 0 });
        }
        Ok(Self::new(members, Some(Arc::new(live))))
    }

    fn new(members: Vec<Member>, live: Option<Arc<Live>>) -> Self {
        let parts = VecDeque::new();
        Self { members, live, parts, rounds: 0, pauses: 0, changed_bytes: 0, may_track: true }
    }

    /// Runs a blocking step for all members side by side, each with its own input.
    async fn for_each<I: Send + 'static, T: Send + 'static>(
        &self,
        inputs: Vec<I>,
        step: impl Fn(&Files, I, &Cancel) -> Result<T> + Clone + Send + 'static,
    ) -> Result<Vec<T>> {
        assert_eq!(inputs.len(), self.members.len());
        let has_several = self.members.len() > 1;
        let mut steps = Vec::new();
        for (member, input) in self.members.iter().zip(inputs) {
            let files = Arc::clone(&member.files);
            let name = member.name.clone();
            let step = step.clone();
            steps.push(blocking(move |cancel| {
                let done = step(&files, input, cancel);
                done.map_err(|error| if has_several { error.context(name) } else { error })
            }));
        }
        try_join_all(steps).await
    }

    async fn scan(&self) -> Result<Vec<Scan>> {
        self.for_each(vec![(); self.members.len()], |files, (), cancel| files.scan(cancel)).await
    }

    /// The scans that may precede a pause. They also bring the inodes into memory.
    async fn scan_and_track(&self) -> Result<(Vec<Scan>, Vec<Option<Tracker>>)> {
        // The last attempt must not depend on an audit.
        let may_track = self.may_track && self.pauses + 1 < PAUSES_MAX;
        let is_tracked = |member: &Member| may_track && member.entries >= TRACKED_ENTRIES_MIN;
        let tracked = self.members.iter().map(is_tracked).collect();

        let scanned = self.for_each(tracked, |files, is_tracked: bool, cancel| {
            if is_tracked { files.scan_and_track(cancel) } else { Ok((files.scan(cancel)?, None)) }
        });
        Ok(scanned.await?.into_iter().unzip())
    }

    async fn read_in_place(&mut self, scans: Vec<Scan>, state: Option<State>) -> Result<Round> {
        self.changed_bytes = scans.iter().map(|scan| scan.changed_bytes).sum();
        for (member, scan) in self.members.iter_mut().zip(&scans) {
            member.entries = scan.entries.len();
        }
        self.for_each(scans, move |files, scan, cancel| {
            Ok((files.hash_in_place(scan, state, cancel)?, None))
        })
        .await
    }

    async fn next_round(&mut self) -> Result<Round> {
        if let Some(live) = self.live.clone() {
            return self.next_live_round(&live).await;
        }
        let state = State { time: index::now(), pause: Duration::ZERO };
        let scans = self.scan().await?;
        self.read_in_place(scans, Some(state)).await
    }

    async fn next_live_round(&mut self, live: &Arc<Live>) -> Result<Round> {
        if self.rounds == 1 {
            live.writers.prepare().await?;
        }
        let (scans, trackers) = self.scan_and_track().await?;
        let changed_bytes = scans.iter().map(|scan| scan.changed_bytes).sum();
        if !self.is_pause_due(changed_bytes) {
            // Closing a fanotify group blocks.
            tokio::task::spawn_blocking(move || drop(trackers));
            return self.read_in_place(scans, None).await;
        }

        let changed = (scans.iter().map(|scan| scan.changed.len()).sum(), changed_bytes);
        drop(scans);
        self.pauses += 1;
        let began = Instant::now();
        match self.pause(live, trackers).await {
            Ok(Some(round)) => {
                live.writers.release();
                return Ok(round);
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
        let scans = self.scan().await?;
        self.read_in_place(scans, None).await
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

    /// The last round. `None` if a tracker may have missed a change.
    async fn pause(&self, live: &Live, trackers: Vec<Option<Tracker>>) -> Result<Option<Round>> {
        // Nothing is deleted for the first attempt: the second may need less room.
        let reserve =
            if self.pauses == 1 { live.reserve.without_reclaim() } else { live.reserve.clone() };
        let folder = live.spool_folder.clone();
        let is_tracked = trackers.iter().any(Option::is_some);
        let prepared = self.for_each(trackers, move |_, tracker, _| {
            Ok((Spool::new(&folder, reserve.clone())?, tracker))
        });
        let prepared = prepared.await?;

        let paused = live.writers.pause(live.pause_max).await?;
        let since = paused.since();
        let time = index::now();
        let pids = if is_tracked { paused.pids() } else { None };
        // Without pods to freeze, it only delays those that want to start.
        let bound = if since.is_some() { live.pause_max } else { PAUSE_MAX };
        let deadline = since.unwrap_or_else(Instant::now) + bound;
        let capturing = self.for_each(prepared, move |files, (spool, tracker), cancel| {
            files.capture(spool, tracker, pids.as_deref(), cancel)
        });
        let done = tokio::time::timeout_at(deadline.into(), capturing).await;
        let is_intact = paused.is_intact();
        drop(paused);
        let state = State { time, pause: since.map(|since| since.elapsed()).unwrap_or_default() };

        let captures = match done {
            Ok(captures) if is_intact => captures?,
            _ => {
                let why =
                    format!("the changed files were not copied within {}", duration::format(bound));
                return Err(Error::new(ErrorKind::PauseExceeded, why));
            }
        };

        // One failed audit voids the pause for all members, so none is completed before.
        let audits = self
            .for_each(captures, move |files, capture, cancel| files.audit(capture, state, cancel));
        let audited: Option<Vec<_>> = audits.await?.into_iter().collect();
        let Some(audited) = audited else { return Ok(None) };
        let round = self.for_each(audited, move |files, (scan, spool), cancel| {
            Ok((files.complete(scan, &spool, state, cancel)?, Some(spool)))
        });
        round.await.map(Some)
    }

    fn current(&self) -> Result<&Part> {
        self.parts.front().ok_or_else(|| Error::invalid("no round has begun"))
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
        self.parts.pop_front();
        if self.parts.is_empty() {
            for (member, (listing, spool)) in self.next_round().await?.into_iter().enumerate() {
                let listing = Arc::new(listing);
                self.parts.push_back(Part { member, listing, spool: spool.map(Arc::new) });
            }
            self.rounds += 1;
        }
        Ok(Arc::clone(&self.current()?.listing))
    }

    async fn read(&mut self, chunks: &[ChunkId]) -> Result<Vec<Chunk>> {
        let Part { member, listing, spool } = self.current()?.clone();
        let files = Arc::clone(&self.members[member].files);
        let ids = chunks.to_vec();
        blocking(move |_| files.read(&listing, spool.as_deref(), &ids)).await
    }
}
