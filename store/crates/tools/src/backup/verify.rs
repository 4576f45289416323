//! Proves that a timeline can be restored, by restoring all of it.
//!
//! Each snapshot is loaded and compared with the digest that the leader recorded. The changes after
//! it are replayed, and must arrive at the digest of the next snapshot. Files that retention deletes
//! meanwhile are skipped. If the newest changes cannot be restored, their writer is asked for a
//! snapshot, since it reads its own files only slowly.

use std::path::Path;

use base::blocking::run_blocking;
use bucket::Location;
use futures_util::future::BoxFuture;
use store_engine::command::Revision;
use store_engine::engine::Identity;
use store_engine::fault::Fault;
use store_engine::random::Random;
use tokio::time::Instant;

use super::catalog::{Catalog, Snapshot};
use super::listing::{self, Extent};
use super::outages::Outages;
use super::replay::{Rebuilt, Replay};
use super::restore::existing_timelines;
use super::{Error, Point, Progress, Target, fence, select};

/// How often it begins again because files that it needs have expired.
const ATTEMPTS_MAX: usize = 5;

/// A timeline in which nothing is damaged or missing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    pub timeline: String,
    pub snapshots: usize,
    /// Ranges between its first and its newest point that it does not hold.
    pub gaps: usize,
    pub newest: Point,
    /// HashKV of the store at that point.
    pub hash: u32,
}

/// Restores all of a timeline, by default the newest, in a temporary directory inside `scratch`.
/// That needs the room of one data directory.
pub fn verify<'a>(
    location: &'a Location,
    timeline: Option<&'a str>,
    scratch: &'a Path,
    progress: Progress<'a>,
) -> BoxFuture<'a, Result<Verified, Error>> {
    Box::pin(async move {
        let outages = Outages::new(progress);
        let location = outages.patient(location);
        let mut progress = |line: &str| outages.report(line);
        tokio::select! {
            verified = verify_in(&location, timeline, scratch, &mut progress) => verified,
            never = outages.report_failures() => match never {},
        }
    })
}

async fn verify_in(
    location: &Location,
    timeline: Option<&str>,
    scratch: &Path,
    progress: Progress<'_>,
) -> Result<Verified, Error> {
    let timelines = existing_timelines(location).await?;
    let (name, catalog, _) = select::timeline(timelines, timeline, Target::Newest)?;
    let directory = scratch.join(format!("store-verify-{:08x}", Random::from_system().salt()));
    let timeline = location.below(&name);
    let identity = Identity::default();
    let checks_digest = true;
    let reported = Instant::now();
    let mut replay =
        Replay { timeline, catalog, directory, identity, checks_digest, progress, reported };
    let verified = verify_timeline(&mut replay, name.clone()).await;

    // Whoever verifies may lack the right to write, and learns of the damage all the same.
    if let Err(Error::Damaged { last, .. }) = &verified
        && last.map(|last| last.entry) < head(&replay.catalog).map(|head| head.entry)
        && fence::ask_for_snapshot(location, &name).await == Ok(true)
    {
        (replay.progress)("the running store saves a new snapshot, to get past the damage");
    }

    // It is missing if nothing could be loaded.
    let _ = run_blocking(move || std::fs::remove_dir_all(replay.directory)).await;
    verified
}

fn head(catalog: &Catalog) -> Option<Point> {
    catalog.head().map(|nth| catalog.segments()[nth].end)
}

