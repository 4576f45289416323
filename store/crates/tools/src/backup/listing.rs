//! Lists a backup's folders into catalogs, and summarises them for users.

use bucket::Location;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;

use super::catalog::{Catalog, Segment, Snapshot};
use super::claim::{self, Claim, Position};
use super::names::{self, FileName, SegmentName};
use super::{Error, Point, now};

/// Requests that are under way at once while a backup is read.
pub(super) const REQUESTS_MAX: usize = 8;

/// The backup of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    pub name: String,
    /// Oldest first. What lies between two of them is a gap.
    pub windows: Vec<Window>,
    pub snapshots: usize,
    /// Of its snapshots and changes, as they are stored.
    pub bytes: u64,
    /// The files that are missing. Only [`verify`](super::verify()) finds damaged ones.
    pub problems: Vec<String>,
    /// When its writer was last alive, by that writer's clock. `None` without the timeline's
    /// passphrase, and for a timeline of release 0.2.
    pub heartbeat: Option<Timestamp>,
    /// A time after the last change gives that change, up to this one.
    #[doc(hidden)]
    pub restorable_until: Option<Timestamp>,
}

/// A timeline that holds anything.
pub(super) struct Listed {
    pub(super) name: String,
    pub(super) catalog: Catalog,
    /// Its newest claim, if that can be read.
    pub(super) claim: Option<Claim>,
    /// The last moment at which its cluster may have been alive, going by that claim.
    pub(super) alive_until: Option<Timestamp>,
}

impl Listed {
    pub(super) fn position(&self) -> Option<Position> {
        position(&self.catalog, self.claim.as_ref())
    }

    pub(super) fn heartbeat(&self) -> Option<Timestamp> {
        self.claim.as_ref()?.heartbeat()
    }

    /// Whether its cluster was restored from `other`, which has not moved since.
    pub(super) fn succeeds(&self, other: &Self) -> bool {
        let at_restore = self.claim.as_ref().and_then(|claim| claim.supersedes.get(&other.name));
        at_restore.is_some_and(|position| Some(*position) == other.position())
    }

    /// The end of the time for which the last change stands. There is none if the last heartbeat
    /// names an urgent change that is not here.
    pub(super) fn restorable_until(&self) -> Option<Timestamp> {
        let last_urgent = self.claim.as_ref()?.last_urgent?;
        let (_, newest) = self.catalog.newest_restorable()?;
        if newest.entry >= last_urgent { self.alive_until } else { None }
    }
}

/// `None` if the timeline is empty. Without a claim, it moves only with changes.
pub(super) fn position(catalog: &Catalog, claim: Option<&Claim>) -> Option<Position> {
    let no_claim = Claim::default();
    Some(claim.unwrap_or(&no_claim).position(catalog.segments()[catalog.head()?].end.entry))
}

/// A range in which every revision and moment can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub first: Point,
    pub last: Point,
}

/// The timelines in a place, oldest first. It needs no passphrase.
pub fn list(location: &Location) -> BoxFuture<'_, Result<Vec<Timeline>, Error>> {
    Box::pin(async move {
        let timelines = timelines(location).await?;
        Ok(timelines.iter().map(summary).collect())
    })
}

fn summary(listed: &Listed) -> Timeline {
    let catalog = &listed.catalog;
    let bytes = catalog.segments().iter().map(|segment| match segment.snapshot {
        Snapshot::Complete { bytes, .. } => segment.bytes + bytes,
        _ => segment.bytes,
    });
    Timeline {
        name: listed.name.clone(),
        heartbeat: listed.heartbeat(),
        restorable_until: listed.restorable_until(),
        windows: catalog
            .windows()
            .into_iter()
            .map(|(first, last)| Window { first, last })
            .collect(),
        snapshots: catalog.segments().iter().filter(|segment| segment.has_snapshot()).count(),
        bytes: bytes.sum(),
        problems: catalog.problems(),
    }
}

/// The names of the timelines in a place, oldest first.
pub(super) async fn timeline_names(location: &Location) -> Result<Vec<String>, Error> {
    let mut folders = location.folders().await.map_err(Error::location)?;
    folders.retain(|name| names::is_timeline(name));
    Ok(folders)
}

/// The timelines that hold anything, oldest first.
pub(super) async fn timelines(location: &Location) -> Result<Vec<Listed>, Error> {
    let mut timelines = Vec::new();
    for name in timeline_names(location).await? {
        let timeline = location.below(&name);
        let claim = match claim::newest(&timeline).await {
            Err(Error::Passphrase(_) | Error::Damaged { .. }) => None,
            claim => claim?,
        };
        let catalog = catalog(&timeline, Extent::All).await?;
        if catalog.head().is_some() {
            timelines.push(Listed { name, catalog, claim, alive_until: None });
        }
    }
    estimate_lives(&mut timelines, now());
    Ok(timelines)
}

