//! `orchestrator::tasks` as it was released.

pub use ::tasks::{Failure, Tasks, boxed};
