//! The state of a cluster's backups, in a folder or in S3.
//!
//! In reading order: the [`settings`] that all masters share, the [`catalog`] of all versions, the
//! [`archive`] that a snapshot is, the [`folder`] that holds snapshots, and their pure [`schedule`].
//! The commands are in `admin::backup`, which knows the data directory and the embedded store.

pub mod records;
pub mod settings;
pub mod catalog;
pub mod archive;
pub mod folder;
pub mod schedule;
pub mod restored;
