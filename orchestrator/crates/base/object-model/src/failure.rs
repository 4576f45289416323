//! The error of a list or a watch, from the store or from the API.

use crate::Status;

/// Why a list or a watch has ended.
#[derive(Debug, thiserror::Error)]
#[error("{status}")]
#[non_exhaustive]
pub struct Failure {
    /// The error.
    pub status: Status,
    /// The credentials or the configuration are wrong, so another attempt would fail too.
    pub permanent: bool,
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self { status, permanent: false }
    }
}
