//! The store's state machine, with its write-ahead log and its MVCC storage. No consensus and no
//! network: an entry of commands goes in, and outcomes and events come out.
//!
//! ```text
//!  command ─▶ wal (fdatasync) ─▶ machine ─▶ engine: memtable ─▶ history files, and the key index in redb
//! ```
//!
//! The modules stand in reading order.

pub mod command;
pub mod fault;
pub mod machine;
pub mod wal;
pub mod engine;

// Every crate of the store uses these.
pub mod histogram;
pub mod limits;
pub mod logging;
pub mod random;
pub mod remedy;
pub mod varint;

/// What stands for this crate's name in the targets of its log lines.
const LOG_TARGET: &str = "store";
