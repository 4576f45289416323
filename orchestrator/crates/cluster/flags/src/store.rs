//! The flags of the store: the embedded one, or one that runs elsewhere.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::duration::below_a_day;
use api::Quantity;

const PEER_PORT: u16 = 2380;
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The most that etcd recommends. Its default of 2 GiB is too small for 150,000 pods that change.
const QUOTA_BYTES: u64 = 8 << 30;
const QUOTA_BYTES_MIN: u64 = 1 << 20;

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
    /// How long a joining master may be unreachable before another master may join in its place
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = below_a_day)]
    pub store_join_timeout: Duration,
    /// Size of objects and their history at which the embedded store refuses writes [default: 8Gi]
    #[arg(long, value_name = "BYTES", value_parser = quota)]
    pub(crate) store_quota: Option<u64>,
}

impl MemberFlags {
    /// The value of `--store-quota`.
    #[doc(hidden)]
    pub fn given_quota(&self) -> Option<u64> {
        self.store_quota
    }

    /// `--store-quota`, if it differs from that of this master's last start. As with the other shared
    /// flags only such an edit changes the cluster, or masters would undo each other at each reboot.
    #[doc(hidden)]
    pub fn edited_quota(&self, data_dir: &Path) -> Option<u64> {
        // A master that joins has had no start, and changes nothing.
        if !data_dir.join(host::data_dir::STORE).join("member/db").exists() {
            return None;
        }
        self.store_quota.filter(|bytes| Some(*bytes) != host::data_dir::given_store_quota(data_dir))
    }

    /// The quota that this master proposes: an edited flag, or else the cluster's last known quota.
    #[doc(hidden)]
    pub fn resolve_quota_bytes(&self, data_dir: &Path) -> u64 {
        let last_seen = host::data_dir::store_quota(data_dir);
        self.edited_quota(data_dir).or(last_seen).or(self.store_quota).unwrap_or(QUOTA_BYTES)
    }
}

fn quota(text: &str) -> Result<u64, &'static str> {
    let bytes = Quantity::parse(text).and_then(|quantity| u64::try_from(quantity.units()).ok());
    bytes
        .filter(|bytes| *bytes >= QUOTA_BYTES_MIN)
        .ok_or("expected a size of 1Mi or more, such as 16Gi")
}

impl Default for MemberFlags {
    fn default() -> Self {
        Self { store_peer_port: PEER_PORT, store_join_timeout: JOIN_TIMEOUT, store_quota: None }
    }
}

/// Encryption at rest, for `up`.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct EncryptionFlags {
    /// Whether Secrets are to be encrypted.
    pub secrets_encryption: bool,
    is_given: bool,
}

impl EncryptionFlags {
    /// These, or `default` if the flag is left out.
    #[doc(hidden)]
    #[must_use]
    pub fn or(&self, default: bool) -> Self {
        let secrets_encryption = self.secrets_encryption || (default && !self.is_given);
        Self { secrets_encryption, ..*self }
    }

    /// Whether the flag is given as `--secrets-encryption=false`.
    #[doc(hidden)]
    pub fn is_given_as_false(&self) -> bool {
        self.is_given && !self.secrets_encryption
    }
}

/// The flag as it is typed. The released field is a plain `bool`, which cannot tell `=false` from a
/// flag that is left out.
#[derive(clap::Args)]
struct TypedEncryption {
    /// Encrypt Secrets in the store, also the existing ones; they stay encrypted until
    /// `secrets-encrypt disable` [default: false; hardened: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    secrets_encryption: Option<bool>,
}

impl clap::FromArgMatches for EncryptionFlags {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches).map(|()| flags)
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        if let Some(given) = TypedEncryption::from_arg_matches(matches)?.secrets_encryption {
            *self = Self { secrets_encryption: given, is_given: true };
        }
        Ok(())
    }
}

impl clap::Args for EncryptionFlags {
    fn augment_args(command: clap::Command) -> clap::Command {
        TypedEncryption::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        TypedEncryption::augment_args_for_update(command)
    }
}
