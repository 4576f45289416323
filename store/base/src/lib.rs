//! What both the store and the orchestrator need, and must do the same way everywhere: files and
//! disks, connections with their TLS and signatures, text formats, and what goes into a log.
//!
//! Neither library exports this crate.

// The machine.
pub mod file;
pub mod disk;
pub mod blocking;
pub mod entropy;
pub mod resolv_conf;

// Connections.
pub mod accept;
pub mod backoff;
pub mod authority;
pub mod tls;
pub mod signatures;

// Text that users write or read.
pub mod text;
pub mod duration;
pub mod size;
pub mod table;
pub mod regex;
pub mod yaml;

// Errors, logs and metrics.
pub mod redact;
pub mod repeats;
pub mod prometheus;