/// A silent cluster may have lived until its claim expired, but not after a successor began.
pub(super) fn estimate_lives(timelines: &mut [Listed], now: Timestamp) {
    for nth in 0..timelines.len() {
        let timeline = &timelines[nth];
        let successors = timelines.iter().filter(|other| other.succeeds(timeline));
        let beginnings = successors.filter_map(|it| Some(it.catalog.segments().first()?.name.base));
        let end = beginnings.fold(now, |end, beginning| end.min(beginning.time));
        let expiry = timeline.claim.as_ref().and_then(Claim::expiry);
        timelines[nth].alive_until = expiry.map(|expiry| expiry.min(end));
    }
}

/// How much of a timeline is listed.
#[derive(Clone, Copy)]
pub(super) enum Extent {
    All,
    /// Back to the newest snapshot, so that the requests do not grow with the retention.
    Recent,
    /// Those, and the segments that begin before this log entry.
    RecentAndBefore(u64),
}

pub(super) async fn catalog(timeline: &Location, extent: Extent) -> Result<Catalog, Error> {
    let folders = timeline.folders().await.map_err(Error::location)?;
    let mut names: Vec<_> = folders.iter().filter_map(|name| SegmentName::parse(name)).collect();
    let (mut listed, before) = match extent {
        Extent::All => (Vec::new(), u64::MAX),
        Extent::Recent => (recent(timeline, &names).await?, 0),
        Extent::RecentAndBefore(entry) => (recent(timeline, &names).await?, entry),
    };

    names.truncate(names.len() - listed.len());
    names.retain(|name| name.base.entry < before);
    listed.extend(segments(timeline, names).await?);
    Ok(Catalog::new(listed))
}

/// Lists the last of these segments, back to the base of the newest snapshot.
async fn recent(timeline: &Location, names: &[SegmentName]) -> Result<Vec<Segment>, Error> {
    let mut listed: Vec<Segment> = Vec::new();
    loop {
        let snapshot = listed.iter().find(|segment| segment.has_snapshot());
        let first_entry = snapshot.map_or(0, |segment| segment.name.base.entry);

        // The batches grow, since mostly the first segment has a snapshot.
        let older = names.iter().rev().skip(listed.len()).take(listed.len().max(1));
        let batch: Vec<_> = older.filter(|name| name.base.entry >= first_entry).copied().collect();
        if batch.is_empty() {
            listed.retain(|segment| segment.name.base.entry >= first_entry);
            return Ok(listed);
        }
        listed.extend(segments(timeline, batch).await?);
    }
}

async fn segments(timeline: &Location, names: Vec<SegmentName>) -> Result<Vec<Segment>, Error> {
    let listings = stream::iter(names).map(|name| segment(timeline, name));
    listings.buffered(REQUESTS_MAX).try_collect().await
}

async fn segment(timeline: &Location, name: SegmentName) -> Result<Segment, Error> {
    let url = timeline.url(&name.to_string());
    let first = Segment::new(name, url.clone(), &files(timeline, &name).await?);
    if first.damage.is_none() && !matches!(first.snapshot, Snapshot::Damaged(_)) {
        return Ok(first);
    }
    // A directory that is read while it grows may show a file without the one before it.
    let mut files = files(timeline, &name).await?;
    files.retain(|(file, _)| match file {
        FileName::Changes { number, .. } => *number < first.files,
        FileName::Part(_) | FileName::SnapshotEnd { .. } => true,
    });
    Ok(Segment::new(name, url, &files))
}

/// The files of a segment with their sizes: the snapshot's parts, its end, and then the changes.
pub(super) async fn files(
    timeline: &Location,
    segment: &SegmentName,
) -> Result<Vec<(FileName, u64)>, Error> {
    let listed = timeline.below(&segment.to_string()).list().await.map_err(Error::location)?;
    let files = listed.iter().filter_map(|file| Some((FileName::parse(&file.name)?, file.size)));
    let mut files: Vec<_> = files.collect();
    files.sort_by_key(|(file, _)| match *file {
        FileName::Part(number) => (0, number),
        FileName::SnapshotEnd { parts } => (1, parts),
        FileName::Changes { number, .. } => (2, number),
    });
    Ok(files)
}

/// The numbers and ends of a segment's files of changes.
pub(super) async fn changes(
    timeline: &Location,
    segment: &SegmentName,
) -> Result<Vec<(u32, Point)>, Error> {
    let changes = files(timeline, segment).await?.into_iter().filter_map(|(file, _)| match file {
        FileName::Changes { number, end } => Some((number, end)),
        FileName::Part(_) | FileName::SnapshotEnd { .. } => None,
    });
    Ok(changes.collect())
}
