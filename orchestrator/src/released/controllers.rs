//! `orchestrator::controllers` as it was released.

pub use ::controllers::{Config, GracePeriods, Patience, run, run_for_hub, run_with};
