//! The error of a copy. It keeps its kind on the way from a node to a master.

use std::fmt::Display;
use std::io;

use serde::{Deserialize, Serialize};

/// The result of a step of a copy.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a copy has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Error {
    /// What a caller can do about it.
    pub kind: ErrorKind,
    /// A sentence for the user.
    pub message: String,
}

/// The classes of [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// The node has answered that it lacks the directory.
    NotFound,
    /// The node cannot be reached, or is busy. A later attempt may succeed.
    Unavailable,
    /// The node cannot copy volumes, for example because its release is older.
    Unsupported,
    /// A pod uses the directory that was to be written.
    InUse,
    /// A disk lacks room.
    NoSpace,
    /// The files exceed one of the [`limits`](crate::limits), or the size of their new volume.
    TooLarge,
    /// The changed files could not be set aside within the longest pause.
    PauseExceeded,
    /// A listing, chunk or request is malformed or damaged.
    Invalid,
    /// Anything else.
    #[serde(other)]
    Other,
}

impl Error {
    /// An error of this kind.
    pub fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self { kind, message: message.to_string() }
    }

    /// An error of the kind [`ErrorKind::Other`].
    pub fn other(message: impl Display) -> Self {
        Self::new(ErrorKind::Other, message)
    }

    /// An error of the kind [`ErrorKind::Invalid`].
    pub fn invalid(message: impl Display) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    /// Puts the place of the failure before the message.
    pub fn context(self, place: impl Display) -> Self {
        Self::new(self.kind, format!("{place}: {}", self.message))
    }

    /// Names the file of the volume at which it has failed.
    pub(crate) fn at(self, path: &[u8]) -> Self {
        const SHOWN_MAX: usize = 200;
        let tail = &path[path.len().saturating_sub(SHOWN_MAX)..];
        let start = if tail.len() < path.len() { "…" } else { "/" };
        self.context(format!("{start}{}", String::from_utf8_lossy(tail).escape_debug()))
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::new(ErrorKind::NoSpace, format!("the volume or its disk is full: {error}"))
            }
            _ => Self::other(error),
        }
    }
}

impl From<rustix::io::Errno> for Error {
    fn from(errno: rustix::io::Errno) -> Self {
        io::Error::from(errno).into()
    }
}
