//! What a timeline holds, going by the names of its files: which points can be restored, and from
//! which segments. Pure.
//!
//! A segment can be restored from its base on if it has a snapshot, or if its parent can be
//! restored up to that base. It can be restored up to its first missing or damaged file.

use std::collections::BTreeMap;

use jiff::SignedDuration;

use super::Point;
use super::names::{FileName, SegmentName};

/// Times may go back by less when the leader changes, since the members' clocks differ.
const CLOCK_STEP_MIN: SignedDuration = SignedDuration::from_secs(10);

/// A segment's snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Snapshot {
    None,
    /// Parts without an end: it is being written, or its writer has stopped.
    Unfinished,
    Complete {
        parts: u32,
        bytes: u64,
    },
    /// The text names the file.
    Damaged(String),
}

/// A summary of a segment's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) name: SegmentName,
    /// The URL of its folder, for messages.
    pub(super) url: String,
    pub(super) snapshot: Snapshot,
    /// The point after its last file of changes, or its base.
    pub(super) end: Point,
    /// How many files of changes were written, and the bytes of those that are here.
    pub(super) files: u32,
    pub(super) bytes: u64,
    /// The point before the first missing or damaged file of changes, and a text that names it.
    pub(super) damage: Option<(Point, String)>,
    /// The end of the first file that was written after the clock was set back.
    pub(super) clock_step: Option<Point>,
}

impl Segment {
    /// Summarises files and their sizes, each kind in the order of its numbers.
    pub(super) fn new(name: SegmentName, url: String, files: &[(FileName, u64)]) -> Self {
        let snapshot = Snapshot::None;
        let end = name.base;
        let mut segment =
            Self { name, url, snapshot, end, files: 0, bytes: 0, damage: None, clock_step: None };
        let mut parts = 0;
        let mut part_bytes = 0;
        let mut expected = None;
        for (file, size) in files {
            match *file {
                FileName::Changes { number, end } => segment.add_changes(number, end, *size),
                FileName::Part(number) => {
                    parts += u32::from(number == parts);
                    part_bytes += size;
                    segment.snapshot = Snapshot::Unfinished;
                }
                FileName::SnapshotEnd { parts } => expected = Some(parts),
            }
        }
        if let Some(expected) = expected {
            segment.snapshot = if parts >= expected {
                Snapshot::Complete { parts: expected, bytes: part_bytes }
            } else {
                Snapshot::Damaged(format!("{}/{} is missing", segment.url, FileName::Part(parts)))
            };
        }
        segment
    }

    fn add_changes(&mut self, number: u32, end: Point, size: u64) {
        if number != self.files && self.damage.is_none() {
            self.damage = Some((self.end, self.next_file_is_missing()));
        }
        if is_clock_step(self.end, end) {
            self.clock_step.get_or_insert(end);
        }
        (self.files, self.end) = (number.saturating_add(1), end);
        self.bytes += size;
    }

    fn next_file_is_missing(&self) -> String {
        format!("{}/changes-{:04}-*.zst is missing", self.url, self.files)
    }

    pub(super) fn has_snapshot(&self) -> bool {
        matches!(self.snapshot, Snapshot::Complete { .. })
    }

    /// Whether nothing was ever completed in it.
    pub(super) fn is_empty(&self) -> bool {
        self.files == 0 && matches!(self.snapshot, Snapshot::None | Snapshot::Unfinished)
    }
}

/// Whether the clock was set back between two points.
pub(super) fn is_clock_step(earlier: Point, later: Point) -> bool {
    earlier.time.duration_since(later.time) >= CLOCK_STEP_MIN
}

/// The segments of a timeline, parents first. Its methods name a segment by its position.
#[derive(Debug)]
pub(super) struct Catalog {
    segments: Vec<Segment>,
    parents: Vec<Option<usize>>,
    /// How far each can be restored, or which file keeps all of it from that.
    reach: Vec<Result<Point, String>>,
}

impl Catalog {
    pub(super) fn new(mut segments: Vec<Segment>) -> Self {
        // A parent with its child's base has no changes, and so has a snapshot.
        segments.sort_by_key(|segment| {
            (segment.name.base.entry, segment.files > 0, !segment.has_snapshot(), segment.name.id)
        });
        let mut earlier = BTreeMap::new();
        let parents = segments.iter().enumerate().map(|(nth, segment)| {
            let parent = segment.name.parent.and_then(|id| earlier.get(&id).copied());
            earlier.insert(segment.name.id, nth);
            parent
        });
        let mut catalog = Self { parents: parents.collect(), segments, reach: Vec::new() };
        catalog.compute_reach();
        catalog
    }

    fn compute_reach(&mut self) {
        self.reach.clear();
        for (nth, segment) in self.segments.iter().enumerate() {
            let base = match &segment.snapshot {
                Snapshot::Complete { .. } => Ok(()),
                Snapshot::Damaged(problem) => self.continues(nth).map_err(|_| problem.clone()),
                Snapshot::None | Snapshot::Unfinished => self.continues(nth),
            };
            let end = segment.damage.as_ref().map_or(segment.end, |(before, _)| *before);
            self.reach.push(base.map(|()| end));
        }
    }

