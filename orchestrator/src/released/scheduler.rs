//! `orchestrator::scheduler` as it was released.

pub use ::scheduler::run;

/// The decision for one pod.
pub mod decide {
    use ::scheduler::snapshot::Snapshot;
    use controller_runtime::view::released::Pod;

    pub use self::schedule_pod as decide;
    pub use ::scheduler::decide::{PendingReason, PendingReason as Waiting, Reason};

    /// Filters and scores all nodes, and returns the slot of the best node for `pod`.
    pub fn schedule_pod(snapshot: &Snapshot, pod: &Pod) -> Result<usize, PendingReason> {
        ::scheduler::decide::schedule_pod(snapshot, &pod.clone().into())
    }
}

/// The scheduling queue.
pub mod pending {
    pub use ::scheduler::pending::{
        ClusterEvent, ClusterEvent as Change, SchedulingQueue, SchedulingQueue as Pending,
    };
}

/// The cluster as the scheduler sees it.
pub mod snapshot {
    pub use ::scheduler::snapshot::{
        Column, NodeAttributes, NodeAttributes as Traits, Requests, Snapshot, non_zero_requests,
        non_zero_requests as scored,
    };
}
