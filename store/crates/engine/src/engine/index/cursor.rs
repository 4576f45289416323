//! Walks several runs as one: each key once, with the row of the newest run that has it.

use std::{cmp::Ordering, ops::Range, sync::Arc};

use super::{OpenRun, block::Block};
use crate::{command::KeyRange, fault::Fault};

/// Stands on a row of one run.
struct RunCursor {
    run: Arc<OpenRun>,
    block: Block,
    key: Vec<u8>,
    /// Where the row's contents are in the block. The next row follows them.
    contents: Range<usize>,
}

impl RunCursor {
    /// Stands on the first row whose key is not less than `start`, if there is one.
    fn seek(run: &Arc<OpenRun>, start: &[u8]) -> Result<Option<Self>, Fault> {
        let block = run.block_for(start)?;
        let found = block.seek(start).map_err(|_| run.damaged())?.map(|row| {
            ([&start[..row.shared], row.key_rest].concat(), row.end - row.contents.len()..row.end)
        });

        let run = Arc::clone(run);
        if let Some((key, contents)) = found {
            return Ok(Some(Self { run, block, key, contents }));
        }
        let end = block.bytes().len();
        let mut cursor = Self { run, block, key: Vec::new(), contents: end..end };
        Ok(cursor.advance()?.then_some(cursor))
    }

    /// False at the end of the run.
    #[inline]
    fn advance(&mut self) -> Result<bool, Fault> {
        loop {
            if let Some(row) = self.block.row(self.contents.end).map_err(|_| self.run.damaged())? {
                self.key.truncate(row.shared);
                self.key.extend_from_slice(row.key_rest);
                self.contents = row.end - row.contents.len()..row.end;
                return Ok(true);
            }
            let Some(next) = self.block.next_block() else { return Ok(false) };
            self.block = self.run.block_at(next)?;
            self.contents = 0..self.block.first_offset();
        }
    }
}

pub(in crate::engine) struct Cursor {
    /// Newest first.
    runs: Vec<RunCursor>,
    /// The indices of those that have not ended, by their key and then newest first.
    order: Vec<usize>,
    /// Whether the first two of them stand on the same key.
    is_tied: bool,
    range: KeyRange,
}

impl Cursor {
    pub(super) fn new(open: &[Arc<OpenRun>], range: &KeyRange) -> Result<Self, Fault> {
        let open = if range.is_empty() { &[] } else { open };
        let mut runs = Vec::with_capacity(open.len());
        for run in open {
            runs.extend(RunCursor::seek(run, range.start())?);
        }
        runs.retain(|run| range.contains(&run.key));

        let mut order = Vec::from_iter(0..runs.len());
        order.sort_by_key(|nth| &runs[*nth].key);
        let mut cursor = Self { runs, order, is_tied: false, range: range.clone() };
        cursor.note_tie();
        Ok(cursor)
    }

    /// The key and the contents of the row; `None` at the end.
    #[inline]
    pub(in crate::engine) fn row(&self) -> Option<(&[u8], &[u8])> {
        let run = &self.runs[*self.order.first()?];
        Some((&run.key, &run.block.bytes()[run.contents.clone()]))
    }

    /// Moves to the next key.
    #[inline]
    pub(in crate::engine) fn advance(&mut self) -> Result<(), Fault> {
        while !self.order.is_empty() {
            let has_older_row = self.is_tied;
            self.advance_first()?;
            if !has_older_row {
                break;
            }
        }
        Ok(())
    }

    /// Advances the run that stands first, and sorts it in again.
    #[inline]
    fn advance_first(&mut self) -> Result<(), Fault> {
        let moved = self.order[0];
        let run = &mut self.runs[moved];
        let has_ended = !run.advance()?
            || match &self.range {
                KeyRange::Key(_) => true,
                KeyRange::Span(_, end) => run.key[..] >= end[..],
                KeyRange::From(_) => false,
            };
        if has_ended {
            self.order.remove(0);
            self.note_tie();
            return Ok(());
        }

        let mut place = 0;
        while let Some(&next) = self.order.get(place + 1) {
            match self.runs[moved].key.cmp(&self.runs[next].key) {
                // Mostly one run is far larger than the others, and this is the only comparison.
                Ordering::Less if place == 0 => {
                    self.is_tied = false;
                    return Ok(());
                }
                Ordering::Less => break,
                Ordering::Equal if moved < next => break,
                _ => self.order.swap(place, place + 1),
            }
            place += 1;
        }
        self.note_tie();
        Ok(())
    }

    fn note_tie(&mut self) {
        self.is_tied = match self.order[..] {
            [first, second, ..] => self.runs[first].key == self.runs[second].key,
            _ => false,
        };
    }
}
