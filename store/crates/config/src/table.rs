//! The table of options: every flag of etcd 3.4 to 3.7 and the few of our own, one line each.
//!
//! A line gives what a value must look like ([`Kind`]), what it is when nobody gives one, and
//! whether it is supported ([`Support`]). An option that means nothing here is not dropped
//! silently, for somebody relies on it: giving it another value than its default says in one line
//! why nothing changes.

/// What a value must look like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Anything.
    Text,
    /// Go's spellings of true and false; the bare flag means true.
    Switch,
    /// A whole number that is not negative.
    Count,
    /// A whole number.
    Integer,
    /// A Go duration.
    Time,
    /// Comma-separated; a list of strings in the file.
    List,
    /// Comma-separated URLs.
    Urls,
    /// One of these.
    Choice(&'static [&'static str]),
}

/// Whether a flag has an effect here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    /// What its help says.
    Works,
    /// Nothing, for this reason.
    Idle(&'static str),
    /// Nothing, and nothing in etcd either.
    Dead,
    /// It sets this flag, its successor.
    Renamed(&'static str),
    /// It sets this feature gate.
    Gate(&'static str),
}

/// One line of the table.
#[derive(Debug)]
pub(crate) struct Flag {
    pub(crate) name: &'static str,
    pub(crate) default: &'static str,
    pub(crate) kind: Kind,
    pub(crate) support: Support,
    /// Empty for an old name that `--help` does not show.
    pub(crate) help: &'static str,
}

/// etcd's deprecation warnings, verbatim, since operators search for them before upgrades.
const DEPRECATED: [(&str, &str); 2] = [
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced, ignoring user input.",
    ),
];

/// etcd's deprecation warning for an option, if it has one.
pub(crate) fn deprecation_warning(name: &str) -> Option<&'static str> {
    DEPRECATED.iter().find(|(leaving, _)| *leaving == name).map(|(_, words)| *words)
}

/// The line of a name.
pub(crate) fn find(name: &str) -> Option<&'static Flag> {
    groups().flat_map(|(_, flags)| flags).find(|flag| flag.name == name)
}

/// Every flag, in the order `--help` shows them.
pub(crate) fn groups() -> impl Iterator<Item = (&'static str, &'static [Flag])> {
    [
        ("Member", MEMBER),
        ("Listening", LISTENING),
        ("Limits", LIMITS),
        ("Cluster", CLUSTER),
        ("Security", SECURITY),
        ("Authentication", AUTH),
        ("Upkeep", MAINTENANCE),
        ("Continuous backup", BACKUP),
        ("Logs, metrics, traces", LOGGING),
        ("Kept for old scripts", OLD),
        ("Dropped by etcd", DROPPED),
    ]
    .into_iter()
}

use Kind::{Choice, Count, Integer, List, Switch, Text, Time, Urls};

const fn works(name: &'static str, default: &'static str, kind: Kind, help: &'static str) -> Flag {
    Flag { name, default, kind, support: Support::Works, help }
}

const fn idle(name: &'static str, default: &'static str, kind: Kind, why: &'static str) -> Flag {
    Flag { name, default, kind, support: Support::Idle(why), help: why }
}

const fn dead(name: &'static str) -> Flag {
    Flag { name, default: "", kind: Text, support: Support::Dead, help: "" }
}

const fn renamed(name: &'static str, default: &'static str, kind: Kind, to: &'static str) -> Flag {
    Flag { name, default, kind, support: Support::Renamed(to), help: "" }
}

/// A flag whose successor has its name without the prefix.
const fn graduated(name: &'static str, default: &'static str, kind: Kind) -> Flag {
    renamed(name, default, kind, name.split_at("experimental-".len()).1)
}

const fn gate(name: &'static str, default: &'static str, gate: &'static str) -> Flag {
    Flag { name, default, kind: Switch, support: Support::Gate(gate), help: "" }
}

pub(crate) const NO_V2: &str = "there is no v2 API";
const BY_ELECTION_TIMEOUT: &str = "an unresponsive peer times out after --election-timeout";
const POLLED: &str = "the discovery service is polled, so no connection is idle";
const NO_BBOLT: &str = "writes go to the log at once and to the database by checkpoints";
const NO_TRACES: &str = "traces are not sent anywhere; see --warning-unary-request-duration";

