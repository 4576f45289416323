//! Reads the values of a range's keys, one after the other.
//!
//! Neighbouring keys were often written together, by a few clients in turn. So the last few blocks stay
//! open, each at the place where it was left.

use bytes::Bytes;

use super::{History, block::take_version};
use crate::{fault::Fault, machine::rows::Version};

const OPEN_BLOCKS_MAX: usize = 8;

pub(in crate::engine) struct Values<'a> {
    history: &'a History,
    open: Vec<OpenBlock>,
    /// How many blocks have been opened.
    opened: usize,
}

struct OpenBlock {
    contents: Bytes,
    first: Version,
    /// The last version that was read, and where its record ends.
    last: Version,
    end: usize,
}

impl<'a> Values<'a> {
    pub(in crate::engine) fn new(history: &'a History) -> Self {
        Self { history, open: Vec::new(), opened: 0 }
    }

    /// The value of a version, whose length the index has given. `None` if the version is gone.
    #[inline]
    pub(in crate::engine) fn get(
        &mut self,
        at: Version,
        length: usize,
    ) -> Result<Option<&[u8]>, Fault> {
        let candidates = self.open.iter_mut().enumerate().filter(|(_, block)| block.first <= at);
        let nearest = candidates.max_by_key(|(_, block)| block.first);
        let nth = match nearest.and_then(|(nth, block)| block.seek(at).then_some(nth)) {
            Some(nth) => Some(nth),
            None => self.open_block(at)?,
        };

        let block = nth.map(|nth| &self.open[nth]);
        Ok(block.and_then(|block| block.contents.get(block.end.checked_sub(length)?..block.end)))
    }

    /// Returns the index of the block, if that has the version.
    fn open_block(&mut self, at: Version) -> Result<Option<usize>, Fault> {
        let Some((place, contents)) = self.history.block_of(at)? else { return Ok(None) };
        let mut block = OpenBlock { contents, first: place.first, last: Version::NONE, end: 0 };
        let has_version = block.seek(at);

        let nth = self.opened % OPEN_BLOCKS_MAX;
        self.opened += 1;
        match self.open.get_mut(nth) {
            Some(oldest) => *oldest = block,
            None => self.open.push(block),
        }
        Ok(has_version.then_some(nth))
    }
}

impl OpenBlock {
    /// Moves to the end of a version's record, which is its value. False if the block lacks it.
    #[inline]
    fn seek(&mut self, at: Version) -> bool {
        if at < self.last {
            (self.last, self.end) = (Version::NONE, 0);
        }
        let mut rest = &self.contents[self.end..];
        while self.last < at
            && let Some((next, _)) = take_version(&mut rest, self.last.main)
        {
            (self.last, self.end) = (next, self.contents.len() - rest.len());
        }
        self.last == at
    }
}
