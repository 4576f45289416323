//! The logs of a node's containers.
//!
//! The [`reader`] serves `kubectl logs` from the files that a runtime writes. The compressed,
//! searchable [`archive`] keeps logs beyond the life of their pod, and the [`sink`] ships them
//! elsewhere.

pub mod archive;
pub mod reader;
pub mod sink;
