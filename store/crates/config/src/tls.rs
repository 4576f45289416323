//! Options about certificates and ciphers, of clients and of other members.

use std::path::PathBuf;

use super::flags::RawOptions;
use super::{ConfigError, Url, invalid};

/// TLS of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    /// The server's certificate.
    pub identity: Identity,
    /// Set: every client must show a certificate that this bundle vouches for.
    pub client_ca_file: Option<PathBuf>,
    /// The common name of that certificate says which user the client is.
    pub client_cert_auth: bool,
    /// Certificates that the bundle vouches for no longer.
    pub client_crl_file: Option<PathBuf>,
    /// Not empty: a client's certificate must be good for one of these names.
    pub client_names: Vec<String>,
    /// IANA numbers of the cipher suites that may be used; empty: all of rustls's.
    pub cipher_suites: Vec<u16>,
    /// The oldest version spoken.
    pub min_version: TlsVersion,
    /// The newest.
    pub max_version: TlsVersion,
}

/// TLS between members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTlsConfig {
    /// Of the peer listeners. Its bundle also vouches for the members that are connected to;
    /// without one those of the system do.
    pub listener: TlsConfig,
    /// The client certificate and key for connections to peers, if they differ from the listener's.
    pub shown: Option<(PathBuf, PathBuf)>,
    /// What else is asked of their certificates.
    pub rules: PeerRules,
}

/// What is asked of a member's certificate, and not of a client's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerRules {
    /// Not empty: its common name must be one of these.
    pub common_names: Vec<String>,
    /// The member must connect from an address that it names.
    pub address_check: bool,
}

/// Certificate and key of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// PEM files, read again when they change.
    Files {
        /// The chain.
        cert: PathBuf,
        /// Its key.
        key: PathBuf,
    },
    /// Made at first start.
    SelfSigned {
        /// How long a new one is good for.
        years: u32,
        /// Names and addresses it is for.
        hosts: Vec<String>,
    },
}

/// A TLS version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// 1.2, the oldest that may be spoken.
    V12,
    /// 1.3.
    V13,
}

impl TlsConfig {
    /// A server that shows these files (PEM) and asks clients for nothing.
    pub fn new(cert: PathBuf, key: PathBuf) -> Self {
        Self {
            identity: Identity::Files { cert, key },
            client_ca_file: None,
            client_cert_auth: false,
            client_crl_file: None,
            client_names: Vec::new(),
            cipher_suites: Vec::new(),
            min_version: TlsVersion::V12,
            max_version: TlsVersion::V13,
        }
    }
}

/// What is demanded of clients, which can be done over TLS only.
pub(crate) const CLIENT_FLAGS: &[&str] = &[
    "client-cert-auth",
    "trusted-ca-file",
    "client-crl-file",
    "client-cert-allowed-hostname",
    "client-cert-allowed-cn",
];

