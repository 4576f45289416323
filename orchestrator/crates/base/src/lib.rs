//! Small things that every part needs, and that must be done the same way in all of them.
//!
//! The library `orchestrator` does not export this crate.

pub mod file;
pub mod regex;
pub mod text;
pub mod tls;
pub mod yaml;
