//! Validates the options together. Each function builds one subsystem's struct, and records a line
//! for each error ([`RawOptions::refuse`]); messages and exit codes are etcd's where etcd has one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use base::duration;
use store_engine::limits::{
    CLUSTER_CACHE_BYTES, COMPACT_BATCH_VERSIONS, COMPACT_REST, QUOTA_BYTES_DEFAULT,
    SNAPSHOT_COUNT_DEFAULT,
};

use super::flags::RawOptions;
use super::places::ResolvedUrls;
use super::table::{self, Support};
use super::{
    Allowed, AuthConfig, AutoCompaction, CheckConfig, ClusterConfig, ClusterMap, CompactionPace,
    Config, ConfigError, Discovery, DiskConfig, FeatureGates, HttpConfig, KeepaliveConfig,
    ListenConfig, MemberConfig, RaftConfig, RequestConfig, StorageKind, TokenKind, Url, Versions,
    discovery, invalid, logging, tls, urls,
};

/// What gRPC takes for the shortest time between a client's pings when nothing is said.
const PING_MIN_TIME_UNSET: Duration = Duration::from_secs(5 * 60);

/// Validates all options, and adds the errors and warnings to them.
pub(crate) fn with_warnings(options: &mut RawOptions) -> Config {
    let config = everything(options);
    let mut warnings = std::mem::take(&mut options.warnings);
    if let Err(reason) = config.gates.check(&mut warnings) {
        options.refuse(invalid(reason));
    }
    add_warnings(options, &config, &mut warnings);
    options.warnings = warnings;
    config
}

/// Checks everything.
pub(crate) fn everything(options: &RawOptions) -> Config {
    if options.text("proxy") != "off" {
        options.refuse(invalid("--proxy: etcd's v2 proxy is not part of this program"));
    }

    let log = logging::log(options);
    let listen = listen(options);
    let cluster = cluster(options, &listen.peer_urls);
    let member = member(options);
    let has_peers = member.initial_cluster.len() > 1
        || member.discovery.is_some()
        || cluster.desired_members_file.is_some();
    Config {
        member,
        listen,
        http: http(options),
        disk: disk(options, has_peers),
        raft: raft(options),
        requests: requests(options),
        auth: auth(options),
        compaction: options.or_refuse(compaction(options)).unwrap_or(AutoCompaction::Off),
        pace: pace(options),
        cluster,
        devices: None,
        gates: options.or_refuse(gates(options)).unwrap_or_default(),
        slow: logging::slow(options),
        log,
    }
}

/// Adds warnings for options that are valid but questionable.
fn add_warnings(options: &RawOptions, config: &Config, warnings: &mut Vec<String>) {
    let mut warn = |text: String| warnings.push(text);
    if config.member.name == "default" {
        warn("no --name given: members of one cluster need names of their own".to_owned());
    }
    logging::add_warnings(options, &mut warn);

    let listen = &config.listen;
    let places = || listen.client_urls.iter().chain(&listen.client_http_urls);
    if let Some(tls) = &listen.tls {
        for url in places().filter(|url| !url.tls()) {
            let lost = if tls.client_ca_file.is_some() { " and client certificates" } else { "" };
            warn(format!("{url} has no TLS: certificate and key{lost} are not used there"));
        }
    }
    let is_set = |flag: &&&str| options.set(flag).is_some_and(|value| value != "false");
    if listen.tls.is_none() {
        for flag in tls::CLIENT_FLAGS.iter().filter(is_set) {
            warn(format!("--{flag} changes nothing: there is no https or unixs URL to listen on"));
        }
    }
    if config.cluster.tls.is_none() {
        for flag in tls::PEER_FLAGS.iter().filter(is_set) {
            warn(format!("--{flag} changes nothing: there is no https URL for other members"));
        }
    }
    for url in listen.peer_urls.iter().filter(|url| !url.tls() && config.cluster.tls.is_some()) {
        warn(format!("{url} has no TLS: peer certificates are not used there"));
    }

    let cost = options.text("bcrypt-cost");
    if config.auth.bcrypt_cost.to_string() != cost {
        warn(format!("--bcrypt-cost={cost} is not within 4 and 31; 10 is used"));
    }
    if config.disk.quota_bytes.is_some_and(|bytes| bytes > 8 << 30) {
        warn("--quota-backend-bytes is above 8 GiB, the most that etcd's tools expect".to_owned());
    }
    const LARGE_REQUEST: usize = 10 << 20;
    if config.requests.max_bytes > LARGE_REQUEST {
        warn("--max-request-bytes is above 10 MiB: one request can delay many others".to_owned());
    }
    if !config.disk.fsync {
        warn("--unsafe-no-fsync: acknowledged writes can be lost".to_owned());
    }
    if config.disk.storage == StorageKind::Memory {
        warn("--storage=memory: everything is gone when the process ends".to_owned());
    }
    if !matches!(options.text("metrics"), "basic" | "extensive") {
        warn("--metrics is neither basic nor extensive; basic is used".to_owned());
    }
}

