//! TCP sockets: their options, and what a client's socket buffers and is charged for.

pub(crate) mod client_socket;
pub(crate) mod delivery;
mod receive_buffer;
pub(crate) mod stream;
