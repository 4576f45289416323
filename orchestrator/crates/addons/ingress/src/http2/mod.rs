//! HTTP/2 to backends. It uses h2 directly: hyper's client hides a connection's stream limit, and
//! does not give back a request that the backend has refused.

mod pool;
mod stream;

pub(super) use self::pool::{Pool, Slot};
pub(super) use self::stream::{Download, send};
