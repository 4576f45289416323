//! Errors of the image store.

use std::io;
use std::path::{Path, PathBuf};

use base::text::printable;
use object_model::image_name::ReferenceError;

/// An error of the image store. Every text is a whole sentence for a terminal or an event.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The name is no image name.
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    /// The file or directory to import, or what a registry sent, is not what it should be.
    #[error("{}: {}", printable(.origin), printable(.reason))]
    Invalid {
        /// What was being read.
        origin: String,
        /// What is wrong with it.
        reason: String,
    },
    /// No image of this name is here.
    #[error("no image {0}")]
    NotFound(String),
    /// The image comes with the program.
    #[error("image {0} is built in and cannot be removed")]
    BuiltIn(String),
    /// A running container uses the image.
    #[error("image {0} is in use by a running container")]
    InUse(String),
    /// There is no room for the image.
    #[error(
        "no space left on the disk of {}: free some, or remove images that nobody uses", .0.display()
    )]
    Full(PathBuf),
    /// A file system operation failed.
    #[error("image store: {}: {source}", printable(.context))]
    Disk {
        /// What was being done.
        context: String,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

/// Attaches what was being done to an I/O error.
pub(super) fn disk(context: impl Into<String>) -> impl FnOnce(io::Error) -> ImageError {
    let context = context.into();
    move |source| ImageError::Disk { context, source }
}

/// The same for a path.
pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> ImageError {
    disk(path.display().to_string())
}

pub(super) fn invalid(origin: impl ToString, reason: impl Into<String>) -> ImageError {
    ImageError::Invalid { origin: origin.to_string(), reason: reason.into() }
}
