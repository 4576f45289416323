//! Names of container images, for nodes, masters and the command line. Pure.

pub mod pushed;
mod reference;
pub mod resolution;

pub use reference::{Reference, ReferenceError, valid_digest, valid_tag};
