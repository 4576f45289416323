//! What the library exports of `store-tools`.

/// The continuous backup: snapshots and the changes between them, in a folder or an S3 bucket.
pub mod backup {
    pub use store_tools::backup::{
        Bump, Error, Location, Passphrase, Point, Progress, Restore, Restored, Status, Target,
        Timeline, Verified, Window, list, verify,
    };
}

/// The sub-commands of `store`: what is done to data while no server has them.
pub mod offline {
    pub use store_tools::offline::{
        SUMMARY, TakeoverError, dispatch, grammar, restore_backup, take_over,
    };
}