fn url_list(options: &RawOptions, flag: &str) -> Vec<Url> {
    let urls = match options.text(flag) {
        "" => Ok(Vec::new()),
        list => Url::parse_list(list).map_err(|reason| invalid(format!("--{flag}: {reason}"))),
    };
    options.or_refuse(urls).unwrap_or_default()
}

fn bind_list(options: &RawOptions, flag: &str) -> Vec<Url> {
    let urls = url_list(options, flag);
    for reason in urls.iter().filter_map(|url| url.place().err()) {
        options.refuse(invalid(format!("--{flag}: {reason}")));
    }
    urls
}

fn advertise_list(options: &RawOptions, flag: &str) -> Vec<Url> {
    let urls = url_list(options, flag);
    if let Some(url) = urls.iter().find(|url| url.host() == Some("")) {
        let list = options.text(flag);
        options.refuse(invalid(format!(
            "--{flag} {list:?} must be \"host:port\" (unexpected empty host ({url}))"
        )));
    }
    urls
}

fn listen(options: &RawOptions) -> ListenConfig {
    let client_urls = bind_list(options, "listen-client-urls");
    let client_http_urls = bind_list(options, "listen-client-http-urls");
    let metrics_urls = bind_list(options, "listen-metrics-urls");
    if client_urls.is_empty() {
        options.refuse(invalid("--listen-client-urls is empty: nobody could connect"));
    }
    let is_in_both =
        |url: &&Url| client_urls.iter().any(|client| client == *url || client.shares_socket(url));
    if let Some(url) = client_http_urls.iter().find(is_in_both) {
        options.refuse(invalid(format!(
            "{url} is in --listen-client-urls and in --listen-client-http-urls; choose one"
        )));
    }
    let places: Vec<&Url> = client_urls.iter().chain(&client_http_urls).collect();
    let tls = tls::tls(options, &places);
    if tls.is_none() {
        let needed = "TLS key/cert (--cert-file, --key-file) must be provided for";
        if let Some(url) = places.iter().find(|url| url.tls()) {
            options.refuse(invalid(format!("{needed} {url}")));
        }
        if let Some(url) = metrics_urls.iter().find(|url| url.tls()) {
            options.refuse(invalid(format!("client {needed} metrics secure url {url}")));
        }
    }
    let peer_urls = peer_listen_urls(options);
    let keepalive = KeepaliveConfig {
        interval: Some(options.time("grpc-keepalive-interval")).filter(|time| !time.is_zero()),
        timeout: options.time("grpc-keepalive-timeout"),
        min_time: match options.time("grpc-keepalive-min-time") {
            Duration::ZERO => PING_MIN_TIME_UNSET,
            min_time => min_time,
        },
    };
    ListenConfig {
        client_urls,
        client_http_urls,
        peer_urls,
        metrics_urls,
        tls,
        max_concurrent_streams: match options.number("max-concurrent-streams") {
            // As grpc-go takes it: no bound.
            0 => u32::MAX,
            max => max,
        },
        keepalive,
        reuse_port: options.switch("socket-reuse-port"),
        reuse_address: options.switch("socket-reuse-address"),
    }
}

/// The peer listen URLs. Without the flag the store does not bind etcd's default port, since many
/// machines run several stores.
fn peer_listen_urls(options: &RawOptions) -> Vec<Url> {
    const FLAG: &str = "listen-peer-urls";
    let urls = bind_list(options, FLAG);
    let several = options.set("initial-cluster").is_some_and(|members| members.contains(','))
        || options.set("desired-members-file").is_some()
        || options.set("discovery").is_some()
        || matches!(discovery::read(options), Some(Discovery::Dns { .. } | Discovery::Service(_)));
    if options.set(FLAG).is_some() || several { urls } else { Vec::new() }
}

