//! The parts of HTTP messages that every step handles: heads, request bodies and failures.
//!
//! ```text
//! client ──▶ Upload ──▶ RequestBody ──▶ backend
//! ```

pub(crate) mod failure;
pub(crate) mod headers;
pub(crate) mod inbox;
pub(crate) mod normalized;
pub(crate) mod protocol;
pub(crate) mod request_body;
pub(crate) mod request_target;
pub(crate) mod upload;
pub(crate) mod validation;
pub(crate) mod watchdog;
