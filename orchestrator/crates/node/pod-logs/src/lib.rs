//! Container logs beyond the life of their pod: the node's compressed [`archive`] with its search,
//! and the [`sink`] that ships it elsewhere.
//! The [`reader`] serves `kubectl logs` from the files that a runtime writes.

pub mod archive;
pub mod reader;
pub mod sink;