fn http(options: &RawOptions) -> HttpConfig {
    let cors = Allowed::origins(options.text("cors"));
    let hosts = options.list("host-whitelist");
    let any = hosts.is_empty() || hosts.iter().any(|host| host == "*");
    HttpConfig {
        gateway: options.switch("enable-grpc-gateway"),
        cors: cors.expect("lists of origins are checked when they are given"),
        hosts: if any { Allowed::Any } else { Allowed::Only(hosts.into_iter().collect()) },
        metrics_extensive: options.text("metrics") == "extensive",
    }
}

fn disk(options: &RawOptions, has_peers: bool) -> DiskConfig {
    let data_dir = match options.text("data-dir") {
        "" => format!("{}.etcd", options.text("name")),
        dir => dir.to_owned(),
    };
    let storage = match options.text("storage") {
        "memory" => StorageKind::Memory,
        _ => StorageKind::Disk,
    };
    DiskConfig {
        storage,
        data_dir: PathBuf::from(data_dir),
        wal_dir: options.set("wal-dir").map(PathBuf::from),
        snapshot_count: match options.number("snapshot-count") {
            0 => SNAPSHOT_COUNT_DEFAULT,
            count => count,
        },
        cache_bytes: match options.set("cache-bytes") {
            None if has_peers => CLUSTER_CACHE_BYTES,
            _ => options.number("cache-bytes"),
        },
        quota_bytes: match options.number::<i64>("quota-backend-bytes") {
            0 => Some(QUOTA_BYTES_DEFAULT),
            bytes => u64::try_from(bytes).ok(),
        },
        fsync: !options.switch("unsafe-no-fsync"),
        lock_memory: options.switch("memory-mlock"),
    }
}

fn member(options: &RawOptions) -> MemberConfig {
    let name = options.text("name").to_owned();
    if options.set("listen-client-urls").is_some() && options.set("advertise-client-urls").is_none()
    {
        options.refuse(invalid(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ));
    }
    let advertise_peer_urls = advertise_list(options, "initial-advertise-peer-urls");
    if advertise_peer_urls.is_empty() {
        options.refuse(invalid("--initial-advertise-peer-urls is empty"));
    }
    let initial_cluster = match options.set("initial-cluster") {
        Some(list) => urls::parse_cluster(list).unwrap_or_else(|reason| {
            options.refuse(invalid(format!("--initial-cluster: {reason}")));
            ClusterMap::new()
        }),
        None => ClusterMap::from([(name.clone(), advertise_peer_urls.clone())]),
    };
    MemberConfig {
        name,
        advertise_peer_urls,
        advertise_client_urls: advertise_list(options, "advertise-client-urls"),
        initial_cluster,
        cluster_token: options.text("initial-cluster-token").to_owned(),
        existing: options.text("initial-cluster-state") == "existing",
        discovery: discovery::FLAGS.into_iter().find(|flag| options.set(flag).is_some()),
    }
}

fn cluster(options: &RawOptions, peer_urls: &[Url]) -> ClusterConfig {
    let advertised = url_list(options, "initial-advertise-peer-urls");
    let tls = tls::peer_tls(options, &peer_urls.iter().chain(&advertised).collect::<Vec<_>>());
    if tls.is_none()
        && let Some(url) = peer_urls.iter().find(|url| url.tls())
    {
        options.refuse(invalid(format!(
            "TLS key/cert (--peer-cert-file, --peer-key-file) must be provided for {url}"
        )));
    }
    ClusterConfig {
        keeps_quota: false,
        force_new_cluster: options.switch("force-new-cluster"),
        strict_reconfig_check: options.switch("strict-reconfig-check"),
        learners_max: options.number::<i64>("max-learners").try_into().unwrap_or(0),
        discovery: discovery::read(options),
        versions: Versions::CURRENT,
        tls,
        catch_up_entries: options.number("snapshot-catchup-entries"),
        checks: checks(options),
        auto_defrag_delay: Some(options.time("auto-defrag-delay")).filter(|time| !time.is_zero()),
        backup: super::backup::read_or_refuse(options),
        turns_backup_off: super::backup::is_turned_off(options),
        desired_members_file: desired_members_file(options),
        client_rules: tls::client_rules(options),
    }
}

