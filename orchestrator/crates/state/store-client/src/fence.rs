//! Fencing: a write of an elected leader takes effect only while it is the leader.
//!
//! A leader that was frozen or cut off may hold decisions that its successor has outdated. So each
//! of its transactions also compares the key by which it leads. The fence belongs to the task, not
//! to a handle, so that no write on any path is left out.

use tokio_util::sync::CancellationToken;

use super::{Lease, Range, StoreError, Txn, TxnResponse};

tokio::task_local! {
    static CURRENT: Fence;
}

/// A key that must be unchanged for a write to take effect.
#[derive(Debug, Clone)]
pub struct Fence {
    key: bytes::Bytes,
    mod_revision: i64,
    lease: Lease,
    closed: CancellationToken,
}

impl Fence {
    /// The fence of a key that was last written at `mod_revision`, and is attached to `lease`.
    pub fn new(key: impl Into<bytes::Bytes>, mod_revision: i64, lease: Lease) -> Self {
        Self { key: key.into(), mod_revision, closed: lease.lapsed.child_token(), lease }
    }

    /// Runs `work` with its writes fenced. Tasks that it spawns are not.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Resolves when the lease has lapsed, or a write has found the key changed.
    pub async fn closed(&self) {
        self.closed.cancelled().await;
    }

    pub(super) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Adds the compare, and a last read that tells whether it was this compare that failed.
    pub(super) fn guard(&self, txn: Txn) -> Result<Txn, StoreError> {
        if !self.lease.is_valid() {
            return Err(deposed());
        }
        let key = Range::key(self.key.clone());
        Ok(txn.when_modified_at(self.key.clone(), self.mod_revision).else_read(&key))
    }

    /// Takes that read out of the response again.
    pub(super) fn check(&self, response: &mut TxnResponse) -> Result<(), StoreError> {
        if response.succeeded {
            return Ok(());
        }
        let found = response.reads.pop().unwrap_or_default();
        if found.iter().any(|entry| entry.mod_revision == self.mod_revision) {
            return Ok(());
        }
        self.closed.cancel();
        Err(deposed())
    }
}

fn deposed() -> StoreError {
    StoreError::Unavailable("this process is no longer the leader".to_owned())
}
