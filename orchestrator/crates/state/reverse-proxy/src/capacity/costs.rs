//! What each state of a connection or request is charged. Pure.
//!
//! The figures are estimates from the buffer sizes of hyper, h2, rustls and the kernel, whose socket
//! buffers count against a cgroup too. Buffers that grow are charged by their owners as they do.

use std::ops::{Add, Div, Sub};

use http::HeaderMap;
use http::request::Parts;

/// A socket with its task, before any buffer exists.
pub(crate) const SOCKET: Cost = Cost { bytes: 8 << 10, sockets: 1 };
pub(crate) const TLS: Cost = Cost::bytes(24 << 10);
/// A connection's buffers for reading and writing, and its protocol state.
pub(crate) const HTTP1: Cost = Cost::bytes(20 << 10);
pub(crate) const HTTP2: Cost = Cost::bytes(64 << 10);
/// A stream with its future, or a response head that waits to be written.
pub(crate) const STREAM: Cost = Cost::bytes(8 << 10);
/// A socket's receive buffer, which fills while the proxy does not read.
pub(crate) const UNREAD: Cost = Cost::bytes(192 << 10);
/// The receive buffer of a backend connection that is opened under pressure.
pub(crate) const UNREAD_SMALL: Cost = Cost::bytes(48 << 10);
/// What the kernel and TLS hold for a peer that does not read.
pub(crate) const UNSENT: Cost = Cost::bytes(80 << 10);
/// The gathered writes of HTTP/2, which wait in addition.
pub(crate) const UNSENT_GATHERED: Cost = Cost::bytes(60 << 10);
/// What hyper or h2, and the kernel, hold of an upload that the backend does not read.
pub(crate) const UNSENT_UPLOAD: Cost = Cost::bytes(192 << 10);
/// An entry of a header map, without its text.
const HEADER_ENTRY_BYTES: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) bytes: usize,
    pub(crate) sockets: usize,
}

/// The memory of one copy of a request's head.
pub(crate) fn head_bytes(head: &Parts) -> usize {
    let target = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    target + field_bytes(&head.headers)
}

/// The memory of one copy of headers or trailers.
pub(crate) fn field_bytes(fields: &HeaderMap) -> usize {
    fields.iter().map(|(name, value)| name.as_str().len() + value.len() + HEADER_ENTRY_BYTES).sum()
}

/// A request's head exists up to three times: parsed, kept for a retry, and encoded for the backend.
pub(crate) fn request(head_bytes: usize) -> Cost {
    STREAM + Cost::bytes(3 * head_bytes)
}

pub(crate) fn backend_socket(is_tls: bool) -> Cost {
    if is_tls { SOCKET + TLS } else { SOCKET }
}

impl Cost {
    pub(crate) const NONE: Self = Self::bytes(0);

    pub(crate) const fn bytes(bytes: usize) -> Self {
        Self { bytes, sockets: 0 }
    }

    /// Whether it is larger in either resource.
    pub(crate) fn exceeds(self, other: Self) -> bool {
        self.bytes > other.bytes || self.sockets > other.sockets
    }
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, sockets: self.sockets + other.sockets }
    }
}

impl Sub for Cost {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { bytes: self.bytes - other.bytes, sockets: self.sockets - other.sockets }
    }
}

impl Div<usize> for Cost {
    type Output = Self;

    fn div(self, parts: usize) -> Self {
        Self { bytes: self.bytes / parts, sockets: self.sockets / parts }
    }
}