fn desired_members_file(options: &RawOptions) -> Option<PathBuf> {
    let path = options.set("desired-members-file")?;

    // The file alone names the members, and one rename sets a removed member's data and log aside.
    let conflicts =
        ["initial-cluster", "initial-cluster-state", "initial-cluster-token", "wal-dir", "storage"];
    let defaults = RawOptions::default();
    for flag in conflicts.into_iter().chain(discovery::FLAGS) {
        if options.text(flag) != defaults.text(flag) {
            options.refuse(invalid(format!("--desired-members-file cannot be used with --{flag}")));
        }
    }
    Some(PathBuf::from(path))
}

impl MemberConfig {
    /// Whether the first members are several.
    #[doc(hidden)]
    pub fn has_others(&self) -> bool {
        self.initial_cluster.len() > 1
    }

    /// Whether a new cluster can begin as these options say. Once a member has data they mean
    /// nothing any more, and may be as old as it is. May wait for names to be resolved.
    #[doc(hidden)]
    pub fn check_new_cluster(&self) -> Result<(), ConfigError> {
        same_urls(&self.name, &self.advertise_peer_urls, &self.initial_cluster)
    }
}

/// Members that share a URL would share an id.
pub fn no_duplicates(cluster: &ClusterMap) -> Result<(), ConfigError> {
    let mut seen = std::collections::BTreeSet::new();
    if cluster.values().flatten().all(|url| seen.insert(url)) {
        return Ok(());
    }
    Err(invalid(format!("initial cluster {} has duplicate url", urls::cluster_text(cluster))))
}

/// `--initial-cluster` must list this member with its advertised peer URLs, or with URLs that
/// resolve to the same addresses.
pub fn same_urls(name: &str, advertised: &[Url], cluster: &ClusterMap) -> Result<(), ConfigError> {
    let Some(own) = cluster.get(name) else {
        return Err(invalid(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        )));
    };
    no_duplicates(cluster)?;
    if own == advertised {
        return Ok(());
    }
    let places = ResolvedUrls::of(own.iter().chain(advertised));
    let is_among = |url: &Url, urls: &[Url]| urls.iter().any(|other| places.are_same(url, other));
    if let Some(url) = own.iter().find(|url| !is_among(url, advertised)) {
        return Err(invalid(format!(
            "--initial-cluster has {name}={url} but missing from --initial-advertise-peer-urls"
        )));
    }
    if let Some(url) = advertised.iter().find(|url| !is_among(url, own)) {
        return Err(invalid(format!(
            "--initial-advertise-peer-urls has {url} but missing from --initial-cluster"
        )));
    }
    Ok(())
}

/// etcd's ceiling for the election timeout.
const ELECTION_MAX_MS: u64 = 50_000;

fn raft(options: &RawOptions) -> RaftConfig {
    let heartbeat: u64 = options.number("heartbeat-interval");
    let election: u64 = options.number("election-timeout");
    for (flag, value) in [("heartbeat-interval", heartbeat), ("election-timeout", election)] {
        if value == 0 {
            options.refuse(invalid(format!("--{flag} must be >0 (set to 0ms)")));
        }
    }
    if election > 0 && heartbeat.saturating_mul(5) > election {
        options.refuse(invalid(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        )));
    }
    if election > ELECTION_MAX_MS {
        options.refuse(invalid(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {ELECTION_MAX_MS}ms"
        )));
    }
    RaftConfig {
        heartbeat: Duration::from_millis(heartbeat),
        election_timeout: Duration::from_millis(election),
    }
}

/// etcd's floor for progress notifications.
const PROGRESS_MIN: Duration = Duration::from_millis(100);

fn requests(options: &RawOptions) -> RequestConfig {
    const PROGRESS: &str = "watch-progress-notify-interval";
    let max_bytes = options.number("max-request-bytes");
    if max_bytes > i32::MAX as usize {
        options
            .refuse(invalid("--max-request-bytes is above 2 GiB, the most one message can carry"));
    }
    RequestConfig {
        max_bytes,
        max_txn_ops: options.number("max-txn-ops"),
        watch_progress_interval: match options.time(PROGRESS) {
            Duration::ZERO => RawOptions::default().time(PROGRESS),
            interval => interval.max(PROGRESS_MIN),
        },
    }
}

