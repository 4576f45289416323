//! Backups of the volumes of the default class. For users there is `docs/volume-backups.md`.
//!
//! ```text
//! PLACE/volumes/
//!   pvc-UID/                        a repository in restic's format, for each volume
//!   clusters/ID/passphrase.json     by which a wrong passphrase is noticed
//!   clusters/ID/pins/HASH           the versions that one snapshot names
//! ```
//!
//! A master pulls each volume from its node, and encrypts it. Masters take turns by a `lock` in the
//! store, which they hold from the first backup until the snapshot is pinned, and while they prune.
//!
//! | module | job |
//! |---|---|
//! | [`volume`] | which volumes are backed up, and what is recorded on them |
//! | `place`, `keys` | where the repositories are, and their passwords |
//! | `run` | makes backups |
//! | [`images`] | the content of pushed images, as one more repository |
//! | `retention`, `prune` | decides which versions stay, and deletes the others |
//! | `gauges` | metrics |

pub mod volume;
mod place;
mod keys;
mod lock;
mod run;
pub mod images;
mod retention;
mod prune;
mod gauges;

pub use self::gauges::export_metrics;
pub use self::place::{Place, Repositories};
pub use self::run::{Backups, Outcome, Run};
pub use restic::{Damaged, Report, Restore, Version};
