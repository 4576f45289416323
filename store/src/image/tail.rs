//! The *tail* of a stopped etcd's database: a copy of the file without its older versions.
//!
//! A member that stopped a little earlier than another needs only this to reach the same state.

use std::{collections::BTreeMap, io};

use super::{
    Stop,
    live::{Item, current_compaction, pieces},
    read::Source,
    schema::{Bucket, first_key},
    write::{Contents, Items, measure, write},
};
use crate::{command::Revision, limits::TAKEOVER_TAIL_BYTES_MAX};

/// Writes the tail that begins at a revision.
pub(crate) fn cut_tail(source: &dyn Source, from: Revision) -> io::Result<Vec<u8>> {
    let mut tail = Tail::default();
    for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::KEY) {
        tail.copy(source, bucket, Vec::new(), None)?;
    }

    // The receiver must see whether the compacted revision has kept its tombstones.
    let compacted = current_compaction(source).map_err(io::Error::other)?.at;
    if compacted < from {
        let end = first_key(Revision(compacted.0 + 1));
        tail.copy(source, Bucket::KEY, first_key(compacted), Some(end.as_slice()))?;
    }
    tail.copy(source, Bucket::KEY, first_key(from), None)?;

    let mut file: Vec<u8> = Vec::new();
    measure(&tail).and_then(|layout| write(&tail, layout, &mut file)).map_err(io::Error::other)?;
    Ok(file)
}

#[derive(Default)]
struct Tail {
    buckets: BTreeMap<&'static [u8], Vec<Item>>,
    bytes: usize,
}

impl Tail {
    /// Appends the items of a bucket from one key up to, and without, another.
    fn copy(
        &mut self,
        source: &dyn Source,
        bucket: &'static [u8],
        from: Vec<u8>,
        end: Option<&[u8]>,
    ) -> io::Result<()> {
        for piece in pieces(source, bucket, from) {
            for (key, value) in piece.map_err(io::Error::other)?.items {
                if end.is_some_and(|end| key.as_slice() >= end) {
                    return Ok(());
                }
                self.bytes += key.len() + value.len();
                // Pages may be half empty.
                if self.bytes > TAKEOVER_TAIL_BYTES_MAX / 2 {
                    return Err(io::Error::other("the member is too far behind"));
                }
                self.buckets.entry(bucket).or_default().push((key, value));
            }
        }
        Ok(())
    }
}

impl Contents for Tail {
    fn buckets(&self) -> Vec<&'static [u8]> {
        Bucket::ALL.to_vec()
    }

    fn items(&self, bucket: &[u8], take: &mut Items<'_>) -> Result<(), Stop> {
        for (key, value) in self.buckets.get(bucket).into_iter().flatten() {
            take(key, value)?;
        }
        Ok(())
    }
}
