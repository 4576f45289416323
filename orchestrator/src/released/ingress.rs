//! `orchestrator::ingress` as it was released.

pub use ::ingress::{Config, Options, run, run_with, withdraw, withdraw_with};
