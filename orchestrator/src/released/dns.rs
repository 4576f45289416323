//! `orchestrator::dns` as it was released.

pub use ::dns::{Config, Custom, Error, Options, Server, publish, run, run_with};
