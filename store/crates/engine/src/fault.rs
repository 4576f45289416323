//! Failures that are not part of the deterministic result.
//!
//! A [`Refusal`] is a response, equal on all members. A [`Fault`] is a broken disk, a damaged
//! database or an invariant that does not hold: the node stops, because a member that goes on after
//! one may diverge from the others. The third kind, "not now" (no leader, overloaded, timed out),
//! arises at the edges and has its types there.

use std::{io, path::PathBuf, sync::Arc};

use crate::command::Refusal;

/// Why the node has to stop, or cannot start.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    #[error("{path} is in use by another process")]
    Locked { path: PathBuf },
    #[error(
        "{path} was written by a newer version of this program \
         (format {found}, this version reads up to {known})"
    )]
    NewerFormat { path: PathBuf, found: u32, known: u32 },
    #[error("{prefix}: {0}", prefix = Self::DAMAGED)]
    Damaged(String),
    #[error("{what}: {source}")]
    Io { what: String, source: Arc<io::Error> },
    #[error("database: {0}")]
    Database(Arc<redb::Error>),
    #[error("the storage engine has stopped")]
    Stopped,
}

impl Fault {
    /// Begins the text of damage, also inside the errors that pass it on.
    #[doc(hidden)]
    pub const DAMAGED: &str = "the data are damaged";

    /// Gives an I/O error the name of what was being done.
    pub fn io(what: impl Into<String>, source: io::Error) -> Self {
        Self::Io { what: what.into(), source: Arc::new(source) }
    }

    /// Names the key that damage has made unreadable.
    pub(crate) fn of_key(self, key: &[u8]) -> Self {
        match self {
            Self::Damaged(how) => {
                Self::Damaged(format!("the key `{}` cannot be read: {how}", key.escape_ascii()))
            }
            other => other,
        }
    }
}

/// redb has one error type for each family of calls, each of which widens into [`redb::Error`].
macro_rules! database_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Fault {
            fn from(error: $error) -> Self {
                Self::Database(Arc::new(error.into()))
            }
        }
    )*};
}

database_errors!(
    redb::StorageError,
    redb::TableError,
    redb::TransactionError,
    redb::CommitError,
    redb::CursorError,
    redb::SetDurabilityError
);

/// Why a member has stopped by itself.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The other members have removed it, which is no failure of its own.
    Removed,
    /// Its files are damaged. The next start replaces them by a snapshot of another member.
    Repair,
    /// A fatal error, with its message.
    Failed(String),
}

/// The error of a read: a refusal or a fault.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Failed(#[from] Fault),
}
