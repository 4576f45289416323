//! What can go wrong between a component and the store.
//!
//! The variants follow the caller's decision, not the gRPC code: *refused* is final and had no
//! effect, *unavailable* had no effect and may be retried, and *unknown* may have had an effect, so
//! only a caller that can read the outcome back may continue.

use std::error::Error;

use tonic::Code;

use super::absent::NoStore;

/// Failure of one call to the store.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// The requested revision is compacted. `oldest` is the first revision still readable, if the
    /// store reported it.
    #[error("the asked revision has been compacted")]
    Compacted {
        /// First revision still readable.
        oldest: Option<i64>,
    },
    /// The requested revision does not exist yet.
    #[error("the asked revision is in the future")]
    FutureRevision,
    /// The lease does not exist, or has ended.
    #[error("the lease does not exist")]
    LeaseNotFound,
    /// The store is full and takes no more data.
    #[error("the store is out of space")]
    NoSpace,
    /// The store takes no request of this size.
    #[error("the request is larger than the store takes")]
    TooLarge,
    /// The credentials do not allow the call.
    #[error("the store denied access: {0}")]
    Denied(String),
    /// Any other final refusal, with the store's message.
    #[error("the store refused: {0}")]
    Refused(String),
    /// The request did not reach the store. It may be retried.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// A write whose response was lost: it may or may not have been applied.
    #[error("the outcome of a write is unknown: {0}")]
    Unknown(String),
    /// A watcher consumed its events too slowly and was cancelled. It may resume after the last
    /// revision that it received.
    #[error("the watcher was too slow and has been cut off")]
    Overrun,
    /// Endpoints or certificates that cannot be used.
    #[error("bad store configuration: {0}")]
    Config(String),
}

/// Whether a call reads or writes: only a write's outcome is unknown when its response is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallKind {
    Read,
    Write,
}

impl StoreError {
    /// True when nothing was done and the same call may succeed later.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }

    /// True when a transaction exceeded `--max-txn-ops`, which etcd tells only by its text.
    #[doc(hidden)]
    pub fn has_too_many_operations(&self) -> bool {
        matches!(self, Self::Refused(text) if text.contains("too many operations"))
    }

    /// True when a response exceeded the gRPC message size limit.
    pub(super) fn is_response_too_large(&self) -> bool {
        matches!(self, Self::Refused(text) if text.contains("message length too large"))
    }

    /// Reads a gRPC status. etcd keeps several meanings under one code, so its texts decide, as
    /// they do in every etcd client.
    pub(super) fn from_status(status: &tonic::Status, call_kind: CallKind) -> Self {
        let text = status.message();
        if text.contains("required revision has been compacted") {
            return Self::Compacted { oldest: None };
        }
        if text.contains("required revision is a future revision") {
            return Self::FutureRevision;
        }
        if is_caused_by::<NoStore>(status) {
            return Self::Config(NoStore.to_string());
        }
        if text.contains("requested lease not found") {
            return Self::LeaseNotFound;
        }
        if text.contains("database space exceeded") {
            return Self::NoSpace;
        }
        // The store's own size check, and gRPC's limit in front of it.
        if text.contains("request is too large")
            || text.contains("received message larger than max")
        {
            return Self::TooLarge;
        }
        match status.code() {
            Code::PermissionDenied | Code::Unauthenticated => Self::Denied(text.to_owned()),
            Code::Unavailable | Code::ResourceExhausted if never_ran(status) => {
                Self::Unavailable(text.to_owned())
            }
            Code::Unavailable
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Unknown
            | Code::Internal
            | Code::Aborted => match call_kind {
                CallKind::Read => Self::Unavailable(text.to_owned()),
                CallKind::Write => Self::Unknown(text.to_owned()),
            },
            _ => Self::Refused(text.to_owned()),
        }
    }
}

/// Whether a failed call certainly never reached the log: refused before it was proposed, or never
/// sent because no connection could be made.
fn never_ran(status: &tonic::Status) -> bool {
    const BEFORE_PROPOSAL: [&str; 3] =
        ["etcdserver: no leader", "etcdserver: too many requests", "etcdserver: server stopped"];
    BEFORE_PROPOSAL.iter().any(|text| status.message().contains(text))
        || is_caused_by::<tonic::ConnectError>(status)
}

fn is_caused_by<E: Error + 'static>(status: &tonic::Status) -> bool {
    std::iter::successors(status.source(), |&cause| cause.source()).any(|cause| cause.is::<E>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_decide_before_codes() {
        let compacted =
            tonic::Status::out_of_range("etcdserver: mvcc: required revision has been compacted");
        assert!(matches!(
            StoreError::from_status(&compacted, CallKind::Read),
            StoreError::Compacted { oldest: None }
        ));
        let full = tonic::Status::resource_exhausted("etcdserver: mvcc: database space exceeded");
        assert!(matches!(StoreError::from_status(&full, CallKind::Write), StoreError::NoSpace));
        for text in
            ["etcdserver: request is too large", "grpc: received message larger than max (3 vs. 2)"]
        {
            let status = tonic::Status::resource_exhausted(text);
            assert!(matches!(
                StoreError::from_status(&status, CallKind::Write),
                StoreError::TooLarge
            ));
        }
    }

    #[test]
    fn an_answer_may_be_too_long() {
        let text = "Error, decoded message length too large: found 3 bytes, the limit is: 2 bytes";
        let error = StoreError::from_status(&tonic::Status::out_of_range(text), CallKind::Read);
        assert!(error.is_response_too_large());
    }

    #[test]
    fn only_a_write_can_be_in_doubt() {
        let lost = tonic::Status::unavailable("etcdserver: request timed out");
        assert!(matches!(StoreError::from_status(&lost, CallKind::Write), StoreError::Unknown(_)));
        assert!(StoreError::from_status(&lost, CallKind::Read).is_unavailable());
        let refused = tonic::Status::unavailable("etcdserver: no leader");
        assert!(StoreError::from_status(&refused, CallKind::Write).is_unavailable());
    }
}
