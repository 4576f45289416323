//! The decisions about one pod, from its spec to running containers and their status. Pure: the I/O
//! is in `worker`. [`pod_spec`] says how one container is configured.
//!
//! ```text
//! pod spec ──┬ desired: containers and restart rules ┐
//! shim state ┤ plan: next actions and wake-up time   ┼──▶ worker: does it, waits, writes status
//! probes ────┴ status: the PodStatus to report       ┘
//! ```
//!
//! Nothing here has a clock, files or sockets: the same input gives the same output, and the tests
//! are tables.

pub mod conditions;
pub mod desired;
pub mod plan;
pub(super) mod recovery;
pub mod resize;
pub(super) mod static_pod;
pub mod status;
pub mod stop;
