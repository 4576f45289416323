//! What `status` says.
