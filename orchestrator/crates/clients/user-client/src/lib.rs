//! The Kubernetes API as a user sees it, for the command line and the dashboard.
//!
//! `options` finds the user's kubeconfig, `client` makes requests with it, and `discovery` turns the
//! words that users type into resources. Errors and YAML read as kubectl's. `why` explains an object that
//! does not work.

mod client;
mod discovery;
mod error;
mod hub;
mod lines;
mod mask;
mod options;
pub mod pages;
pub mod pods;
pub mod port_forward;
mod resource;
mod why;
mod yaml;
pub mod kubeconfig;
pub mod drain;
pub mod rewind;

pub use client::{Client, TABLE, request_body};
pub use component_client::JSON;
pub use discovery::Discovery;
pub use error::Error;
pub use hub::Need;
pub use kube::client::Body;
pub use lines::Lines;
pub use mask::{LAST_APPLIED, mask_secret};
pub use options::Options;
pub use resource::{Resource, escape, with_query};
pub use why::{explain, explain_pod, has_explanation};
pub use yaml::to_yaml;
