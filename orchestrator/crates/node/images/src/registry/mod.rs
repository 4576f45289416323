//! Registries: their configuration, credentials, and the client.

mod auth;
mod client;
mod config;
mod credentials;
mod masters;
mod providers;
mod redirect;
mod tls;

pub use client::RegistryError;
pub use config::{DEFAULT_FILE, Registries};
pub use credentials::{Credential, Keyring};
pub use masters::{MasterResponse, Masters};
pub use providers::CredentialProviders;

pub(super) use client::{Repository, next_piece};
