//! The cryptography that both the store and the orchestrator authenticate clients with.
//!
//! It is a crate of its own so that there is one implementation to audit, and so that the
//! orchestrator's crates can use it without depending on the store.

pub mod jwt;
pub mod x509_v1;
