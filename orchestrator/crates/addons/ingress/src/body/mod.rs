//! Bodies in both directions, with their trailers, under a size limit and timeouts.
//!
//! ```text
//! client ──▶ Upload ──▶ RequestBody ──▶ backend
//! client ◀── Outgoing ◀── ResponseBody ◀──┘
//! ```

mod request;
mod response;
mod upload;
mod watchdog;

pub(super) use self::request::{REPLAY_BYTES_MAX, RequestBody, copy_frame, data_length};
pub(super) use self::response::{Outgoing, ResponseBody, Source};
pub(super) use self::upload::{Received, Upload};
pub(super) use self::watchdog::{Timer, Watchdog};
