//! Managed fields: the field ownership that server-side apply is built on.
//!
//! `metadata.managedFields` holds a set of fields for each *field manager*. An update takes the
//! fields that it changes from their owners. An apply lists every field that its manager cares
//! about. It is merged into the object, fields that the manager applied before and no other manager
//! owns are pruned, and changing another manager's field is a conflict.
//!
//! The algorithms are those of `sigs.k8s.io/structured-merge-diff`. They work within one version of
//! a kind; `ownership.rs` in the `registry` crate converts between versions and combines the steps.

mod fields_v1;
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
