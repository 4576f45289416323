//! Deletes the segments that no moment of the retention needs, and checks that the newest changes
//! can still be restored. Other timelines are never touched.
//!
//! Files go in the reverse order of their writing. Wherever that is interrupted, what is left looks
//! like a backup that has stopped earlier, and not like a damaged one.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bucket::Location;
use jiff::Timestamp;
use tokio::time::timeout;

use super::catalog::{Catalog, Snapshot};
use super::listing::{self, Extent};
use super::monitor::Activity;
use super::names::{FileName, SegmentName};
use super::writer::Writer;
use super::{Error, blocking, now};

/// The longest time between two passes. Each lists the whole timeline.
const INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);

pub(super) async fn run(writer: &Writer<'_>) -> Infallible {
    let config = &writer.service.config;
    let interval = (config.retention / 4).max(config.interval).min(INTERVAL_MAX);
    loop {
        writer.service.monitor.attempted(Activity::Retention, pass(writer).await);
        // The timeout and a new snapshot both start the next pass.
        let _ = timeout(interval, writer.expire.notified()).await;
    }
}

async fn pass(writer: &Writer<'_>) -> Result<(), Error> {
    // Before the listing, which so has all that these name.
    let (written, saved) = (writer.written.load(Relaxed), writer.service.monitor.status().saved);
    let catalog = listing::catalog(&writer.timeline, Extent::All).await?;
    let newest = catalog.newest_restorable().map(|(_, newest)| newest);
    if saved.is_some_and(|saved| newest.is_none_or(|newest| newest.entry < saved.entry)) {
        let problems = catalog.problems().join("; ");
        tracing::warn!(problems, "the backup has lost files, and starts again from a snapshot");
        writer.service.monitor.update(|status| status.saved = newest);
        writer.is_broken.store(true, Relaxed);
        writer.service.monitor.wake.notify_one();
        return Ok(());
    }
    let cutoff = now().checked_sub(writer.service.config.retention).unwrap_or(Timestamp::MIN);
    let needed = needed(&catalog, cutoff, written);
    for (segment, is_needed) in catalog.segments().iter().zip(needed).rev() {
        if !is_needed {
            delete(&writer.timeline, &segment.name).await?;
        } else if segment.snapshot == Snapshot::Unfinished && segment.name.base.entry < writer.began
        {
            delete_unfinished(&writer.timeline, &segment.name).await?;
        }
    }
    Ok(())
}

/// Which segments are kept: those that end at `cutoff` or at the entry `written` or later, the
/// newest one that can be restored, and all that a restore of these reads.
pub(super) fn needed(catalog: &Catalog, cutoff: Timestamp, written: u64) -> Vec<bool> {
    let segments = catalog.segments();
    let mut needed = vec![false; segments.len()];
    let last_good = catalog.newest_restorable().map(|(nth, _)| nth);
    for (nth, segment) in segments.iter().enumerate().rev() {
        let is_current = segment.end.entry >= written || last_good == Some(nth);
        needed[nth] |= is_current || segment.end.time >= cutoff;
        if let Some(parent) = catalog.parent(nth).filter(|_| !segment.has_snapshot()) {
            needed[parent] |= needed[nth];
        }
    }
    needed
}

async fn delete(timeline: &Location, segment: &SegmentName) -> Result<(), Error> {
    for (file, _) in listing::files(timeline, segment).await?.into_iter().rev() {
        timeline.delete(&segment.path(file)).await.map_err(Error::location)?;
    }
    if let Location::Folder(folder) = timeline.below(&segment.to_string()) {
        // It stays if somebody has put other files there.
        let _ = blocking(move || std::fs::remove_dir(folder.path())).await;
    }
    Ok(())
}

/// Deletes the parts of a segment's snapshot, unless it has an end.
pub(super) async fn delete_unfinished(
    timeline: &Location,
    segment: &SegmentName,
) -> Result<(), Error> {
    for (file, _) in listing::files(timeline, segment).await?.into_iter().rev() {
        match file {
            FileName::Changes { .. } => {}
            FileName::SnapshotEnd { .. } => break,
            FileName::Part(_) => {
                timeline.delete(&segment.path(file)).await.map_err(Error::location)?;
            }
        }
    }
    Ok(())
}
