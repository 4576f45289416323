//! Former names of released items, kept as deprecated aliases.

#[deprecated(note = "renamed to `standalone`")]
pub mod alone {
    pub use crate::standalone::*;
}

#[deprecated(note = "renamed to `RequestedRanges`")]
pub type Wanted = crate::ranges::RequestedRanges;
