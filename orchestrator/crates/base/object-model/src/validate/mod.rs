//! Field errors and the forms of names, from which the rules of every kind are made.

pub mod error;
mod field;
pub mod names;

use crate::Cidr;

/// The cluster configuration that validation depends on.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The range of cluster IPs, which only the released `validate::{create, update}` check.
    pub service_cidr: Cidr,
    /// The first and last node port.
    pub node_ports: (u16, u16),
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            service_cidr: "10.96.0.0/12".parse().expect("a valid range"),
            node_ports: (30_000, 32_767),
        }
    }
}
