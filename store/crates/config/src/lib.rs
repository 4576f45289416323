//! The configuration, built in two stages: `flags` reads the command line and the environment and
//! `file` a configuration file, both by one `table`; `check` validates everything once and groups
//! it by subsystem. Nothing is bound or written here, so a bad option is reported before anything
//! is touched.
//!
//! Each subsystem takes its own small struct and never sees the rest. A program that embeds a
//! store starts from [`Config::new`] and sets the fields it cares about.
//!
//! Such programs write these structs as literals, so a released one never gains a field. New options go
//! into those that are `non_exhaustive`, or into a new part of [`Config`].

mod backup;
mod check;
mod discovery;
mod file;
mod flags;
pub mod gates;
mod help;
mod places;
mod table;
mod logging;
pub mod tls;
pub mod urls;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

pub use backup::{BackupConfig, BackupFlags, BackupPlace};
pub use check::{no_duplicates, same_urls};
pub use discovery::{Discovery, DiscoveryService};
pub use gates::{FeatureGates, Gate};
pub use help::SUB_COMMANDS;
pub use logging::{LogConfig, LogOutput, Rotation, SlowConfig};
pub use places::ResolvedUrls;
pub use tls::{Identity, PeerRules, PeerTlsConfig, TlsConfig, TlsVersion};
pub use urls::{ClusterMap, ListenAddress, Url};

pub use versions::Versions;

/// What stands for this crate's name in the targets of its log lines.
const LOG_TARGET: &str = "store::config";

/// Why there is no configuration. One line each.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The command line cannot be read: exit code 2, as Go programs do.
    #[error("{0}")]
    Usage(String),
    /// The flags parse, but are invalid: exit code 1.
    #[error("{0}")]
    Invalid(String),
}

/// What the command line asks for.
#[derive(Debug)]
pub enum Request {
    /// Run with this configuration, after logging these warnings.
    Run(Box<Config>, Vec<String>),
    /// Print the version.
    Version,
    /// Print the help.
    Help,
}

/// Everything a node is started with, by owner.
#[derive(Clone, Debug)]
pub struct Config {
    /// Who this member is and whom it starts with.
    pub member: MemberConfig,
    /// Where it listens.
    pub listen: ListenConfig,
    /// What is served beside gRPC, and to whom.
    pub http: HttpConfig,
    /// Where and how it stores.
    pub disk: DiskConfig,
    /// Raft's timing.
    pub raft: RaftConfig,
    /// Limits on requests.
    pub requests: RequestConfig,
    /// Users' passwords and tokens.
    pub auth: AuthConfig,
    /// Automatic compaction.
    pub compaction: AutoCompaction,
    /// How fast any compaction goes.
    pub pace: CompactionPace,
    /// How it works with other members.
    pub cluster: ClusterConfig,
    /// Disks to use instead of the directories; no flag sets them.
    pub devices: Option<store_engine::engine::Devices>,
    /// Feature gates.
    pub gates: FeatureGates,
    /// The thresholds for slow-request warnings.
    pub slow: SlowConfig,
    /// How it logs.
    pub log: LogConfig,
}

/// Identity, and the cluster at first start.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// Human-readable name.
    pub name: String,
    /// The peer URLs advertised to other members.
    pub advertise_peer_urls: Vec<Url>,
    /// The client URLs advertised to clients.
    pub advertise_client_urls: Vec<Url>,
    /// The members of a new cluster.
    pub initial_cluster: ClusterMap,
    /// Makes ids of clusters with equal URLs differ.
    pub cluster_token: String,
    /// A member without data must not begin a cluster of its own.
    pub existing: bool,
    /// The discovery flag that was given, for messages. [`ClusterConfig::discovery`] is what it asks for.
    pub discovery: Option<&'static str>,
}

/// What concerns the cluster as a whole.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// The other members are lost: this one goes on alone.
    pub force_new_cluster: bool,
    /// Changes of the members must not endanger the majority.
    pub strict_reconfig_check: bool,
    /// The maximum number of learners.
    pub learners_max: usize,
    /// How the members of a new cluster are found, in place of `initial_cluster`.
    pub discovery: Option<Discovery>,
    /// What this member tells its peers that it speaks. Tests of upgrades pose as another release.
    pub versions: Versions,
    /// Certificates of the peer listeners, and of connections to them.
    pub tls: Option<PeerTlsConfig>,
    /// Log entries kept behind a checkpoint for members that lag, unless they are large.
    pub catch_up_entries: u64,
    /// How often members are compared.
    pub checks: CheckConfig,
    /// How long half of the database's file must be unused before the member defragments it, in turn
    /// with the others; `None` is never.
    pub auto_defrag_delay: Option<Duration>,
    /// The continuous backup, which the leader writes. A single member leads, too.
    /// With `None` the member follows the backup flags that its cluster remembers, if there are any.
    pub backup: Option<BackupConfig>,
    /// `--backup-url none`.
    #[doc(hidden)]
    pub turns_backup_off: bool,
    /// [`DiskConfig::quota_bytes`] applies only if the cluster has no quota yet.
    #[doc(hidden)]
    pub keeps_quota: bool,
    /// The list that the membership follows, in place of `initial_cluster`.
    #[doc(hidden)]
    pub desired_members_file: Option<PathBuf>,
    /// What is asked of clients' certificates beyond [`TlsConfig`], which can gain no field.
    #[doc(hidden)]
    pub client_rules: PeerRules,
}

