//! Deletes the segments that no moment of the retention needs, and checks that the newest changes
//! can still be restored. Other timelines are never touched, and the wall clock is never read.
//!
//! Files go in the reverse order of their writing. Wherever that is interrupted, what is left looks
//! like a backup that has stopped earlier, and not like a damaged one.
//!
//! A bucket may lock its files for some time. So the oldest snapshot goes first, with its changes,
//! and after a refusal nothing is tried but that one file.

use std::cmp::Reverse;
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
use super::scrub::Scrub;
use super::writer::Writer;
use store_engine::logging;

/// The longest time between two passes. Each lists the newest and the oldest segments.
const INTERVAL_MAX: Duration = Duration::from_secs(15 * 60);
const RETRY_FIRST: Duration = Duration::from_secs(1);

/// A deletion that the place has refused.
struct Refusal {
    path: String,
    reason: String,
}

pub(super) async fn run(writer: &Writer<'_>) -> ! {
    let config = &writer.service.config;
    let interval = (config.retention / 4).max(config.interval).min(INTERVAL_MAX);
    let mut backoff = Backoff::new(RETRY_FIRST.min(interval), interval);
    let mut refusal = None;
    let mut scrub = Scrub::default();
    let mut has_paused = false;
    loop {
        // A place that spoils every file must not get one snapshot right after the other.
        let scrub = has_paused.then_some(&mut scrub);
        let passed = pass(writer, &mut refusal, scrub).await;
        let passed = writer.service.member.monitor.attempted(Activity::Retention, passed);
        let pause = passed.map_or_else(|| backoff.next_exact(), |()| interval);
        if passed.is_some() {
            backoff.reset();
        }
        // The timeout and a new snapshot both start the next pass.
        has_paused = timeout(pause, writer.expire.notified()).await.is_err();
    }
}

async fn pass(
    writer: &Writer<'_>,
    refusal: &mut Option<Refusal>,
    scrub: Option<&mut Scrub>,
) -> Result<(), Error> {
    let was_locked = refusal.is_some();
    if let Some(Refusal { path, .. }) = refusal {
        *refusal = delete_file(writer, path.clone()).await?;
    }
    let cutoff = if refusal.is_some() { 0 } else { writer.advance_ages() };

    // Before the listing, which so has all that these name.
    let monitor = &writer.service.member.monitor;
    let written = writer.written.load(Relaxed);
    let before = monitor.status();
    let catalog = listing::catalog(&writer.timeline, Extent::RecentAndBefore(cutoff)).await?;
    writer.fence.sweep().await?;

    let newest = catalog.newest_restorable().map(|(_, newest)| newest.entry);
    let damage = match (before.saved, scrub) {
        (Some(saved), _) if Some(saved.entry) > newest => Some(catalog.problems().join("; ")),
        (Some(_), Some(scrub)) => scrub.step(&writer.timeline, &catalog).await?,
        _ => None,
    };
    if let Some(damage) = damage {
        // If the claim is gone too, the next writer begins anew.
        writer.fence.check().await?;

        // Unless the writer has started again meanwhile.
        if monitor.status().gaps == before.gaps {
            writer.start_again(&damage);
        }
        return Ok(());
    }

    let segments = catalog.segments();
    for nth in expired(&catalog, cutoff, written) {
        *refusal = delete(writer, &segments[nth].name).await?;
        if let Some(Refusal { reason, .. }) = refusal {
            if !was_locked {
                logging::warn!(reason, "the backup keeps its expired files until they may go");
            }
            return Ok(());
        }
    }

    for segment in segments {
        if segment.snapshot == Snapshot::Unfinished && segment.name.base.entry < writer.began {
            delete_unfinished(writer, &segment.name).await?;
        }
    }
    Ok(())
}

/// The segments to delete, in order: the oldest chain first, and in a chain the children first.
pub(super) fn expired(catalog: &Catalog, cutoff: u64, written: u64) -> Vec<usize> {
    let needed = needed(catalog, cutoff, written);
    let mut expired: Vec<usize> = (0..needed.len()).filter(|nth| !needed[*nth]).collect();
    expired.sort_by_cached_key(|nth| (catalog.chain(*nth)[0], Reverse(*nth)));
    expired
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

async fn delete_file(writer: &Writer<'_>, path: String) -> Result<Option<Refusal>, Error> {
    writer.fence.ensure_held().await?;
    match writer.timeline.delete(&path).await {
        Ok(()) => Ok(None),
        Err(error) if bucket::is_refusal(&error) => {
            Ok(Some(Refusal { path, reason: format!("{error:#}") }))
        }
        Err(error) => Err(Error::location(error)),
    }
}

/// Deletes a segment's files, up to the first refusal.
async fn delete(writer: &Writer<'_>, segment: &SegmentName) -> Result<Option<Refusal>, Error> {
    for (file, _) in listing::files(&writer.timeline, segment).await?.into_iter().rev() {
        if let Some(refusal) = delete_file(writer, segment.path(file)).await? {
            return Ok(Some(refusal));
        }
    }
    if let Location::Folder(folder) = writer.timeline.below(&segment.to_string()) {
        // It stays if somebody has put other files there.
        let _ = run_blocking(move || std::fs::remove_dir(folder.path())).await;
    }
    Ok(None)
}

/// Deletes the parts of a segment's snapshot, unless it has an end. Locked ones expire with it.
pub(super) async fn delete_unfinished(
    writer: &Writer<'_>,
    segment: &SegmentName,
) -> Result<(), Error> {
    for (file, _) in listing::files(&writer.timeline, segment).await?.into_iter().rev() {
        match file {
            FileName::Changes { .. } => {}
            FileName::SnapshotEnd { .. } => break,
            FileName::Part(_) => {
                if delete_file(writer, segment.path(file)).await?.is_some() {
                    break;
                }
            }
        }
    }
    Ok(())
}
