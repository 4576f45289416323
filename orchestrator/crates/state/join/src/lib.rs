//! How machines join a cluster: tokens, credentials and the cluster's settings.
//!
//! ```text
//! machine                                          master
//!   makes its key
//!   TLS: checks the CA by the token's pin ─▶ learns the key from the handshake
//!   token, name, version ─────────────────────────▶ checks them, binds the name to the key and
//!                                                   to a pod range, makes the Node
//!   writes them, then the membership ◀──────────── certificates (a master: the cluster's keys)
//! ```
//!
//! From then on the key is the machine's password: a node renews its certificates with it alone.

pub mod addons;
mod binding;
pub mod cluster_flags;
mod connection;
mod credentials;
mod duplicate;
pub mod disk;
mod machine;
mod membership;
pub mod network_features;
mod pod_ranges;
pub mod protocol;
mod registrar;
pub mod rotation;
pub mod security;
mod serving;
mod settings;
mod token;
pub mod version;

pub use addons::Addon;
pub use binding::{
    Binding, IsDeclared, bindings, bindings_at, bound_name, check_master_name, declared_ranges,
    forget, masters, register_master, reserve_range,
};
pub use credentials::{Credentials, MACHINE_FOLDER, authority, finish_join, was_authority};
pub use duplicate::Duplicate;
pub use machine::{Error, join, knows_node, locate, renew};
pub use membership::{Membership, Role};
pub use registrar::{Registrar, api_servers};
pub use settings::{Settings, Transport};
pub use token::{BootstrapToken, TOKEN_NAMESPACE, Token, TokenInfo, secret_key};
