//! A container's root file system, as both the image store and the shim need it: the [`overlay`]
//! mount of its layers, the links inside it, and the program of the built-in image.

mod links;
pub mod overlay;

pub use links::follow_links;

/// The static program of the image `testbox`, which is also the pause process of pods.
pub static TESTBOX: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/testbox"));
