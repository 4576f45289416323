//! Joining by token, and what a node may do.