fn auth(options: &RawOptions) -> AuthConfig {
    const COST_DEFAULT: u32 = 10;
    const TTL_DEFAULT_SECONDS: u64 = 300;
    let seconds = match options.number("auth-token-ttl") {
        0 => TTL_DEFAULT_SECONDS,
        seconds => seconds,
    };
    let cost = options.number("bcrypt-cost");
    let token = options.or_refuse(token(options.text_or_empty("auth-token")));
    AuthConfig {
        token: token.unwrap_or(TokenKind::Simple),
        token_ttl: Duration::from_secs(seconds),
        bcrypt_cost: if (4..=31).contains(&cost) { cost } else { COST_DEFAULT },
    }
}

/// `simple`, or `jwt,name=value,...`.
fn token(text: &str) -> Result<TokenKind, ConfigError> {
    // Never the whole value: an option may hold a key.
    let bad = |what: &str| invalid(format!("auth: invalid auth options (--auth-token: {what})"));
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = BTreeMap::new();
    for part in parts {
        let (name, value) = part
            .split_once('=')
            .filter(|(_, value)| !value.contains('='))
            .ok_or_else(|| bad("options are name=value"))?;
        if options.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(bad(&format!("{name} is given twice")));
        }
    }
    match kind {
        "" => Ok(TokenKind::None),
        "simple" => Ok(TokenKind::Simple),
        "jwt" => Ok(TokenKind::Jwt(options)),
        other => Err(bad(&format!("{other:?} is neither simple nor jwt"))),
    }
}

fn compaction(options: &RawOptions) -> Result<AutoCompaction, ConfigError> {
    const FLAG: &str = "auto-compaction-retention";
    let text = options.text(FLAG);
    let bad = || invalid(format!("error parsing --{FLAG} {text:?}"));
    match options.text("auto-compaction-mode") {
        "revision" => match text.parse::<i64>().map_err(|_| bad())? {
            0 => Ok(AutoCompaction::Off),
            keep if keep < 0 => Err(bad()),
            keep => Ok(AutoCompaction::Revision(keep)),
        },
        mode => {
            if mode != "periodic" {
                options.refuse(invalid(format!("unknown auto-compaction-mode {mode:?}")));
            }

            // A bare number is hours.
            let period = match text.parse::<u64>() {
                Ok(hours) => hours.checked_mul(3600).map(Duration::from_secs),
                Err(_) => duration::parse(text),
            };
            match period.ok_or_else(bad)? {
                Duration::ZERO => Ok(AutoCompaction::Off),
                period => Ok(AutoCompaction::Periodic(period)),
            }
        }
    }
}

fn checks(options: &RawOptions) -> CheckConfig {
    const FLAG: &str = "compact-hash-check-time";
    if options.time(FLAG).is_zero() {
        options.refuse(invalid(format!("--{FLAG} must be >0 (set to 0s)")));
    }
    let corruption = Some(options.time("corrupt-check-time")).filter(|time| !time.is_zero());
    CheckConfig { corruption, compaction: options.time(FLAG) }
}

fn pace(options: &RawOptions) -> CompactionPace {
    let default = CompactionPace { batch: COMPACT_BATCH_VERSIONS, pause: COMPACT_REST };
    let batch = match options.number::<i64>("compaction-batch-limit") {
        0 => default.batch,
        batch => usize::try_from(batch).unwrap_or_else(|_| {
            options.refuse(invalid("--compaction-batch-limit must not be negative"));
            default.batch
        }),
    };
    let pause = match options.time("compaction-sleep-interval") {
        Duration::ZERO => default.pause,
        pause => pause,
    };
    CompactionPace { batch, pause }
}

fn gates(options: &RawOptions) -> Result<FeatureGates, ConfigError> {
    // The last value of a gate counts, so `--feature-gates` overrides the old flags.
    let mut list = String::new();
    for flag in table::DROPPED {
        if let (Support::Gate(gate), Some(value)) = (flag.support, options.set(flag.name)) {
            list.push_str(&format!("{gate}={value},"));
        }
    }
    list.push_str(options.text("feature-gates"));

    FeatureGates::parse(&list).map_err(|reason| {
        let value = options.text("feature-gates");
        ConfigError::Usage(format!("invalid value {value:?} for flag -feature-gates: {reason}"))
    })
}