const MEMBER: &[Flag] = &[
    works("name", "default", Text, "Human-readable name of this member."),
    works("data-dir", "", Text, "Where data live. Default: <name>.etcd in the working directory."),
    works("wal-dir", "", Text, "A directory of its own for the log, best on a separate disk."),
    works(
        "storage",
        "disk",
        Choice(&["disk", "memory"]),
        "'memory' keeps nothing and needs no directory: for tests and caches.",
    ),
    works(
        "cache-bytes",
        "67108864",
        Count,
        "Memory for pages of the checkpointed database. With peers in --initial-cluster, or with discovery, the default is 8388608.",
    ),
    works("snapshot-count", "10000", Count, "Log entries between two checkpoints, at most."),
    works("quota-backend-bytes", "0", Integer, "Space quota in bytes. 0: 2 GiB; negative: none."),
    works(
        "auto-defrag-delay",
        "10m0s",
        Time,
        "Shrink the file of the key index once most of it has been unused for so long; 0: never.",
    ),
    works("memory-mlock", "false", Switch, "Lock the process's memory against paging."),
    works("unsafe-no-fsync", "false", Switch, "Do not wait for the disk: a crash loses data."),
    works("config-file", "", Text, "A YAML file; all other flags and variables are then ignored."),
    works("feature-gates", "", Text, "name=true|false,...; `store --help` lists the gates."),
    works("version", "false", Switch, "Print the version and exit."),
    works(
        "snapshot-catchup-entries",
        "100000",
        Count,
        "Log entries kept for members that lag, up to 64 MiB.",
    ),
    idle("max-snapshots", "5", Count, "a checkpoint replaces the one before it"),
    idle("max-wals", "5", Count, "segments of the log are reused once a checkpoint covers them"),
    idle("backend-bbolt-freelist-type", "map", Text, NO_BBOLT),
    idle("backend-batch-interval", "0s", Time, NO_BBOLT),
    idle("backend-batch-limit", "0", Integer, NO_BBOLT),
    idle(
        "bootstrap-defrag-threshold-megabytes",
        "0",
        Count,
        "space is given back while serving, not at start",
    ),
    works(
        "force-new-cluster",
        "false",
        Switch,
        "Start a new one-member cluster from this member's data; removes all other members.",
    ),
];

const LISTENING: &[Flag] = &[
    works(
        "listen-client-urls",
        "http://localhost:2379",
        Urls,
        "Where clients connect: http, https, unix or unixs. One port may have both schemes.",
    ),
    works(
        "listen-client-http-urls",
        "",
        Urls,
        "URLs for HTTP clients; --listen-client-urls then serves gRPC only.",
    ),
    works("listen-metrics-urls", "", Urls, "Extra URLs for /metrics, /health, /livez, /readyz."),
    works("listen-peer-urls", "http://localhost:2380", Urls, "Where other members connect."),
    works(
        "advertise-client-urls",
        "http://localhost:2379",
        Urls,
        "Client URLs that this member advertises.",
    ),
    works("socket-reuse-port", "false", Switch, "Let several processes listen on one port."),
    works(
        "socket-reuse-address",
        "false",
        Switch,
        "Bind to an address in TIME_WAIT (SO_REUSEADDR).",
    ),
    works("enable-grpc-gateway", "true", Switch, "Serve JSON over HTTP and WebSockets under /v3/."),
    works("cors", "*", Text, "Origins that browsers may call from; empty or *: all."),
    works("host-whitelist", "*", List, "Host names accepted on plain HTTP; empty or *: all."),
    works(
        "grpc-keepalive-interval",
        "2h0m0s",
        Time,
        "How often idle clients are pinged; 0: never.",
    ),
    works("grpc-keepalive-timeout", "20s", Time, "How long a ping may stay unanswered."),
    works(
        "grpc-keepalive-min-time",
        "5s",
        Time,
        "Disconnect clients that ping more often, except on TLS ports with HTTP; 0: five \
         minutes.",
    ),
    idle("raft-read-timeout", "5s", Time, BY_ELECTION_TIMEOUT),
    idle("raft-write-timeout", "5s", Time, BY_ELECTION_TIMEOUT),
];

const LIMITS: &[Flag] = &[
    works("max-txn-ops", "128", Count, "Most operations in one branch of a transaction."),
    works("max-request-bytes", "1572864", Count, "Largest request a client may send."),
    works("max-concurrent-streams", "4294967295", Count, "Most streams of one connection."),
    works("heartbeat-interval", "100", Count, "Milliseconds between heartbeats."),
    works("election-timeout", "1000", Count, "Milliseconds without a leader before an election."),
    idle("initial-election-tick-advance", "true", Switch, "a new cluster elects at once"),
    idle("pre-vote", "true", Switch, "pre-vote is always on"),
];

