//! Reads all files slowly, so that damage is found before a client needs the data.

use bytes::Bytes;

use super::{base::Stored, index::Index};
use crate::{command::KeyRange, fault::Fault, machine::rows::Version};

/// Where a pass goes on.
pub(super) enum Scrub {
    History(Version),
    Keys(Bytes),
    Leases(Bytes),
}

impl Scrub {
    pub(super) const START: Self = Self::History(Version::NONE);

    /// Reads about `bytes`, which verifies them. `None` at the end of the pass.
    pub(super) fn step(self, stored: &Stored, bytes: usize) -> Result<Option<Self>, Fault> {
        Ok(match self {
            Self::History(from) => Some(
                read_history(stored, from, bytes)?.map_or(Self::Keys(Bytes::new()), Self::History),
            ),
            Self::Keys(from) => Some(
                read_index(&stored.keys, from, bytes)?
                    .map_or(Self::Leases(Bytes::new()), Self::Keys),
            ),
            Self::Leases(from) => read_index(&stored.leases, from, bytes)?.map(Self::Leases),
        })
    }
}

/// Returns the first version that is not read, if there is one.
fn read_history(stored: &Stored, from: Version, bytes: usize) -> Result<Option<Version>, Fault> {
    let (mut read, mut next) = (0, None);
    let history = &stored.history;
    history.scan_all(from, &mut |record| {
        next = (read >= bytes).then_some(record.meta.at);
        read += record.key.len() + record.value.len();
        Ok(next.is_none())
    })?;

    let has_begun = |first: Version| from <= first && next.is_none_or(|next| first < next);
    for file in history.files.iter().filter(|file| has_begun(file.first())) {
        file.verify_dictionary(history.commit.directory())?;
        file.marks(&history.commit)?;
    }
    Ok(next)
}

/// Returns the first key that is not read, if there is one.
fn read_index(index: &Index, from: Bytes, bytes: usize) -> Result<Option<Bytes>, Fault> {
    let mut read = 0;
    let mut cursor = index.cursor(&KeyRange::From(from))?;
    while let Some((key, row)) = cursor.row() {
        if read >= bytes {
            return Ok(Some(Bytes::copy_from_slice(key)));
        }
        read += key.len() + row.len();
        cursor.advance()?;
    }
    Ok(None)
}
