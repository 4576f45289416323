//! Rebuilds a store from a snapshot and the changes after it.
//!
//! Every entry must follow the one before, and give the revision that it gave in the cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base::blocking::run_blocking;
use bucket::Location;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use store_engine::command::{self, Command};
use store_engine::engine::transfer::{Head, ReceiveError, Receiving};
use store_engine::engine::{Engine, EngineConfig, Identity, Storage};
use store_engine::fault::Fault;
use tokio::time::Instant;

use super::catalog::{Catalog, Snapshot};
use super::file::{self, Change, UNKNOWN_REVISION};
use super::listing::{self, REQUESTS_MAX};
use super::names::{FileName, SegmentName};
use super::{Error, Point, Progress, Target, snapshot};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A store that is being rebuilt.
pub(super) struct Rebuilt {
    pub(super) engine: Engine,
    pub(super) at: Point,
    /// The index that the engine was given last. An entry that is cut takes one for each command.
    index: u64,
}

/// Reads a timeline into a database directory.
pub(super) struct Replay<'a> {
    pub(super) timeline: Location,
    pub(super) catalog: Catalog,
    pub(super) directory: PathBuf,
    pub(super) identity: Identity,
    /// Compare a loaded snapshot with the digest that was recorded with it.
    pub(super) checks_digest: bool,
    pub(super) progress: Progress<'a>,
    pub(super) reported: Instant,
}

impl Replay<'_> {
    /// Follows a chain of segments up to the target. Returns `None` after it has found a damaged
    /// file and marked it in the catalog.
    pub(super) async fn run(
        &mut self,
        chain: &[usize],
        target: Target,
    ) -> Result<Option<Rebuilt>, Error> {
        let loaded = self.load(chain[0]).await;
        let Some(mut store) = self.unless_damaged(loaded, chain[0], None)? else { return Ok(None) };
        for (step, nth) in chain.iter().enumerate() {
            let next = chain.get(step + 1).map(|next| self.catalog.segments()[*next].name.base);
            let until = next.map_or(target, |base| Target::Entry(base.entry));
            let mut good = store.at;
            let replayed = self.replay(store, *nth, until, &mut good).await;
            match self.unless_damaged(replayed, *nth, Some(good))? {
                Some(replayed) => store = replayed,
                None => return Ok(None),
            }
        }
        Ok(Some(store))
    }

    fn unless_damaged(
        &mut self,
        result: Result<Rebuilt, Error>,
        segment: usize,
        after: Option<Point>,
    ) -> Result<Option<Rebuilt>, Error> {
        let Err(Error::Damaged { problem, .. }) = result else { return result.map(Some) };
        (self.progress)(&format!("warning: {problem}"));
        self.catalog.mark_damaged(segment, after, problem);
        Ok(None)
    }

    fn report(&mut self, line: impl FnOnce() -> String) {
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            self.reported = Instant::now();
            (self.progress)(&line());
        }
    }

    /// Makes a new store from a segment's snapshot.
    async fn load(&mut self, nth: usize) -> Result<Rebuilt, Error> {
        let segment = self.catalog.segments()[nth].clone();
        let Snapshot::Complete { parts, .. } = segment.snapshot else {
            unreachable!("a chain that can be restored begins with a snapshot")
        };
        let name = segment.name;
        let timeline = self.timeline.clone();
        let directory = self.directory.clone();
        let identity = self.identity;
        let mut engine = run_blocking(move || empty_engine(&directory, identity)).await?;
        let files = stream::iter(0..parts).map(|n| file::read(&timeline, &name, FileName::Part(n)));
        let mut files = files.buffered(REQUESTS_MAX / 2);
        let mut receiving = None;
        for number in 0..parts {
            let records = files.next().await.expect("one file for each part")?;
            let reader = engine.reader();
            let url = timeline.url(&name.path(FileName::Part(number)));
            let taken = run_blocking(move || {
                let mut records = records.into_iter();
                let mut receiving: Receiving = match receiving {
                    Some(receiving) => receiving,
                    None => reader.receive(head(records.next(), name.base)?, None)?,
                };
                records.try_for_each(|chunk| receiving.take(chunk)).map(|()| receiving)
            });
            receiving = Some(taken.await.map_err(|error| receive_error(&url, error))?);
            self.report(|| format!("loaded {} of the snapshot's {parts} parts", number + 1));
        }
        let url = timeline.url(&name.path(FileName::SnapshotEnd { parts }));
        let installed = run_blocking(move || {
            engine.install(receiving.ok_or(ReceiveError::Gap)?.finish()?)?;
            Ok(engine)
        });
        let engine = installed.await.map_err(|error| receive_error(&url, error))?;
        let store = Rebuilt::new(engine, name.base);
        if self.checks_digest && store.digest().await? != self.recorded_digest(&name, parts).await?
        {
            return Err(Error::damaged(&url, "the snapshot has another digest than was recorded"));
        }
        Ok(store)
    }

    pub(super) fn recorded_digest(
        &self,
        segment: &SegmentName,
        parts: u32,
    ) -> impl Future<Output = Result<u32, Error>> + use<> {
        let timeline = self.timeline.clone();
        let segment = *segment;
        async move {
            let end = FileName::SnapshotEnd { parts };
            let records = file::read(&timeline, &segment, end).await?;
            let digest = records.first().and_then(|record| record[..].try_into().ok());
            let missing = || Error::damaged(&timeline.url(&segment.path(end)), "it has no digest");
            digest.map(u32::from_le_bytes).ok_or_else(missing)
        }
    }

    /// Applies a segment's changes up to the target. `good` follows the end of the last whole file.
    async fn replay(
        &mut self,
        mut store: Rebuilt,
        nth: usize,
        target: Target,
        good: &mut Point,
    ) -> Result<Rebuilt, Error> {
        if target.is_reached(store.at) {
            return Ok(store);
        }
        let name = self.catalog.segments()[nth].name;
        let timeline = self.timeline.clone();
        let mut wanted = listing::changes(&timeline, &name).await?;
        let Some(last) = wanted.iter().position(|(_, end)| target.is_reached(*end)) else {
            return Err(Error::damaged(&timeline.url(&name.to_string()), "it has lost files"));
        };
        wanted.truncate(last + 1);
        let files = stream::iter(wanted.clone());
        let files = files.map(|(number, end)| file::read_changes(&timeline, &name, number, end));
        let mut files = files.buffered(REQUESTS_MAX);
        for (number, end) in wanted {
            let changes = files.next().await.expect("one file for each name")?;
            let url = timeline.url(&name.path(FileName::Changes { number, end }));
            store =
                run_blocking(move || store.apply(&changes, target, &url).map(|()| store)).await?;
            *good = store.at;
            self.report(|| format!("replayed up to {good}"));
        }
        Ok(store)
    }
}