const CLUSTER: &[Flag] = &[
    works("initial-advertise-peer-urls", "http://localhost:2380", Urls, "Peer URLs of the member."),
    works("initial-cluster", "", Text, "The members at first start: name=url,..."),
    works(
        "initial-cluster-state",
        "new",
        Choice(&["new", "existing"]),
        "'new', or 'existing' for a member that was added to a running cluster.",
    ),
    works(
        "initial-cluster-token",
        "etcd-cluster",
        Text,
        "Gives clusters with the same URLs different ids.",
    ),
    works(
        "strict-reconfig-check",
        "true",
        Switch,
        "Refuse changes of the members that endanger the majority.",
    ),
    works(
        "desired-members-file",
        "",
        Text,
        "A file of name=url lines and the line `end`, in place of --initial-cluster. The members \
         then found, join and leave the cluster by themselves.",
    ),
    works("max-learners", "1", Integer, "Most learners (non-voting members) in the cluster."),
    works("discovery-srv", "", Text, "Domain whose SRV records name the members at first start."),
    works("discovery-srv-name", "", Text, "Suffix of the service name in the SRV records."),
    works(
        "discovery-endpoints",
        "",
        List,
        "Endpoints of the discovery service, a cluster at which the first members register.",
    ),
    works("discovery-token", "", Text, "The new cluster's name in the discovery service."),
    works("discovery-dial-timeout", "2s", Time, "Timeout for connecting to the discovery service."),
    works(
        "discovery-request-timeout",
        "5s",
        Time,
        "Timeout of a request to the discovery service.",
    ),
    works(
        "discovery-insecure-transport",
        "true",
        Switch,
        "Discovery endpoints without a scheme use no TLS.",
    ),
    works(
        "discovery-insecure-skip-tls-verify",
        "false",
        Switch,
        "Do not verify the discovery service's certificate.",
    ),
    works("discovery-cert", "", Text, "Client certificate for the discovery service (PEM)."),
    works("discovery-key", "", Text, "Key of --discovery-cert (PEM)."),
    works(
        "discovery-cacert",
        "",
        Text,
        "CA bundle that the discovery service's certificate is checked against.",
    ),
    works("discovery-user", "", Text, "User name for the discovery service."),
    works("discovery-password", "", Text, "Password of --discovery-user."),
    idle("discovery-keepalive-time", "2s", Time, POLLED),
    idle("discovery-keepalive-timeout", "6s", Time, POLLED),
    idle(
        "discovery-fallback",
        "exit",
        Choice(&["exit", "proxy"]),
        "there is no proxy to fall back to",
    ),
];

const OWN_CLIENT: &str = "the JSON gateway calls its services directly and needs no certificate";

const SECURITY: &[Flag] = &[
    works("cert-file", "", Text, "Certificate of the client ports (PEM)."),
    works("key-file", "", Text, "Key of --cert-file (PEM)."),
    works("client-cert-auth", "false", Switch, "Demand a certificate from every client."),
    works("trusted-ca-file", "", Text, "CA bundle that client certificates are checked against."),
    works("client-crl-file", "", Text, "Revocation list for client certificates (PEM or DER)."),
    works("client-cert-allowed-hostname", "", List, "Names a client's certificate must cover."),
    works("client-cert-allowed-cn", "", List, "Common names that a client's certificate may have."),
    works("auto-tls", "false", Switch, "Generate a self-signed certificate when none is given."),
    works(
        "self-signed-cert-validity",
        "1",
        Count,
        "Years for which a self-signed certificate is valid.",
    ),
    works("cipher-suites", "", List, "TLS cipher suites, by Go's names; empty: all safe ones."),
    works("tls-min-version", "TLS1.2", Text, "TLS1.2 or TLS1.3."),
    works("tls-max-version", "", Text, "TLS1.2 or TLS1.3; empty: the newest."),
    idle("client-cert-file", "", Text, OWN_CLIENT),
    idle("client-key-file", "", Text, OWN_CLIENT),
    works(
        "peer-cert-file",
        "",
        Text,
        "Certificate of the peer ports, also shown to other members (PEM).",
    ),
    works("peer-key-file", "", Text, "Key of --peer-cert-file (PEM)."),
    works(
        "peer-client-cert-auth",
        "false",
        Switch,
        "Demand a certificate from every member that connects.",
    ),
    works("peer-client-cert-file", "", Text, "Another certificate to show to other members (PEM)."),
    works("peer-client-key-file", "", Text, "Key of --peer-client-cert-file (PEM)."),
    works(
        "peer-trusted-ca-file",
        "",
        Text,
        "CA bundle that members' certificates are checked against.",
    ),
    works("peer-cert-allowed-cn", "", List, "Common names that a member's certificate may have."),
    works("peer-cert-allowed-hostname", "", List, "Names a member's certificate must cover."),
    works(
        "peer-auto-tls",
        "false",
        Switch,
        "Encrypt between members without checking who they are.",
    ),
    works("peer-crl-file", "", Text, "Revocation list for members' certificates (PEM or DER)."),
    works(
        "peer-skip-client-san-verification",
        "false",
        Switch,
        "Accept members that connect from an address which their certificate does not name.",
    ),
];

