//! The flags of the store: the embedded one, or one that runs elsewhere.

use std::path::PathBuf;
use std::time::Duration;

use crate::duration::below_a_day;

const PEER_PORT: u16 = 2380;
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Flags of a master's store.
#[derive(Debug, Clone, clap::Args)]
pub struct StoreFlags {
    /// Where the embedded store listens for etcd clients; http:// is plain text and open to every
    /// local user
    #[arg(
        long,
        value_name = "URL",
        default_value = "https://127.0.0.1:2379",
        conflicts_with = "store_endpoints"
    )]
    pub store_listen: String,
    #[command(flatten)]
    pub remote: Store,
    #[command(flatten)]
    pub member: MemberFlags,
    #[command(flatten)]
    pub encryption: EncryptionFlags,
}

/// A store that runs elsewhere: ours or etcd.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Store {
    /// URLs of an etcd or `store` that runs elsewhere, separated by commas, e.g. https://10.0.0.5:2379
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub store_endpoints: Vec<String>,
    /// CA that signed the store's server certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub store_cacert: Option<PathBuf>,
    /// Client certificate shown to the store (PEM)
    #[arg(long, value_name = "FILE", requires = "store_key")]
    pub store_cert: Option<PathBuf>,
    /// Key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "store_cert")]
    pub store_key: Option<PathBuf>,
}

/// Flags of a master's member of the embedded store.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct MemberFlags {
    /// Port on which the masters' stores reach each other; it is opened when a second master joins
    #[arg(long, value_name = "PORT", default_value_t = PEER_PORT,
        value_parser = clap::value_parser!(u16).range(1..))]
    pub store_peer_port: u16,
    /// How long a joining master may be out of reach before its place goes to the next
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = below_a_day)]
    pub store_join_timeout: Duration,
}

impl Default for MemberFlags {
    fn default() -> Self {
        Self { store_peer_port: PEER_PORT, store_join_timeout: JOIN_TIMEOUT }
    }
}

/// Encryption at rest, for `up`.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct EncryptionFlags {
    /// Encrypt Secrets in the store, also the existing ones; they stay encrypted until
    /// `secrets-encrypt disable`
    #[arg(long)]
    pub secrets_encryption: bool,
}
