//! Reads the files that a restore of the newest point needs, a few at a time, to find damage early.
//!
//! Buckets charge for downloads. So each file is read once, and again only after many steps.

use std::collections::BTreeMap;

use bucket::Location;

use super::catalog::{Catalog, Segment, Snapshot};
use super::names::FileName;
use super::{Error, file, listing};

/// A step ends after so many bytes or files. A busy store writes 900 files between two steps.
const STEP_BYTES: u64 = 8 << 20;
const STEP_FILES: u32 = 1000;
/// The steps after which all is read again: a week, at one step in 15 minutes.
const ROUND_STEPS: u32 = 7 * 24 * 4;

/// How far the present round has come.
#[derive(Default)]
pub(super) struct Scrub {
    steps: u32,
    /// The files that were read in each segment, by its id and whether its snapshot was complete.
    read: BTreeMap<(u64, bool), usize>,
}

impl Scrub {
    /// Reads the next files. Returns a text that names a damaged one, which then counts as read.
    pub(super) async fn step(
        &mut self,
        timeline: &Location,
        catalog: &Catalog,
    ) -> Result<Option<String>, Error> {
        if self.steps == ROUND_STEPS {
            *self = Self::default();
        }
        self.steps += 1;

        let Some((newest, _)) = catalog.newest_restorable() else { return Ok(None) };
        let mut step_bytes = 0;
        let mut step_files = 0;
        for nth in catalog.chain(newest) {
            let segment = &catalog.segments()[nth];
            let read = self.read.entry((segment.name.id, segment.has_snapshot())).or_default();
            if *read >= needed_files(segment) {
                continue;
            }

            let mut files = listing::files(timeline, &segment.name).await?;
            if !segment.has_snapshot() {
                files.retain(|(name, _)| matches!(name, FileName::Changes { .. }));
            }
            for (name, bytes) in files.into_iter().skip(*read) {
                let problem = match file::read(timeline, &segment.name, name).await {
                    Ok(_) => None,
                    // This writer's passphrase is the timeline's, so the file is at fault.
                    Err(Error::Damaged { problem, .. } | Error::Passphrase(problem)) => {
                        Some(problem)
                    }
                    Err(error) => return Err(error),
                };

                *read += 1;
                step_bytes += bytes;
                step_files += 1;
                if problem.is_some() || step_bytes >= STEP_BYTES || step_files == STEP_FILES {
                    return Ok(problem);
                }
            }
        }
        Ok(None)
    }
}

/// The number of a segment's files of changes, and of those of its snapshot if that is complete.
fn needed_files(segment: &Segment) -> usize {
    match segment.snapshot {
        Snapshot::Complete { parts, .. } => segment.files as usize + parts as usize + 1,
        _ => segment.files as usize,
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::backup::Point;
    use crate::backup::listing::Extent;
    use crate::backup::names::SegmentName;

    #[tokio::test]
    async fn a_file_is_read_once_in_a_round() -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        let timeline = Location::folder(directory.path());
        let at = |entry| Point { entry, revision: 1, time: Timestamp::UNIX_EPOCH };
        let segment = SegmentName { base: at(1), id: 1, parent: None };
        let part = segment.path(FileName::Part(0));
        let changes = segment.path(FileName::Changes { number: 0, end: at(2) });

        let mut scrub = Scrub::default();
        let mut step = async || {
            let catalog = listing::catalog(&timeline, Extent::Recent).await?;
            scrub.step(&timeline, &catalog).await
        };
        for path in [&part, &segment.path(FileName::SnapshotEnd { parts: 1 })] {
            timeline.put(path, file::Builder::new(path).finish()).await?;
        }
        assert_eq!(step().await?, None);

        // The new file is read at once, and the old one in the next round.
        timeline.put(&part, "rotten".into()).await?;
        timeline.put(&changes, "rotten".into()).await?;
        assert!(step().await?.is_some_and(|problem| problem.contains(&changes)));
        for _ in 2..ROUND_STEPS {
            assert_eq!(step().await?, None);
        }
        assert!(step().await?.is_some_and(|problem| problem.contains(&part)));
        Ok(())
    }
}
