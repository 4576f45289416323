//! The public items of version 0.1.0, each at its path and in its shape of that time.
//!
//! Most are re-exported from the crate that has them today. Where that crate has changed, the
//! former shape is a copy here, with conversions. The product itself uses nothing of this module.
//! `tests/released` names every item.

#![allow(deprecated, reason = "former names are kept on purpose")]

pub mod api;
pub mod apiserver;
pub(crate) mod cli;
pub mod client;
pub mod cloud;
pub mod controllers;
pub mod dns;
pub mod etcd;
pub mod ingress;
mod ipv4;
pub mod kubeconfig;
pub mod kubelet;
pub mod pki;
pub mod proxy;
pub mod registry;
pub mod scheduler;
pub mod tasks;
pub mod up;
