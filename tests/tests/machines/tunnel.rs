//! Reaching nodes that accept no connection.
