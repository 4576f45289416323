//! Several clusters, managed as one.
//!
//! The [`hub`] is an API server that holds what is to run, and runs none of it. The [`agent`] of each
//! member pulls its share from one namespace of the hub. Both are ordinary clients of the Kubernetes
//! API, so any conformant cluster can be a member, and all their kinds are custom resources.

pub mod agent;
pub mod commands;
pub mod hub;
pub mod names;

mod connection;
mod crds;
mod embedded;
mod list_watch;
mod member;
mod placement;
mod membership;
mod protection;
mod reconcile;
mod services;
mod work;

pub use self::connection::Api;
pub use user_client::Error;
