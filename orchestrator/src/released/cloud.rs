//! `orchestrator::cloud` as it was released.

pub use ::cloud::{Call, Instance, Local, Provider, run, withdraw};
