//! Marks the versions that a compaction forgets.
//!
//! Those are the versions replaced at or before its revision, and the tombstones before it. The sweep
//! reads the history from the former compaction on: each version there forgets its predecessor, and
//! itself if it is a tombstone. After a restart it begins again; a second mark does no harm.

use super::Allowance;
use crate::{
    command::Revision,
    engine::{record::Record, writer::Writer},
    fault::Fault,
    machine::rows::Version,
};

pub(super) struct Sweep {
    /// The former compaction, which has left the tombstones of its own revision.
    from: Revision,
    upto: Revision,
    next: Version,
    /// The revision of the last version that was read, and the total of dead bytes after it.
    last: (Revision, u64),
    /// The cost of that revision's tombstones, which the next adds to the total.
    tombstones: u64,
    /// The versions to mark, each with its cost.
    marks: Vec<(Version, u64)>,
}

impl Sweep {
    pub(super) fn new(from: Revision, upto: Revision) -> Self {
        let next = Version { main: from.max(Revision(0)), sub: 0 };
        Self { from, upto, next, last: (from, 0), tombstones: 0, marks: Vec::new() }
    }

    /// Returns how many marks it has written, and whether it has ended.
    pub(super) fn step(
        &mut self,
        writer: &mut Writer,
        mut allowance: Allowance,
        marks_max: usize,
    ) -> Result<(u64, bool), Fault> {
        let mut is_done = true;
        writer.stored.history.scan_all(self.next, &mut |record| {
            self.next = record.meta.at;
            if self.next.main > self.upto {
                return Ok(false);
            }
            is_done = self.marks.len() < marks_max && allowance.take(record);
            if is_done {
                self.note(record);
            }
            Ok(is_done)
        })?;

        if is_done {
            writer.swept = self.upto;
        }
        let is_due = is_done || self.marks.len() >= marks_max;
        Ok((if is_due { self.write_marks(writer) } else { 0 }, is_done))
    }

    fn note(&mut self, record: &Record<'_>) {
        let meta = &record.meta;
        let (revision, mut dead) = std::mem::replace(&mut self.last, (meta.at.main, record.dead));
        if revision < meta.at.main {
            dead += std::mem::take(&mut self.tombstones);
        }

        if meta.at.main > self.from && meta.links.prev != Version::NONE {
            self.marks.push((meta.links.prev, record.dead.saturating_sub(dead)));
        }
        if meta.is_tombstone() {
            self.tombstones += record.cost();
            if meta.at.main < self.upto {
                self.marks.push((meta.at, record.cost()));
            }
        }
    }

    fn write_marks(&mut self, writer: &mut Writer) -> u64 {
        let marks = std::mem::take(&mut self.marks);
        // A tombstone that is also a predecessor has a second mark, without a cost.
        let versions = marks.iter().filter(|(_, cost)| *cost > 0).count();
        writer.mark(marks);
        versions as u64
    }
}
