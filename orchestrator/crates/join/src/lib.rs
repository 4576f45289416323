//! How machines join a cluster: tokens, credentials and the cluster's settings.

mod membership;
mod settings;
pub mod version;

pub use membership::{Membership, Role};
pub use settings::{Settings, Transport};
