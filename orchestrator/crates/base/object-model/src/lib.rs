//! The object model: objects, their names, errors, quantities and selectors, and what a [`Kind`]
//! is. Pure.
//!
//! The built-in kinds with their schema and rules are in the crate `api`, which re-exports all of
//! this. A crate that names no kind depends on this one, so that a changed rule does not rebuild it.

pub mod bytes;
pub mod cidr;
pub mod claim;
pub mod cluster_dns;
pub mod decode;
mod released;
pub mod failure;
pub mod jsonpath;
pub mod kind;
pub mod lifecycle;
pub mod limits;
pub mod object;
pub mod quantity;
pub mod resources;
pub mod scan;
pub mod schedule;
pub mod selector;
pub mod status;
pub mod storage;
pub mod table;
pub mod time;
pub mod token;
pub mod user;
pub mod validate;
pub mod warnings;
pub mod x509;
#[cfg(test)]
mod test_kinds;
pub mod image_name;

pub use self::cidr::Cidr;
pub use self::kind::Kind;
pub use self::object::{Key, Object, OwnerReference};
pub use self::quantity::Quantity;
pub use self::selector::{FieldSelector, LabelSelector, Selector};
pub use self::status::Status;
