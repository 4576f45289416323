//! Step 6: an endpoint, a connection from its pool, and the response.
//!
//! HTTP/2 uses h2 directly: hyper's client hides a connection's stream limit, and does not give back a
//! request that the backend has refused.

mod backend_socket;
pub(crate) mod backend_tls;
pub(crate) mod endpoint;
mod http2_pool;
mod http2_stream;
pub(crate) mod response;