const AUTH: &[Flag] = &[
    works("auth-token", "simple", Text, "'simple', or 'jwt,pub-key=...,sign-method=...'."),
    works("auth-token-ttl", "300", Count, "Seconds that an unused simple token lives."),
    works("bcrypt-cost", "10", Count, "Cost of hashing a password, 4 to 31."),
];

const MAINTENANCE: &[Flag] = &[
    works(
        "auto-compaction-mode",
        "periodic",
        Text,
        "'periodic' keeps the history of a duration, 'revision' a number of revisions.",
    ),
    works(
        "auto-compaction-retention",
        "0",
        Text,
        "How much history to keep; 0: no automatic compaction.",
    ),
    works("compaction-batch-limit", "1000", Integer, "Revisions compacted in one batch."),
    works("compaction-sleep-interval", "10ms", Time, "Pause between two batches of a compaction."),
    works(
        "watch-progress-notify-interval",
        "10m",
        Time,
        "How often idle watches get a progress notification.",
    ),
    works("corrupt-check-time", "0s", Time, "How often the members' data are compared; 0: never."),
    works(
        "compact-hash-check-time",
        "1m0s",
        Time,
        "With CompactHashCheck: how soon after a compaction the members' hashes are compared.",
    ),
    idle("downgrade-check-time", "5s", Time, "the cluster's version follows its members at once"),
];

pub(crate) const BACKUP: &[Flag] = &[
    works("backup-url", "", Text, "A directory or s3://BUCKET/FOLDER; none turns it off."),
    works(
        "backup-passphrase-file",
        "",
        Text,
        "Encrypts the backup with this file's content, less the white space at its end.",
    ),
    works(
        "backup-retention",
        "24h",
        Time,
        "How far back every moment can be restored, in the time that the store has run.",
    ),
    works("backup-interval", "1s", Time, "The longest that a change waits before it is saved."),
    works(
        "backup-snapshot-interval",
        "6h",
        Time,
        "A snapshot is taken at this age, or when the changes since the last one exceed both \
         its size and 128 MiB.",
    ),
    works(
        "backup-buffer-bytes",
        "67108864",
        Count,
        "Memory for changes that are not saved yet, on each member.",
    ),
    works(
        "backup-min-free-bytes",
        "2147483648",
        Count,
        "Free space to leave on the disk of a backup directory. On the store's own disk, make it \
         more than the store can still grow.",
    ),
    works(
        "backup-s3-endpoint",
        "",
        Text,
        "The S3 server, if it is not AWS; without a scheme, HTTPS.",
    ),
    works("backup-s3-region", "", Text, "The bucket's region. Default: AWS_REGION, or us-east-1."),
    works(
        "backup-s3-ca-file",
        "",
        Text,
        "The CA of the S3 server's certificate. Default: the system's.",
    ),
    works(
        "backup-s3-virtual-hosted",
        "false",
        Switch,
        "The endpoint's host names the bucket, and paths do not.",
    ),
    works(
        "backup-s3-credentials-file",
        "",
        Text,
        "Like ~/.aws/credentials, with the profile AWS_PROFILE; read for each request. Default: \
         the variables AWS_*.",
    ),
    works("backup-s3-instance-credentials", "false", Switch, "Use the IAM role of this machine."),
];

const LOGGING: &[Flag] = &[
    works("log-level", "info", Text, "debug, info, warn, error, dpanic, panic or fatal."),
    works("log-format", "json", Text, "json, or console."),
    works("log-outputs", "default", List, "stderr (the default), stdout, or files."),
    works("enable-log-rotation", "false", Switch, "Rotate the one file among the outputs."),
    works(
        "log-rotation-config-json",
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        Text,
        "maxsize: megabytes of a log file; maxage, maxbackups: days and number of old files \
         (0: all).",
    ),
    works("logger", "zap", Text, "zap is the only value."),
    works("warning-unary-request-duration", "300ms", Time, "Requests slower than this are logged."),
    works("warning-apply-duration", "100ms", Time, "Applies slower than this are logged."),
    works("metrics", "basic", Text, "'extensive' adds histograms of every RPC."),
    idle("enable-pprof", "false", Switch, "profiles of Go's runtime do not exist here; use perf"),
    idle("enable-distributed-tracing", "false", Switch, NO_TRACES),
    idle("distributed-tracing-address", "localhost:4317", Text, NO_TRACES),
    idle("distributed-tracing-service-name", "etcd", Text, NO_TRACES),
    idle("distributed-tracing-instance-id", "", Text, NO_TRACES),
    idle("distributed-tracing-sampling-rate", "0", Count, NO_TRACES),
];

