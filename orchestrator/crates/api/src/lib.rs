//! The object model: what kinds there are, what their objects must look like and how they are
//! changed, selected and shown. Pure.
//!
//! Everything here is a function of its arguments. The current time is passed in, nothing is read
//! or sent, and the same input always gives the same answer.

pub mod admission;
pub mod cel;
mod pattern;
pub mod bytes;
pub mod cidr;
pub mod claim;
pub mod cluster_dns;
pub mod decode;
pub mod defaults;
mod deprecated;
pub mod indexes;
pub mod kinds;
pub mod lifecycle;
pub mod limits;
pub mod managed;
pub mod object;
pub mod patch;
pub mod pod_security;
pub mod quantity;
pub mod rbac;
pub mod resources;
pub mod schedule;
pub mod schema;
pub mod selector;
pub mod status;
pub mod table;
pub mod time;
pub mod user;
pub mod validate;
pub mod warnings;
pub mod x509;

pub use self::cidr::Cidr;
pub use self::kinds::{Kind, Kinds};
pub use self::object::{Key, Object, OwnerReference};
pub use self::quantity::Quantity;
pub use self::selector::{FieldSelector, LabelSelector, Selector};
pub use self::status::Status;