/// Listeners. Plain and TLS ones may stand side by side.
#[derive(Clone, Debug)]
pub struct ListenConfig {
    /// Client listeners: `https` and `unixs` URLs use `tls`.
    pub client_urls: Vec<Url>,
    /// Not empty: HTTP is served here, and the client listeners speak gRPC only.
    pub client_http_urls: Vec<Url>,
    /// Peer listeners.
    pub peer_urls: Vec<Url>,
    /// HTTP only: metrics and health.
    pub metrics_urls: Vec<Url>,
    /// Certificates of all but the peer listeners.
    pub tls: Option<TlsConfig>,
    /// HTTP/2 streams a connection may hold open.
    pub max_concurrent_streams: u32,
    /// HTTP/2 keepalive pings.
    pub keepalive: KeepaliveConfig,
    /// `SO_REUSEPORT`.
    pub reuse_port: bool,
    /// `SO_REUSEADDR`.
    pub reuse_address: bool,
}

/// Pings: to clients that have said nothing for a while, and from clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepaliveConfig {
    /// Silence before a ping; `None` is never.
    pub interval: Option<Duration>,
    /// Silence after it that ends the connection.
    pub timeout: Duration,
    /// How long a client has to wait between pings of its own.
    pub min_time: Duration,
}

/// HTTP beside gRPC.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// JSON under `/v3/`.
    pub gateway: bool,
    /// Origins that browsers may call from.
    pub cors: Allowed,
    /// Host names taken on plain HTTP.
    pub hosts: Allowed,
    /// Histograms of every RPC in `/metrics`.
    pub metrics_extensive: bool,
}

/// All, or only some names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowed {
    /// Every one.
    Any,
    /// These.
    Only(BTreeSet<String>),
}

impl Allowed {
    /// Reads a list of origins, as browsers name them.
    fn origins(list: &str) -> Result<Self, String> {
        if matches!(list, "" | "*") {
            return Ok(Self::Any);
        }
        let origins = list.split(',').map(str::trim);
        let origins = origins.map(|origin| match origin.split_once("://") {
            Some(("http" | "https", host)) if !host.is_empty() && !host.contains('/') => {
                Ok(origin.to_owned())
            }
            _ => Err(format!("{origin:?} is not like https://example.com")),
        });
        origins.collect::<Result<_, _>>().map(Self::Only)
    }

    /// Whether a name is among them.
    pub fn allows(&self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Only(names) => names.contains(name),
        }
    }
}

/// The disk.
#[derive(Clone, Debug)]
pub struct DiskConfig {
    /// On the disk, or nowhere.
    pub storage: StorageKind,
    /// Mode 0700; holds everything.
    pub data_dir: PathBuf,
    /// The log, when it lives elsewhere.
    pub wal_dir: Option<PathBuf>,
    /// Log entries between two checkpoints, at most.
    pub snapshot_count: u64,
    /// Cache of the checkpointed database.
    pub cache_bytes: usize,
    /// Space quota; `None` is without.
    pub quota_bytes: Option<u64>,
    /// Wait until the disk has what is acknowledged.
    pub fsync: bool,
    /// Lock the process's memory against paging.
    pub lock_memory: bool,
}

/// `--storage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageKind {
    /// Durable.
    Disk,
    /// Gone with the process; touches no directory.
    Memory,
}

/// Intervals of the checks between members.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CheckConfig {
    /// Between two comparisons of all data; `None` is never.
    pub corruption: Option<Duration>,
    /// Between two looks whether there was a compaction, with [`Gate::CompactHashCheck`].
    pub compaction: Duration,
}

/// Raft's clock.
#[derive(Clone, Copy, Debug)]
pub struct RaftConfig {
    /// Between heartbeats.
    pub heartbeat: Duration,
    /// Without a leader before an election.
    pub election_timeout: Duration,
}

/// Bounds on requests.
#[derive(Clone, Copy, Debug)]
pub struct RequestConfig {
    /// Largest request.
    pub max_bytes: usize,
    /// Operations in one branch of a transaction.
    pub max_txn_ops: usize,
    /// The interval of progress notifications for idle watches.
    pub watch_progress_interval: Duration,
}

