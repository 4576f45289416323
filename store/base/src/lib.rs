//! Small things that every component needs, and that must be done the same way in all of them.
//!
//! The library `orchestrator` does not export this crate.

pub mod accept;
pub mod backoff;
pub mod duration;
pub mod file;
pub mod regex;
pub mod resolv_conf;
pub mod size;
pub mod table;
pub mod text;
pub mod tls;
pub mod yaml;
