//! `orchestrator::scheduler` as it was released.

use crate::client::{Context, Error};

/// See [`::scheduler::run`].
#[tasks::boxed]
pub async fn run(context: Context) -> Result<(), Error> {
    ::scheduler::run(context.for_master(), ::scheduler::Config::default()).await
}

/// The decision for one pod.
pub mod decide {
    use super::snapshot::Snapshot;
    use crate::client::view::Pod;

    pub use self::schedule_pod as decide;
    pub use ::scheduler::decide::{PendingReason, PendingReason as Waiting, Reason};

    /// Filters and scores all nodes, and returns the slot of the best node for `pod`.
    pub fn schedule_pod(snapshot: &Snapshot, pod: &Pod) -> Result<usize, PendingReason> {
        snapshot.read(|inner| ::scheduler::decide::schedule_pod(inner, &pod.clone().into()))
    }
}

/// The scheduling queue.
pub mod pending {
    pub use ::scheduler::pending::{
        ClusterEvent, ClusterEvent as Change, SchedulingQueue, SchedulingQueue as Pending,
    };
}

pub mod snapshot;