/// Users' passwords and tokens.
#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// What tokens are made of.
    pub token: TokenKind,
    /// How long an unused simple token lives.
    pub token_ttl: Duration,
    /// Work of a password's hash: 4 to 31, each one twice the one before.
    pub bcrypt_cost: u32,
}

/// `--auth-token`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Random, kept in this member's memory.
    Simple,
    /// Signed, with options by name (`sign-method`, `pub-key`, `priv-key`, `ttl`).
    Jwt(BTreeMap<String, String>),
    /// None can be had: `--auth-token=''`.
    None,
}

/// `--auto-compaction-mode` and `-retention`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Never by itself.
    Off,
    /// Keep what is younger.
    Periodic(Duration),
    /// Keep the last revisions.
    Revision(i64),
}

/// `--compaction-batch-limit` and `--compaction-sleep-interval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionPace {
    /// Revisions in one go.
    pub batch: usize,
    /// Between two goes.
    pub pause: Duration,
}

impl Config {
    /// A single member with etcd's defaults that listens nowhere: the start for embedding.
    pub fn new(name: &str, data_dir: PathBuf) -> Self {
        let options = flags::RawOptions::default();
        let mut config = check::everything(&options);
        config.member.name = name.to_owned();
        let peers = config.member.advertise_peer_urls.clone();
        config.member.initial_cluster = ClusterMap::from([(name.to_owned(), peers)]);
        config.member.advertise_client_urls = Vec::new();
        config.listen.client_urls = Vec::new();
        config.listen.peer_urls = Vec::new();
        config.disk.data_dir = data_dir;
        config
    }

    /// Like [`Self::new`], without a disk: everything is gone with the process.
    pub fn in_memory(name: &str) -> Self {
        let mut config = Self::new(name, PathBuf::new());
        config.disk.storage = StorageKind::Memory;
        config
    }

    /// Reads a command line (without the program's name) and an environment, and the file they
    /// name if they name one.
    pub fn parse(
        args: impl Iterator<Item = String>,
        env: impl Iterator<Item = (String, String)>,
    ) -> Result<Request, ConfigError> {
        let (request, refusals) = Self::parse_all(args, env);
        refusals.into_iter().next().map_or(request, Err)
    }

    /// [`Self::parse`] that goes on after errors, and lists them, some more than once. The request
    /// has substitutes for the refused options, and is an error only if the file cannot be read.
    #[doc(hidden)]
    pub fn parse_all(
        args: impl Iterator<Item = String>,
        env: impl Iterator<Item = (String, String)>,
    ) -> (Result<Request, ConfigError>, Vec<ConfigError>) {
        let mut options = flags::from_args(args);
        let request = Self::request(&mut options, env.collect());
        (request, options.refusals.into_inner())
    }

    /// Completes the options of a command line from the file or the environment, and checks them.
    fn request(
        options: &mut flags::RawOptions,
        env: Vec<(String, String)>,
    ) -> Result<Request, ConfigError> {
        if options.help {
            return Ok(Request::Help);
        }
        if options.switch("version") {
            return Ok(Request::Version);
        }

        let variable = env.iter().find(|(key, _)| key == "ETCD_CONFIG_FILE");
        let path = options.set("config-file").or_else(|| variable.map(|(_, path)| path.as_str()));
        if let Some(path) = path.filter(|path| !path.is_empty()) {
            let mut of_file = file::from_yaml(&file::read(path)?)?;
            file::warn_if_public(path, &mut of_file);
            let config = check::with_warnings(&mut of_file);
            options.refusals.borrow_mut().extend(of_file.refusals.take());
            let mut warnings = of_file.warnings;
            if !options.is_only("config-file") || env.iter().any(is_option) {
                warnings.push(format!("{path} is used; other flags and variables are ignored"));
            }
            return Ok(Request::Run(Box::new(config), warnings));
        }

        flags::add_env(options, env.into_iter());
        let config = check::with_warnings(options);
        Ok(Request::Run(Box::new(config), std::mem::take(&mut options.warnings)))
    }

    /// Parses the text of a configuration file into the configuration and its warnings.
    pub fn from_yaml(text: &str) -> Result<(Self, Vec<String>), ConfigError> {
        let mut options = file::from_yaml(text)?;
        let config = check::with_warnings(&mut options);
        Ok((config, options.accepted()?.warnings))
    }

    /// What `--help` prints.
    pub fn help() -> String {
        help::text()
    }

    /// What `-h` prints.
    #[doc(hidden)]
    #[must_use]
    pub fn brief_help() -> String {
        help::brief()
    }
}

/// Whether a variable is an option beside the file's name.
fn is_option((key, value): &(String, String)) -> bool {
    key.starts_with("ETCD_") && key != "ETCD_CONFIG_FILE" && !value.is_empty()
}

fn invalid(reason: impl Into<String>) -> ConfigError {
    ConfigError::Invalid(reason.into())
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod whole;
