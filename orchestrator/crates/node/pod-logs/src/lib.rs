//! Container logs beyond the life of their pod: the node's compressed [`archive`] with its search,
//! and the [`sink`] that ships it elsewhere.

pub mod archive;
pub mod sink;
