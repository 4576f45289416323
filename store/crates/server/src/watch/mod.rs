//! Watches: every change, once, in order, whole revisions only, to everyone who asked.
//!
//! - [`group`]: one revision's events, shared by all watchers, encoded at most once per form.
//! - [`ranges`]: which range watchers want a key.
//! - [`message`]: clients' requests, and the messages they get.
//! - [`stream`]: one client's call, its watchers and its bounded outbox.
//! - [`hub`]: tracks synced and lagging (unsynced) watchers, and dispatches events to them.
//! - [`audience`]: matches a large revision to its watchers outside the hub.
//!
//! Pure: no clock, no tasks, no sockets. `rpc/watch.rs` is the shell that moves
//! requests in and messages out.

mod group;
mod ranges;
mod message;
mod stream;
mod hub;
mod audience;

pub(crate) use audience::Audience;
pub use group::{Form, Group};
pub use hub::Hub;
pub use message::{
    CatchUp, Create, CreateRefusal, EventSelection, Filters, Message, StreamId, TakeResult,
};

/// A watcher's place in the hub's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Slot(u32);

#[cfg(test)]
mod tests;