async fn verify_timeline(replay: &mut Replay<'_>, timeline: String) -> Result<Verified, Error> {
    for attempt in 1..=ATTEMPTS_MAX {
        let (mismatches, hash) = restore_all(replay).await?;
        if replay.catalog.problems().is_empty() {
            return conclude(&replay.catalog, timeline, mismatches, hash);
        }

        let newer = listing::catalog(&replay.timeline, Extent::All).await?;
        let retained = replay.catalog.without_expired(&newer);
        let has_expired = retained.segments().len() < replay.catalog.segments().len();
        if has_expired {
            (replay.progress)("files that have expired meanwhile are skipped");
        }

        // A segment that was listed before its snapshot was complete seems to need its expired parent.
        let is_in_doubt = has_expired && mismatches.is_empty() && !retained.problems().is_empty();
        if head(&retained) == head(&replay.catalog) && (!is_in_doubt || attempt == ATTEMPTS_MAX) {
            return conclude(&retained, timeline, mismatches, hash);
        }
        replay.catalog = newer;
    }
    Err(Error::Target("the backup expires faster than it can be verified".to_owned()))
}

/// Marks damaged files in the catalog. Returns the snapshots that contradict the changes before
/// them, and HashKV of the newest point.
async fn restore_all(replay: &mut Replay<'_>) -> Result<(Vec<String>, u32), Error> {
    let mut problems = Vec::new();
    let mut hash = 0;
    for nth in 0..replay.catalog.segments().len() {
        while let Some(end) = end_of_chain(&replay.catalog, nth) {
            let chain = replay.catalog.chain(nth);
            let Some(store) = replay.run(&chain, Target::Entry(end.entry)).await? else { continue };
            problems.extend(compare_with_next_snapshots(replay, nth, &store).await?);
            if replay.catalog.newest_restorable().is_some_and(|(_, newest)| newest == end) {
                hash = run_blocking(move || hash_kv(&store)).await?;
            }
            break;
        }
    }
    Ok((problems, hash))
}

fn conclude(
    catalog: &Catalog,
    timeline: String,
    mut problems: Vec<String>,
    hash: u32,
) -> Result<Verified, Error> {
    problems.extend(catalog.problems());
    match catalog.newest_restorable().map(|(_, newest)| newest) {
        Some(newest) if problems.is_empty() => {
            let snapshots = catalog.segments().iter().filter(|it| it.has_snapshot()).count();
            Ok(Verified { timeline, snapshots, gaps: catalog.windows().len() - 1, newest, hash })
        }
        last => Err(Error::Damaged { problem: problems.join("; "), last }),
    }
}

/// The last restorable point of a segment, unless the restore of a later segment passes it.
fn end_of_chain(catalog: &Catalog, nth: usize) -> Option<Point> {
    let end = catalog.reach(nth).ok()?;
    let is_passed = catalog.restorable().any(|(child, reach)| {
        catalog.parent(child) == Some(nth)
            && !catalog.segments()[child].has_snapshot()
            && reach.entry >= end.entry
    });
    (!is_passed).then_some(end)
}

/// Names the snapshots of the same point as `store` that hold something else.
async fn compare_with_next_snapshots(
    replay: &mut Replay<'_>,
    nth: usize,
    store: &Rebuilt,
) -> Result<Vec<String>, Error> {
    let mut problems = Vec::new();
    for child in 0..replay.catalog.segments().len() {
        let segment = &replay.catalog.segments()[child];
        if let Snapshot::Complete { parts, .. } = segment.snapshot
            && replay.catalog.parent(child) == Some(nth)
            && segment.name.base.entry == store.at.entry
        {
            let problem = format!("the changes before {} do not lead to its snapshot", segment.url);
            match replay.recorded_digest(&segment.name, parts).await {
                Ok(recorded) if recorded != store.digest().await? => problems.push(problem),
                // A damaged file is named when its own snapshot is loaded.
                Ok(_) | Err(Error::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(problems)
}

fn hash_kv(store: &Rebuilt) -> Result<u32, Fault> {
    match store.engine.reader().view().hash_kv(Revision(0)) {
        Ok(digest) => Ok(digest.hash),
        Err(store_engine::fault::Error::Failed(fault)) => Err(fault),
        Err(store_engine::fault::Error::Refused(_)) => {
            unreachable!("the newest revision can be read")
        }
    }
}