/// What is of use only between members that speak TLS.
pub(crate) const PEER_FLAGS: &[&str] = &[
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-auto-tls",
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

/// The TLS flags of one kind of listener.
struct Flags {
    cert: &'static str,
    key: &'static str,
    auto: &'static str,
    demand: &'static str,
    ca: &'static str,
    crl: &'static str,
    names: &'static str,
}

const CLIENTS: Flags = Flags {
    cert: "cert-file",
    key: "key-file",
    auto: "auto-tls",
    demand: CLIENT_FLAGS[0],
    ca: CLIENT_FLAGS[1],
    crl: CLIENT_FLAGS[2],
    names: CLIENT_FLAGS[3],
};

const PEERS: Flags = Flags {
    cert: "peer-cert-file",
    key: "peer-key-file",
    auto: "peer-auto-tls",
    demand: "peer-client-cert-auth",
    ca: "peer-trusted-ca-file",
    crl: "peer-crl-file",
    names: "peer-cert-allowed-hostname",
};

/// TLS of the client listeners.
pub(crate) fn tls(options: &RawOptions, places: &[&Url]) -> Option<TlsConfig> {
    read(options, places, &CLIENTS)
}

/// TLS between members, if there is a certificate. A member whose own URLs are all plain needs it
/// to call others; flags that are incomplete then only cause a warning.
pub(crate) fn peer_tls(options: &RawOptions, places: &[&Url]) -> Option<PeerTlsConfig> {
    let refused_before = options.refusals.borrow().len();
    let tls = read_peer_tls(options, places);

    let mut refusals = options.refusals.borrow_mut();
    if refusals.len() > refused_before && !places.iter().any(|url| url.tls()) {
        refusals.truncate(refused_before);
        return None;
    }
    tls
}

/// The common names that clients may have.
pub(crate) fn client_rules(options: &RawOptions) -> PeerRules {
    let common_names = options.list("client-cert-allowed-cn");
    let cannot_apply = options.set(CLIENTS.ca).is_none() || options.set(CLIENTS.names).is_some();
    if cannot_apply && !common_names.is_empty() {
        options.refuse(invalid(
            "--client-cert-allowed-cn needs --trusted-ca-file, and cannot be used with \
             --client-cert-allowed-hostname",
        ));
    }
    PeerRules { common_names, address_check: false }
}

fn read_peer_tls(options: &RawOptions, places: &[&Url]) -> Option<PeerTlsConfig> {
    let listener = read(options, places, &PEERS)?;
    let address_check = !options.switch("peer-skip-client-san-verification");
    let common_names = options.list("peer-cert-allowed-cn");
    if !common_names.is_empty() && !listener.client_names.is_empty() {
        options.refuse(invalid(
            "--peer-cert-allowed-cn and --peer-cert-allowed-hostname cannot be used together",
        ));
    }
    let shown = match (options.set("peer-client-cert-file"), options.set("peer-client-key-file")) {
        (Some(cert), Some(key)) => Some((cert.into(), key.into())),
        (None, None) => None,
        _ => {
            options.refuse(invalid(
                "--peer-client-cert-file and --peer-client-key-file must both be present or both be \
                 absent",
            ));
            None
        }
    };
    Some(PeerTlsConfig { listener, shown, rules: PeerRules { common_names, address_check } })
}

fn read(options: &RawOptions, places: &[&Url], flags: &Flags) -> Option<TlsConfig> {
    let (min_version, max_version) = versions(options);
    let suites = options.list("cipher-suites");
    let cipher_suites: Vec<u16> =
        suites.iter().filter_map(|name| options.or_refuse(suite(name))).collect();
    if min_version == TlsVersion::V13 && !cipher_suites.is_empty() {
        options.refuse(invalid("cipher suites cannot be configured when only TLS1.3 is enabled"));
    }
    let demand = options.switch(flags.demand);
    let ca = options.set(flags.ca).map(PathBuf::from);
    let crl = options.set(flags.crl).map(PathBuf::from);
    let names = options.list(flags.names);
    let identity = identity(options, places, flags)?;
    if demand && ca.is_none() {
        options.refuse(invalid(format!("--{} needs --{}", flags.demand, flags.ca)));
    }
    if ca.is_none() && (crl.is_some() || !names.is_empty()) {
        options
            .refuse(invalid(format!("--{} and --{} need --{}", flags.crl, flags.names, flags.ca)));
    }
    Some(TlsConfig {
        identity,
        client_ca_file: ca,
        client_cert_auth: demand,
        client_crl_file: crl,
        client_names: names,
        cipher_suites,
        min_version,
        max_version,
    })
}

/// The server's certificate; `None` if none was configured.
fn identity(options: &RawOptions, places: &[&Url], flags: &Flags) -> Option<Identity> {
    match (options.set(flags.cert), options.set(flags.key)) {
        (Some(cert), Some(key)) => {
            return Some(Identity::Files { cert: cert.into(), key: key.into() });
        }
        (None, None) => {}
        _ => {
            let cert = flags.cert;
            let key = flags.key;
            options.refuse(invalid(format!(
                "--{cert} and --{key} must both be present or both be absent"
            )));
            // With a substitute, the other TLS options and their files are still checked.
            return Some(Identity::SelfSigned { years: 1, hosts: vec!["localhost".to_owned()] });
        }
    }
    if !options.switch(flags.auto) {
        return None;
    }
    let years: u32 = match options.number("self-signed-cert-validity") {
        0 => {
            options.refuse(invalid(
                "--self-signed-cert-validity is 0: a certificate must be good for at least a year",
            ));
            1
        }
        // Beyond it the date has no four-digit year any more.
        years if years > 1000 => {
            options.refuse(invalid("--self-signed-cert-validity is above 1000 years"));
            1
        }
        years => years,
    };
    let mut hosts: Vec<String> =
        places.iter().filter_map(|url| url.host()).map(str::to_owned).collect();
    hosts.retain(|host| !host.is_empty());
    hosts.push("localhost".to_owned());
    hosts.sort();
    hosts.dedup();
    Some(Identity::SelfSigned { years, hosts })
}

fn versions(options: &RawOptions) -> (TlsVersion, TlsVersion) {
    let parse = |flag: &str, unset: TlsVersion| match options.text(flag) {
        "" => unset,
        "TLS1.2" => TlsVersion::V12,
        "TLS1.3" => TlsVersion::V13,
        other => {
            options.refuse(invalid(format!(
                "unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)"
            )));
            unset
        }
    };
    let min = parse("tls-min-version", TlsVersion::V12);
    let max = parse("tls-max-version", TlsVersion::V13);
    if min > max {
        options.refuse(invalid("min version (TLS1.3) is greater than max version (TLS1.2)"));
    }
    (min.min(max), max)
}

/// Go's names of the suites that rustls speaks, with their IANA numbers.
const SUITES: &[(&str, u16)] = &[
    ("TLS_AES_128_GCM_SHA256", 0x1301),
    ("TLS_AES_256_GCM_SHA384", 0x1302),
    ("TLS_CHACHA20_POLY1305_SHA256", 0x1303),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", 0xc02b),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", 0xc02c),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", 0xc02f),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", 0xc030),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca8),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", 0xcca8),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca9),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", 0xcca9),
];

/// The number of a suite. Suites that Go has and rustls has not are the ones without forward
/// secrecy or authenticated encryption; they are refused by name.
fn suite(name: &str) -> Result<u16, ConfigError> {
    if let Some((_, number)) = SUITES.iter().find(|(known, _)| *known == name) {
        return Ok(*number);
    }
    let weak = name.starts_with("TLS_RSA_WITH_")
        || (name.starts_with("TLS_ECDHE_") && (name.contains("_CBC_") || name.contains("_RC4_")));
    Err(match weak {
        true => invalid(format!("TLS cipher suite {name:?} is weak and not offered")),
        false => invalid(format!("unexpected TLS cipher suite {name:?}")),
    })
}
