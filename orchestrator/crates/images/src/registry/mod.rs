//! Registries: where they are, who one is to them, and how they are spoken to.

mod auth;
mod client;
mod config;
mod credentials;

pub use client::RegistryError;
pub use config::{DEFAULT_FILE, Registries};
pub use credentials::{Credential, Keyring};

pub(super) use client::Repository;
