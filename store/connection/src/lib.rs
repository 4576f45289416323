//! Connections that do their work in turns. A turn is one poll of the connection's task: it reads
//! what has arrived, does the work that is ready, and writes the results with one system call.
//!
//! ```text
//! socket ─ ReadAhead ─ TLS ─ Gather ─ h2 or hyper
//! ```

mod gather;
mod read_ahead;

pub use gather::{Gather, GatherControl, gather, gather_frugally};
pub use read_ahead::ReadAhead;
