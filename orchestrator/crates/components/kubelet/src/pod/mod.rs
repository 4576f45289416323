//! The decisions about one pod, from its spec to running containers and their status. Pure: the I/O
//! is in `worker`.
//!
//! ```text
//!            ┌ support: may this spec run here at all? ┐
//! pod spec ──┼ desired: containers and restart rules   │
//! shim state ┤ plan: next actions and wake-up time     ┼──▶ worker: does it, waits, writes status
//! probes ────┤ status: the PodStatus to report         │
//!            └ oci + env: how to start one container   ┘
//! ```
//!
//! Nothing here has a clock, files or sockets: the same input gives the same output, and the tests
//! are tables.

pub(super) mod budget;
pub mod conditions;
pub mod desired;
pub(super) mod devices;
pub mod env;
pub(super) mod env_file;
pub mod fields;
pub(super) mod hostname;
pub(super) mod huge_pages;
pub mod limits;
pub mod oci;
pub(super) mod owners;
pub mod plan;
pub(super) mod recovery;
pub mod references;
pub mod resize;
pub mod services;
pub(super) mod static_pod;
pub mod status;
pub mod stop;
pub mod storage;
pub mod support;
pub(super) mod sysctls;
pub mod user;
