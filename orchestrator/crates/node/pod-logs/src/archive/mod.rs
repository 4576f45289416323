//! The compressed logs that a node keeps, and the search in them.
//!
//! ```text
//! shim ─▶ 0.log, 0.log.1 … ─ tail ─▶ blocks of whole lines ─ rotation, exit ─▶ segments ─▶ retention
//!                                       └────────────── catalog ──────────────────┘
//!                                                         └─▶ read, search, follow
//! ```
//!
//! There is no index: a search decompresses the blocks of the selected streams and time range, the
//! newest first, and runs the pattern over each as a whole.
//!
//! Reading order: `stream` defines the terms, `records` and `escapes` parse, `level` and `trace` find
//! each line's level, and `block` and `segment` are the format on disk. `log_folder` opens one
//! container's files, `tail` follows them, `writer` those of all, and `catalog` is what readers see.
//! `retention` chooses what is removed, and `handle` has the [`Archive`] itself. `fields`, `pattern`,
//! `query`, `search`, `found`, `histogram` and `follow` make up the search.
//!
//! Nothing here is async or runs by itself: the kubelet calls [`Archive::maintain`].

mod stream;
mod records;
mod escapes;
mod level;
mod trace;
mod block;
mod segment;
mod log_folder;
mod tail;
mod writer;
mod catalog;
mod retention;
mod handle;
mod fields;
mod pattern;
mod query;
mod search;
mod found;
mod histogram;
mod follow;
#[cfg(test)]
mod tests;

pub use follow::Follower;
pub use found::{Found, Key, Match, Reply};
pub use handle::{Archive, Run};
pub use histogram::Histogram;
pub use level::Level;
pub use log_folder::LogFolder;
pub use query::{Grant, Query, Search};
pub use retention::Retention;
pub use search::Outcome;
pub use stream::{Batch, Changes, Labels, Line, Output, Source, Stream, StreamId, nanoseconds};
