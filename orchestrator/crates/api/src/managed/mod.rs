//! Managed fields: who owns which field of an object, on which server-side apply rests.
//!
//! `metadata.managedFields` holds a set of fields for each *field manager*. An update takes the
//! fields that it changes from their owners. An apply states all that its manager cares about: it
//! is merged into the object, what the manager stated before and nobody else owns is pruned, and a
//! change of somebody else's field is a conflict.
//!
//! The algorithms are those of `sigs.k8s.io/structured-merge-diff`. They work within one version of
//! a kind; `registry/ownership.rs` converts between versions and puts the steps together.

pub mod last_applied;
mod managers;
mod merge;
mod set;
mod topology;
mod typed;

pub use self::managers::{Entry, MANAGED_FIELDS, Manager, Managers, conflict};
pub use self::set::FieldSet;
pub use self::topology::Type;
pub use self::typed::Comparison;
