//! What the library exports of `store-config`.

/// The configuration, built in two stages: `flags` reads the command line and the environment and
/// `file` a configuration file, both by one `table`; `check` validates everything once and groups
/// it by subsystem. Nothing is bound or written here, so a bad option is reported before anything
/// is touched.
pub mod config {
    pub use store_config::{
        Allowed, AuthConfig, AutoCompaction, BackupConfig, CheckConfig, ClusterConfig, ClusterMap,
        CompactionPace, Config, ConfigError, Discovery, DiscoveryService, DiskConfig, FeatureGates,
        Gate, HttpConfig, Identity, KeepaliveConfig, ListenAddress, ListenConfig, LogConfig,
        LogOutput, MemberConfig, PeerRules, PeerTlsConfig, RaftConfig, Request, RequestConfig,
        Rotation, SUB_COMMANDS, SlowConfig, StorageKind, TlsConfig, TlsVersion, TokenKind, Url,
        Versions,
    };

    #[deprecated(note = "renamed to `ListenAddress`")]
    pub use store_config::ListenAddress as Place;

    /// etcd's feature gates, by name and stage.
    pub mod gates {
        pub use store_config::gates::{FeatureGates, Gate, Stage};
    }

    /// Options about certificates and ciphers, of clients and of other members.
    pub mod tls {
        pub use store_config::tls::{Identity, PeerRules, PeerTlsConfig, TlsConfig, TlsVersion};
    }

    /// URLs as etcd's flags write them: scheme, host and port, never a path, or a socket in the file
    /// system; and the `name=url,name=url` lists of `--initial-cluster`.
    pub mod urls {
        pub use store_config::urls::{ClusterMap, ListenAddress, Url, parse_cluster};

        #[deprecated(note = "renamed to `ListenAddress`")]
        pub use store_config::ListenAddress as Place;
    }
}
