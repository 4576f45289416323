//! `orchestrator::scheduler` as it was released.

pub use ::scheduler::run;

pub mod decide {
    pub use ::scheduler::decide::{PendingReason, Reason, Waiting, decide, schedule_pod};
}

pub mod pending {
    pub use ::scheduler::pending::{Change, ClusterEvent, Pending, SchedulingQueue};
}

pub mod snapshot {
    pub use ::scheduler::snapshot::{
        Column, NodeAttributes, Requests, Snapshot, Traits, non_zero_requests, scored,
    };
}
