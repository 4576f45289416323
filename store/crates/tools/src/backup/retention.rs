//! Deletes the segments that no moment of the retention needs, and checks that the newest changes
//! can still be restored. Other timelines are never touched, and the wall clock is never read.
//!
//! Files go in the reverse order of their writing. Wherever that is interrupted, what is left looks
//! like a backup that has stopped earlier, and not like a damaged one.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base::backoff::Backoff;
use base::blocking::run_blocking;
use bucket::Location;
use tokio::time::timeout;

use super::Error;
use super::catalog::{Catalog, Snapshot};
use super::listing::{self, Extent};
use super::monitor::Activity;
use super::names::{FileName, SegmentName};
use super::writer::Writer;
use store_engine::logging;

/// The longest time between two passes. Each lists the whole timeline.
const INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);
const RETRY_FIRST: Duration = Duration::from_secs(1);

pub(super) async fn run(writer: &Writer<'_>) -> ! {
    let config = &writer.service.config;
    let interval = (config.retention / 4).max(config.interval).min(INTERVAL_MAX);
    let mut backoff = Backoff::new(RETRY_FIRST.min(interval), interval);
    loop {
        let passed =
            writer.service.member.monitor.attempted(Activity::Retention, pass(writer).await);
        let pause = passed.map_or_else(|| backoff.next_exact(), |()| interval);
        if passed.is_some() {
            backoff.reset();
        }
        // The timeout and a new snapshot both start the next pass.
        let _ = timeout(pause, writer.expire.notified()).await;
    }
}

async fn pass(writer: &Writer<'_>) -> Result<(), Error> {
    // Before the listing, which so has all that these name.
    let monitor = &writer.service.member.monitor;
    let written = writer.written.load(Relaxed);
    let before = monitor.status();
    let catalog = listing::catalog(&writer.timeline, Extent::All).await?;
    writer.fence.sweep().await?;

    let newest = catalog.newest_restorable().map(|(_, newest)| newest.entry);
    if before.saved.map(|saved| saved.entry) > newest {
        // Unless the writer has started again meanwhile.
        if monitor.status().gaps == before.gaps {
            let problems = catalog.problems().join("; ");
            logging::warn!(problems, "the backup has lost files, and starts again from a snapshot");
            writer.is_broken.store(true, Relaxed);
            monitor.wake.notify_one();
        }
        return Ok(());
    }

    let needed = needed(&catalog, writer.advance_ages(), written);
    for (segment, is_needed) in catalog.segments().iter().zip(needed).rev() {
        if !is_needed {
            delete(writer, &segment.name).await?;
        } else if segment.snapshot == Snapshot::Unfinished && segment.name.base.entry < writer.began
        {
            delete_unfinished(writer, &segment.name).await?;
        }
    }
    Ok(())
}

/// Which segments are kept: those that end at the entry `cutoff` or later, those that a writer at the
/// entry `written` may continue, the newest that can be restored, and all that their restores read.
pub(super) fn needed(catalog: &Catalog, cutoff: u64, written: u64) -> Vec<bool> {
    let segments = catalog.segments();
    let mut needed = vec![false; segments.len()];
    let last_good = catalog.newest_restorable().map(|(nth, _)| nth);
    let snapshots = segments.iter().filter(|segment| segment.has_snapshot());
    let superseded = snapshots.filter(|segment| segment.name.base.entry == written);
    let superseded: Vec<u64> = superseded.filter_map(|segment| segment.name.parent).collect();
    for (nth, segment) in segments.iter().enumerate().rev() {
        let is_current = segment.end.entry > written
            || segment.end.entry == written && !superseded.contains(&segment.name.id)
            || last_good == Some(nth);
        needed[nth] |= is_current || segment.end.entry >= cutoff;
        if let Some(parent) = catalog.parent(nth)
            && !segment.has_snapshot()
        {
            needed[parent] |= needed[nth];
        }
    }
    needed
}

async fn delete(writer: &Writer<'_>, segment: &SegmentName) -> Result<(), Error> {
    for (file, _) in listing::files(&writer.timeline, segment).await?.into_iter().rev() {
        writer.delete(&segment.path(file)).await?;
    }
    if let Location::Folder(folder) = writer.timeline.below(&segment.to_string()) {
        // It stays if somebody has put other files there.
        let _ = run_blocking(move || std::fs::remove_dir(folder.path())).await;
    }
    Ok(())
}

/// Deletes the parts of a segment's snapshot, unless it has an end.
pub(super) async fn delete_unfinished(
    writer: &Writer<'_>,
    segment: &SegmentName,
) -> Result<(), Error> {
    for (file, _) in listing::files(&writer.timeline, segment).await?.into_iter().rev() {
        match file {
            FileName::Changes { .. } => {}
            FileName::SnapshotEnd { .. } => break,
            FileName::Part(_) => {
                writer.delete(&segment.path(file)).await?;
            }
        }
    }
    Ok(())
}
