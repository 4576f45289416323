//! A program written against a release of this library still compiles.
//!
//! `names.txt` uses every released public path: the fields, variants and traits of each type, and the
//! signature of each function. A line there is never changed: the module `released` keeps it compiling.

#![allow(
    deprecated,
    let_underscore_lock,
    unused,
    unused_qualifications,
    reason = "the names are only mentioned"
)]
#![allow(
    elided_lifetimes_in_paths,
    clippy::all,
    reason = "generated from rustdoc's JSON of the releases"
)]

/// The compiler makes this check.
fn mentions_every_released_name() {
    include!("names.txt")
}
