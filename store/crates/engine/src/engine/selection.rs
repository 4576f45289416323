//! Finds the rows of a large delete in a checkpoint: by their range, or by their lease.
//!
//! The index of leases decides which keys a lease has. A row's own lease does not: an imported key
//! may name a lease that was gone, and whose id was granted again.

use bytes::Bytes;

use super::{
    base::{Base, Walk},
    lease_keys,
};
use crate::{
    command::{KeyRange, LeaseId},
    fault::Fault,
};

/// Rows of other keys that are passed before a new search is quicker.
const PASSED_ROWS_MAX: usize = 256;

/// Visits the heads of a range, tombstones included, or those that a lease has, while `visit` answers
/// true.
pub(super) fn each_row(
    base: &Base,
    range: &KeyRange,
    lease: Option<LeaseId>,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let mut walk = base.walk(range)?;
    let Some(id) = lease else {
        while let Some((key, row)) = walk.row()
            && visit(key, row)?
        {
            walk.advance()?;
        }
        return Ok(());
    };

    lease_keys::each_key(base, id, range, |key| {
        if walk.key() != Some(key) {
            seek(base, &mut walk, key)?;
        }
        let (_, row) =
            walk.row().filter(|(found, _)| *found == key).ok_or_else(|| not_attached(id))?;
        let wants_more = visit(key, row)?;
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
