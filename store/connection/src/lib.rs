//! Connections that do their work in turns. A turn is one poll of the connection's task: it reads
//! what has arrived, does the work that is ready, and writes the results with one system call.
//!
//! ```text
//! socket ─ ReadAhead ─ TLS ─ WhenWoken ─ Gather ─ h2 or hyper
//! ```
//!
//! A driver of `h2` marks its turns with [`GatherControl`]. [`Turns`] drives a server of hyper.

mod gather;
mod read_ahead;
mod run_queue;
mod turns;
mod when_woken;

pub use gather::{Gather, GatherControl, gather, gather_frugally};
pub use read_ahead::{ReadAhead, poll_write_slices};
pub use run_queue::own_task;
pub use turns::{StreamExecutor, Turns, turns};
pub use when_woken::{PingTimer, WhenWoken, when_woken};
