//! What members compare to find corruption (`cluster/corruption`).

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::command::Revision;
use crate::engine::ConsistentSnapshot;
use crate::fault::Error;

/// Where a member stands, and the hash of its history up to some revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(crate) applied: u64,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// None if it does not have the revision that was asked for.
    pub(crate) hash: Option<u32>,
    pub(crate) unreadable: bool,
}

impl Fingerprint {
    /// Reads all history up to a revision.
    pub(crate) fn of(snapshot: &ConsistentSnapshot, upto: Revision) -> Self {
        let view = &snapshot.view;
        // A damaged page may trip an assertion, which is a finding too.
        let (hash, unreadable) = match catch_unwind(AssertUnwindSafe(|| view.hash_kv(upto))) {
            Ok(Ok(digest)) => (Some(digest.hash), false),
            Ok(Err(Error::Refused(_))) => (None, false),
            Ok(Err(Error::Failed(fault))) => {
                tracing::error!(%fault, "failed to get hashKV");
                (None, true)
            }
            Err(_) => (None, true),
        };
        let revision = view.revision().0;
        let compacted = view.compacted().0;
        Self { applied: snapshot.applied.unwrap_or(0), revision, compacted, hash, unreadable }
    }
}