    /// Whether a segment's parent can be restored up to the segment's base.
    fn continues(&self, nth: usize) -> Result<(), String> {
        let Segment { name, url, .. } = &self.segments[nth];
        let Some(position) = self.parents[nth] else {
            return Err(match name.parent {
                Some(id) => format!("the folder *-{id:016x}-*, which {url} continues, is missing"),
                None => format!("{url}/snapshot-end-*.zst is missing, or was not written yet"),
            });
        };
        let parent = &self.segments[position];
        match (self.reach[position].clone()?, &parent.damage) {
            (reach, _) if reach.entry >= name.base.entry => Ok(()),
            (_, Some((_, problem))) => Err(problem.clone()),
            (_, None) => Err(parent.next_file_is_missing()),
        }
    }

    pub(super) fn segments(&self) -> &[Segment] {
        &self.segments
    }

    pub(super) fn parent(&self, nth: usize) -> Option<usize> {
        self.parents[nth]
    }

    /// The last point of a segment that can be restored, or why there is none.
    pub(super) fn reach(&self, nth: usize) -> Result<Point, &str> {
        self.reach[nth].as_ref().copied().map_err(String::as_str)
    }

    /// The segments that have a point which can be restored, each with the last such point.
    pub(super) fn restorable(&self) -> impl Iterator<Item = (usize, Point)> {
        (0..self.segments.len()).filter_map(|nth| Some((nth, self.reach(nth).ok()?)))
    }

    /// The newest point that can be restored, and its segment.
    pub(super) fn newest_restorable(&self) -> Option<(usize, Point)> {
        self.restorable().max_by_key(|(_, reach)| reach.entry)
    }

    /// The segment that goes furthest, whether or not it can be restored.
    pub(super) fn head(&self) -> Option<usize> {
        let written = self.segments.iter().enumerate().filter(|(_, segment)| !segment.is_empty());
        let head = written.max_by_key(|(nth, it)| (it.end.entry, self.reach(*nth) == Ok(it.end)));
        head.map(|(nth, _)| nth)
    }

    /// A segment and those before it, from the nearest one with a snapshot on.
    pub(super) fn chain(&self, last: usize) -> Vec<usize> {
        let before =
            |&nth: &usize| if self.segments[nth].has_snapshot() { None } else { self.parents[nth] };
        let mut chain: Vec<usize> = std::iter::successors(Some(last), before).collect();
        chain.reverse();
        chain
    }

    /// The first and last points of the ranges in which every point can be restored.
    pub(super) fn windows(&self) -> Vec<(Point, Point)> {
        let mut windows: Vec<(Point, Point)> = Vec::new();
        for (nth, reach) in self.restorable() {
            let base = self.segments[nth].name.base;
            match windows.last_mut() {
                Some((_, last)) if base.entry > last.entry => windows.push((base, reach)),
                Some((_, last)) if reach.entry > last.entry => *last = reach,
                Some(_) => {}
                None => windows.push((base, reach)),
            }
        }
        windows
    }

    /// The files that are known to be missing or damaged. Changes after a snapshot that was never
    /// finished are only a gap, unless they are the newest. So are changes without a snapshot before
    /// all that can be restored: they have landed in a place that was being emptied.
    pub(super) fn problems(&self) -> Vec<String> {
        let head = self.head();
        let oldest = self.restorable().next().map(|(nth, _)| nth);
        let mut problems = Vec::new();
        for (nth, segment) in self.segments.iter().enumerate() {
            if let Snapshot::Damaged(problem) = &segment.snapshot {
                problems.push(problem.clone());
            }

            let first = &self.segments[self.chain(nth)[0]];
            let is_orphan = matches!(first.snapshot, Snapshot::None | Snapshot::Unfinished)
                && oldest.is_some_and(|oldest| nth < oldest);
            if is_orphan && head != Some(nth) {
                continue;
            }

            problems.extend(segment.damage.iter().map(|(_, problem)| problem.clone()));
            let is_gap = first.name.parent.is_none() && !first.has_snapshot();
            if !segment.is_empty() && (!is_gap || head == Some(nth)) {
                problems.extend(self.reach[nth].clone().err());
            }
        }
        problems.sort();
        problems.dedup();
        problems
    }

    /// Drops the segments that retention has deleted, or begun to delete, before the listing `newer`:
    /// those that have lost their last files, and are older than a snapshot.
    pub(super) fn without_expired(&self, newer: &Self) -> Self {
        let newest_snapshot = newer.segments.iter().rfind(|segment| segment.has_snapshot());
        let is_expired = |old: &Segment| {
            let now = newer.segments.iter().find(|segment| segment.name == old.name);
            now.is_none_or(|now| now.files < old.files || now.is_empty())
                && newest_snapshot.is_some_and(|it| it.name.base.entry >= old.name.base.entry)
        };
        Self::new(self.segments.iter().filter(|segment| !is_expired(segment)).cloned().collect())
    }

    /// Records a damaged file: of the changes after a point, or else of the snapshot.
    pub(super) fn mark_damaged(&mut self, nth: usize, after: Option<Point>, problem: String) {
        match after {
            Some(after) => self.segments[nth].damage = Some((after, problem)),
            None => self.segments[nth].snapshot = Snapshot::Damaged(problem),
        }
        self.compute_reach();
    }
}
