//! `orchestrator::proxy` as it was released.

pub use ::proxy::{
    Error, KernelError, Options, ProxyConfig, SHARED_TABLE, claim, install_service_route,
    preflight, run, run_with, teardown,
};