impl Rebuilt {
    pub(super) fn new(engine: Engine, at: Point) -> Self {
        Self { engine, at, index: at.entry }
    }

    /// Applies the changes of the file at `url` that are not after the target.
    pub(super) fn apply(
        &mut self,
        changes: &[Change],
        target: Target,
        url: &str,
    ) -> Result<(), Error> {
        for Change { at, commands } in changes {
            let is_unknown = at.revision == UNKNOWN_REVISION;
            let is_cut = match target {
                Target::Revision(revision) => is_unknown || revision <= at.revision,
                _ => false,
            };
            if target.is_reached(self.at) || !is_cut && !target.includes(*at) {
                break;
            }
            if at.entry != self.at.entry + 1 {
                return Err(Error::damaged(url, format!("it lacks entry {}", self.at.entry + 1)));
            }
            let commands = command::decode(commands.clone());
            let commands = commands.map_err(|error| Error::damaged(url, error))?;
            self.at = Point { revision: self.at.revision, ..*at };
            for commands in commands.chunks(if is_cut { 1 } else { usize::MAX }) {
                self.apply_commands(commands)?;
                if is_cut && target.is_reached(self.at) {
                    return Ok(());
                }
            }
            if !is_unknown && self.at != *at {
                let reason =
                    format!("replaying it ends at revision {} in place of {at}", self.at.revision);
                return Err(Error::damaged(url, reason));
            }
        }
        Ok(())
    }

    fn apply_commands(&mut self, commands: &[Command]) -> Result<(), Fault> {
        self.index += 1;
        let large_delete = match commands {
            [command] => self.engine.apply_large_delete(self.index, command)?,
            _ => None,
        };
        let applied = match large_delete {
            Some(applied) => applied,
            None => self.engine.apply(self.index, None, commands)?,
        };
        self.at.revision = applied.outcomes.last().map_or(self.at.revision, |last| last.revision.0);
        Ok(())
    }

    pub(super) fn digest(&self) -> impl Future<Output = Result<u32, Error>> + use<> {
        let snapshot = self.engine.reader().consistent_snapshot();
        run_blocking(move || snapshot::digest(&snapshot, &|| false))
    }
}

/// Opens an engine without data, in place of what an earlier attempt has left.
fn empty_engine(directory: &Path, identity: Identity) -> Result<Engine, Fault> {
    if directory.exists() {
        let removed = std::fs::remove_dir_all(directory);
        removed.map_err(|error| Fault::io(format!("remove {}", directory.display()), error))?;
    }
    Engine::open(EngineConfig::new(Storage::Directory(directory.to_owned()), identity))
}

fn head(record: Option<Bytes>, base: Point) -> Result<Head, ReceiveError> {
    let head = record.and_then(|record| Head::from_bytes(record).ok());
    head.filter(|head| (head.applied(), head.revision().0) == (Some(base.entry), base.revision))
        .ok_or(ReceiveError::Damaged("the head"))
}

fn receive_error(url: &str, error: ReceiveError) -> Error {
    match error {
        ReceiveError::Store(fault) => fault.into(),
        other => Error::damaged(url, other),
    }
}
