//! Reads etcd's database while etcd may be writing it.
//!
//! bbolt never overwrites a page of its newest committed transaction. So whatever was read between
//! two looks at the meta pages is consistent if both looks find the same transaction. etcd commits
//! ten times a second or more often, so a bucket is read in *pieces* of about a millisecond. A piece
//! that a commit has overtaken is read again at half the size. Two pieces may be of different
//! transactions.
//!
//! A defragmentation, or a snapshot from the leader, puts another file in the database's place. The
//! open file then just stops changing.

use std::{io, ops::ControlFlow};

use super::{
    import::{ImportError, SmallBuckets},
    read::{Entry, Image, ReadError, Source, newest_transaction},
    schema::Bucket,
    summary::{Compaction, compaction},
};

/// The size of a piece at the first attempt. Unit tests get many pieces from small files.
const PIECE_BYTES: usize = if cfg!(test) { 8 << 10 } else { 1 << 20 };
const ATTEMPTS_MAX: u32 = 1000;

/// A key of a bucket, and its value.
pub(crate) type Item = (Vec<u8>, Vec<u8>);

/// Consecutive items of a bucket, from one transaction.
pub(crate) struct Piece {
    pub(crate) items: Vec<Item>,
    pub(crate) compaction: Compaction,
    /// The first key of the next piece.
    next: Option<Vec<u8>>,
}

/// The pieces of a bucket from a key on. There is at least one.
pub(crate) fn pieces(
    source: &dyn Source,
    bucket: &'static [u8],
    from: Vec<u8>,
) -> impl Iterator<Item = Result<Piece, ImportError>> {
    let mut next = Some(from);
    std::iter::from_fn(move || {
        let piece = consistent_piece(source, bucket, &next.take()?);
        next = piece.as_ref().ok().and_then(|piece| piece.next.clone());
        Some(piece)
    })
}

/// How far the database is compacted now.
pub(crate) fn current_compaction(source: &dyn Source) -> Result<Compaction, ImportError> {
    Ok(consistent_piece(source, Bucket::META, &[])?.compaction)
}

impl SmallBuckets {
    /// [`Self::read`] for a database that may be changing.
    #[doc(hidden)]
    pub fn read_live(source: &dyn Source) -> Result<Self, ImportError> {
        let mut small = Self::default();
        for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::KEY) {
            for piece in pieces(source, bucket, Vec::new()) {
                for (key, value) in piece?.items {
                    small.add(bucket, &key, &value)?;
                }
            }
        }
        Ok(small)
    }
}

fn consistent_piece(source: &dyn Source, bucket: &[u8], from: &[u8]) -> Result<Piece, ImportError> {
    for attempt in 0..ATTEMPTS_MAX {
        let before = newest_transaction(&Borrowed(source));
        let piece = read_piece(source, bucket, from, PIECE_BYTES >> attempt.min(10));
        // An error, too, counts only if no commit can have caused it.
        if newest_transaction(&Borrowed(source)) == before {
            return piece;
        }
    }
    Err(ReadError::Io(io::Error::other("it changes faster than it can be read")).into())
}

fn read_piece(
    source: &dyn Source,
    bucket: &[u8],
    from: &[u8],
    bytes_max: usize,
) -> Result<Piece, ImportError> {
    let image = Image::open(Borrowed(source))?;
    let mut piece = Piece { items: Vec::new(), compaction: compaction(&image)?, next: None };
    let mut bytes = 0;
    image.walk_from(bucket, from, &mut |entry: &Entry<'_>| {
        let (Some(value), [_]) = (entry.value, entry.path) else {
            return ControlFlow::Continue(());
        };
        if bytes >= bytes_max {
            piece.next = Some(entry.key.to_vec());
            return ControlFlow::Break(());
        }
        bytes += entry.key.len() + value.len();
        piece.items.push((entry.key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })?;
    Ok(piece)
}

/// Lets one source be opened many times.
struct Borrowed<'a>(&'a dyn Source);

impl Source for Borrowed<'_> {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn fill(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.fill(offset, into)
    }
}
