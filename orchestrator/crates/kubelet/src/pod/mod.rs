//! One pod, from its spec to running containers and back: pure decisions here, the shell in `worker`.
//!
//! ```text
//!            ┌ support: may this spec run here at all? ┐
//! pod spec ──┼ wish: who is to run, and when again     │
//! shim state ┤ plan: what to do next, and when to look ┼──▶ worker: does it, waits, writes status
//! probes ────┤ status: what to tell the world          │
//!            └ oci + env: how to start one container   ┘
//! ```
//!
//! Nothing here has a clock, files or sockets: the same input gives the same answer, and the tests
//! are tables.

pub mod conditions;
pub mod desired;
pub(super) mod devices;
pub mod env;
pub mod fields;
pub mod limits;
pub mod oci;
pub mod plan;
pub mod references;
pub mod resize;
pub mod services;
pub mod status;
pub mod stop;
pub mod storage;
pub mod support;
pub mod user;

#[expect(deprecated, reason = "keeps the released paths")]
pub use crate::deprecated::wish;
