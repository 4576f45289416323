//! The `--discovery-*` options: where the members of a new cluster are looked up.

use std::path::PathBuf;
use std::time::Duration;

use super::flags::RawOptions;
use super::{ConfigError, Url, invalid};

/// The flags that ask for discovery.
pub(crate) const FLAGS: [&str; 5] =
    ["discovery", "discovery-token", "discovery-endpoints", "discovery-srv", "discovery-srv-name"];

/// A way to find the other members.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Discovery {
    /// SRV records.
    Dns {
        /// The domain that has them.
        domain: String,
        /// Tells the clusters of one domain apart.
        name: Option<String>,
    },
    /// Keys in another cluster.
    Service(Box<DiscoveryService>),
    /// Options that make no sense, and why. Only a member without data is stopped by them.
    Invalid(String),
}

/// A cluster at which new members register.
#[derive(Clone)]
#[non_exhaustive]
pub struct DiscoveryService {
    #[doc(hidden)]
    pub token: String,
    #[doc(hidden)]
    pub endpoints: Vec<Url>,
    #[doc(hidden)]
    pub dial_timeout: Duration,
    #[doc(hidden)]
    pub request_timeout: Duration,
    #[doc(hidden)]
    pub ca_file: Option<PathBuf>,
    /// Certificate and key.
    #[doc(hidden)]
    pub identity: Option<(PathBuf, PathBuf)>,
    #[doc(hidden)]
    pub skip_verify: bool,
    /// User and password.
    #[doc(hidden)]
    pub login: Option<(String, String)>,
}

/// Without the password.
impl std::fmt::Debug for DiscoveryService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiscoveryService")
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

pub(crate) fn read(options: &RawOptions) -> Option<Discovery> {
    checked(options).unwrap_or_else(|error| Some(Discovery::Invalid(error.to_string())))
}

fn checked(options: &RawOptions) -> Result<Option<Discovery>, ConfigError> {
    if options.set("discovery").is_some() {
        return Err(invalid(
            "--discovery needs etcd's v2 API, which this store lacks: use --initial-cluster, \
             --discovery-srv or --discovery-endpoints",
        ));
    }

    let domain = options.set("discovery-srv");
    let name = options.set("discovery-srv-name");
    let token = options.set("discovery-token");
    let endpoints = options.set("discovery-endpoints");
    if [options.set("initial-cluster"), domain, endpoints].iter().flatten().count() > 1 {
        return Err(invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        ));
    }
    match (token, endpoints) {
        (Some(token), Some(endpoints)) => {
            Ok(Some(Discovery::Service(Box::new(service(options, token, endpoints)?))))
        }
        (None, None) if name.is_some() && domain.is_none() => {
            Err(invalid("--discovery-srv-name needs --discovery-srv"))
        }
        (None, None) => Ok(domain.map(|domain| Discovery::Dns {
            domain: domain.to_owned(),
            name: name.map(str::to_owned),
        })),
        _ => Err(invalid("both --discovery-token and --discovery-endpoints must be set")),
    }
}

fn service(
    options: &RawOptions,
    token: &str,
    endpoints: &str,
) -> Result<DiscoveryService, ConfigError> {
    let pair = |first: &str, second: &str| match (options.set(first), options.set(second)) {
        (Some(first), Some(second)) => Ok(Some((first.to_owned(), second.to_owned()))),
        (None, None) => Ok(None),
        _ => {
            Err(invalid(format!("--{first} and --{second} must both be present or both be absent")))
        }
    };
    let identity = pair("discovery-cert", "discovery-key")?;
    let ca_file = options.set("discovery-cacert").map(PathBuf::from);
    let skip_verify = options.switch("discovery-insecure-skip-tls-verify");
    let is_plain = options.switch("discovery-insecure-transport")
        && !(skip_verify || identity.is_some() || ca_file.is_some());
    let scheme = if is_plain { "http" } else { "https" };
    let endpoints = endpoints.split(',').map(|endpoint| match endpoint.trim() {
        "" => Err("must not contain empty endpoints".to_owned()),
        url if url.contains("://") => Url::parse(url),
        address => Url::parse(&format!("{scheme}://{address}")),
    });
    let endpoints = endpoints.collect::<Result<_, _>>();
    Ok(DiscoveryService {
        token: token.to_owned(),
        endpoints: endpoints
            .map_err(|reason| invalid(format!("--discovery-endpoints {reason}")))?,
        dial_timeout: options.time("discovery-dial-timeout"),
        request_timeout: options.time("discovery-request-timeout"),
        ca_file,
        identity: identity.map(|(cert, key)| (cert.into(), key.into())),
        skip_verify,
        login: pair("discovery-user", "discovery-password")?,
    })
}