const OLD: &[Flag] = &[
    // etcd drops what is given and enforces its default.
    idle(
        "v2-deprecation",
        "write-only",
        Choice(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
        "there is no v2 store",
    ),
    dead("cluster-active-size"),
    dead("cluster-remove-delay"),
    dead("cluster-sync-interval"),
    dead("config"),
    dead("force"),
    dead("max-result-buffer"),
    dead("max-retry-attempts"),
    dead("peer-heartbeat-interval"),
    dead("peer-election-timeout"),
    dead("retry-interval"),
    dead("snapshot"),
    dead("v"),
    dead("vv"),
    dead("test.coverprofile"),
    dead("test.outputdir"),
];

/// Whether a group has this flag.
pub(crate) fn is_in(group: &[Flag], flag: &Flag) -> bool {
    group.iter().any(|other| other.name == flag.name)
}

/// The flags of etcd 3.4 to 3.6 that 3.7 no longer knows.
pub(crate) const DROPPED: &[Flag] = &[
    graduated("experimental-backend-bbolt-freelist-type", "map", Text),
    graduated("experimental-bootstrap-defrag-threshold-megabytes", "0", Count),
    graduated("experimental-compact-hash-check-time", "1m0s", Time),
    graduated("experimental-compaction-batch-limit", "1000", Integer),
    graduated("experimental-compaction-sleep-interval", "10ms", Time),
    graduated("experimental-corrupt-check-time", "0s", Time),
    graduated("experimental-distributed-tracing-address", "localhost:4317", Text),
    graduated("experimental-distributed-tracing-instance-id", "", Text),
    graduated("experimental-distributed-tracing-sampling-rate", "0", Count),
    graduated("experimental-distributed-tracing-service-name", "etcd", Text),
    graduated("experimental-downgrade-check-time", "5s", Time),
    graduated("experimental-enable-distributed-tracing", "false", Switch),
    graduated("experimental-memory-mlock", "false", Switch),
    graduated("experimental-peer-skip-client-san-verification", "false", Switch),
    graduated("experimental-snapshot-catchup-entries", "100000", Count),
    graduated("experimental-warning-apply-duration", "100ms", Time),
    graduated("experimental-warning-unary-request-duration", "300ms", Time),
    graduated("experimental-watch-progress-notify-interval", "10m", Time),
    gate("experimental-compact-hash-check-enabled", "false", "CompactHashCheck"),
    gate("experimental-enable-lease-checkpoint", "false", "LeaseCheckpoint"),
    gate("experimental-enable-lease-checkpoint-persist", "false", "LeaseCheckpointPersist"),
    gate("experimental-initial-corrupt-check", "false", "InitialCorruptCheck"),
    gate("experimental-stop-grpc-service-on-defrag", "false", "StopGRPCServiceOnDefrag"),
    gate("experimental-txn-mode-write-with-shared-buffer", "true", "TxnModeWriteWithSharedBuffer"),
    // The spelling of the configuration file.
    renamed("experimental-snapshot-catch-up-entries", "100000", Count, "snapshot-catchup-entries"),
    renamed("log-output", "default", List, "log-outputs"),
    works("debug", "false", Switch, ""),
    idle("log-package-levels", "", Text, "--log-level applies to all modules"),
    idle("next-cluster-version-compatible", "false", Switch, "there is no downgrade to etcd 3.4"),
    // These two flags are read in order to refuse them: the member would found a cluster of one.
    works("discovery", "", Text, ""),
    works("proxy", "off", Choice(&["off", "readonly", "on"]), ""),
    idle("enable-v2", "false", Switch, NO_V2),
    idle("experimental-enable-v2v3", "", Text, NO_V2),
    idle("discovery-proxy", "", Text, NO_V2),
    idle("proxy-dial-timeout", "1000", Count, NO_V2),
    idle("proxy-failure-wait", "5000", Count, NO_V2),
    idle("proxy-read-timeout", "0", Count, NO_V2),
    idle("proxy-refresh-interval", "30000", Count, NO_V2),
    idle("proxy-write-timeout", "5000", Count, NO_V2),
];
