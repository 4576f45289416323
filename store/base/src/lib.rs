//! Small things that the store and the orchestrator need, and must do the same way everywhere.
//!
//! Neither library exports this crate.

pub mod accept;
pub mod authority;
pub mod backoff;
pub mod blocking;
pub mod disk;
pub mod duration;
pub mod entropy;
pub mod file;
pub mod prometheus;
pub mod regex;
pub mod repeats;
pub mod resolv_conf;
pub mod size;
pub mod table;
pub mod text;
pub mod tls;
pub mod yaml;
pub mod redact;
pub mod signatures;
