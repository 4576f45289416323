//! The store's server: from a socket to a command or a read, and back.
//!
//! ```text
//!  socket ─▶ tls ─▶ listen ─▶ rpc (or http) ─▶ auth ─▶ Raft, or the engine
//!                              ▲
//!                              └─ watch, lessor ◀─ applied entries
//! ```
//!
//! The modules stand in that order.

pub mod socket;
pub mod tls;
pub mod listen;
mod metered;
mod pings;
pub mod rpc;
mod http;
pub mod auth;

pub mod watch;
pub mod lessor;

pub mod ids;
pub mod metrics;
pub mod slow;
pub mod tasks;

mod released;

/// What stands for this crate's name in the targets of its log lines.
const LOG_TARGET: &str = "store";
