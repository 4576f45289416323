//! Finds the rows of a large delete in a checkpoint: by their range, or by their lease.
//!
//! The table `lease_keys` decides which keys a lease has. A row's own lease does not: an imported key
//! may name a lease that was gone, and whose id was granted again.

use bytes::Bytes;

use super::base::{Base, Walk};
use crate::{
    command::{KeyRange, LeaseId},
    fault::Fault,
};

/// Rows of other keys that are passed before a search from the root is quicker.
const PASSED_ROWS_MAX: usize = 8;

/// A row of `cur`. That of a range may be a tombstone.
pub(super) struct Selected<'a> {
    pub(super) key: &'a [u8],
    pub(super) row: &'a [u8],
    /// Other rows may lie between the previous selected row and this one.
    pub(super) follows_gap: bool,
}

/// Visits the rows of a range, or those of them that a lease has, while `visit` answers true.
pub(super) fn each_row(
    base: &Base,
    range: &KeyRange,
    lease: Option<LeaseId>,
    mut visit: impl FnMut(Selected<'_>) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let mut walk = base.walk(range)?;
    let Some(id) = lease else {
        while let Some((key, row)) = walk.key().zip(walk.row())
            && visit(Selected { key, row, follows_gap: false })?
        {
            walk.advance()?;
        }
        return Ok(());
    };

    base.each_lease_key(id, range, |key| {
        let follows_gap = walk.key() != Some(key);
        if follows_gap {
            seek(base, &mut walk, key)?;
        }

        let row = match walk.row() {
            Some(row) if walk.key() == Some(key) => row,
            _ => return Err(not_attached(id)),
        };
        let wants_more = visit(Selected { key, row, follows_gap })?;
        walk.advance()?;
        Ok(wants_more)
    })?;
    Ok(())
}

/// Moves a walk forward to a key.
fn seek(base: &Base, walk: &mut Walk, key: &[u8]) -> Result<(), Fault> {
    for _ in 0..PASSED_ROWS_MAX {
        walk.advance()?;
        if walk.key() == Some(key) {
            return Ok(());
        }
    }
    *walk = base.walk(&KeyRange::From(Bytes::copy_from_slice(key)))?;
    Ok(())
}

pub(super) fn not_attached(id: LeaseId) -> Fault {
    Fault::Damaged(format!("lease {:x} lists a key that is not attached to it", id.0))
}
