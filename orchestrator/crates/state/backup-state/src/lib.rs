//! The state of a cluster's backups, in a folder or in S3.
//!
//! In reading order: the [`settings`] that all masters share, the [`catalog`] of all versions, the
//! [`archive`] that a snapshot is, the [`folder`] that holds snapshots, and their pure [`schedule`].
//! [`records`] reads and writes such state in the store, and [`restored`] is what a restore leaves.
//!
//! A *place* is the folder or bucket that backups go to. Volumes are saved by `volume_copies`.
//! The commands are in `admin::backup`, which knows the data directory and the embedded store.

pub mod records;
pub mod settings;
pub mod catalog;
pub mod archive;
pub mod folder;
pub mod schedule;
pub mod restored;
