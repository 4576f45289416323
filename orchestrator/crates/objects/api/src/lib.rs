//! The built-in kinds: their schema and rules, and how their objects are admitted, changed and
//! shown. Re-exports [`object_model`], so that a crate needs only one of the two. Pure.
//!
//! Everything here is a function of its arguments. The current time is passed in, nothing is read
//! or sent, and the same input always gives the same answer.

pub mod admission;
pub mod cel;
mod pattern;
pub mod defaults;
mod released;
pub mod indexes;
pub mod kinds;
pub mod lifecycle;
pub mod managed;
pub mod patch;
pub mod pod_security;
pub mod rbac;
pub mod schema;
pub mod table;
pub mod validate;
pub mod volume_requests;

pub use self::kinds::Kinds;
pub use object_model::{
    Cidr, FieldSelector, Key, Kind, LabelSelector, Object, OwnerReference, Quantity, Selector,
    Status, bytes, cidr, claim, cluster_dns, decode, failure, impl_defaults, jsonpath, limits, object,
    quantity, resources, scan, schedule, selector, status, time, token, user, warnings, x509,
};

/// Holds the nodes' Leases.
pub const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";
