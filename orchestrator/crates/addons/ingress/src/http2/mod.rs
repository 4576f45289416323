//! HTTP/2, with h2 used directly on both sides.
//!
//! hyper's client hides a connection's stream limit, and does not give back a request that the
//! backend has refused. Its server leaves an unread body in h2's queue, where it cannot be charged.

mod inbox;
mod pool;
mod response;
mod server;
mod stream;

pub(super) use self::inbox::Inbox;
pub(super) use self::pool::{Pool, Slot};
pub(super) use self::server::Server;
pub(super) use self::stream::{Download, send};
