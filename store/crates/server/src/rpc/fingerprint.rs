//! What members compare to find corruption (`cluster/corruption`).

use std::panic::{AssertUnwindSafe, catch_unwind};

use store_engine::command::Revision;
use store_engine::engine::ConsistentSnapshot;
use store_engine::fault::Error;
use store_engine::logging;

/// Where a member stands, and the hash of its history up to some revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub applied: u64,
    pub revision: i64,
    pub compacted: i64,
    /// None if it does not have the revision that was asked for.
    pub hash: Option<u32>,
    pub unreadable: bool,
}

impl Fingerprint {
    /// Reads all history up to a revision.
    pub fn of(snapshot: &ConsistentSnapshot, upto: Revision) -> Self {
        let view = &snapshot.view;
        // A damaged page may trip an assertion, which is a finding too.
        let (hash, unreadable) = match catch_unwind(AssertUnwindSafe(|| view.hash_kv(upto))) {
            Ok(Ok(digest)) => (Some(digest.hash), false),
            Ok(Err(Error::Refused(_))) => (None, false),
            Ok(Err(Error::Failed(fault))) => {
                logging::error!(%fault, "failed to get hashKV");
                (None, true)
            }
            Err(_) => (None, true),
        };
        let revision = view.revision().0;
        let compacted = view.compacted().0;
        Self { applied: snapshot.applied.unwrap_or(0), revision, compacted, hash, unreadable }
    }
}
