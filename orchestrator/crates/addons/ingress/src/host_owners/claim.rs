//! An object's claim to a host name, and the keys under which names are looked up. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

/// Lists the other namespaces that may use the object's hosts, or is `*`.
pub(crate) const SHARE: &str = "orchestrator.local/share-hosts-with";
/// Admits namespaces like [`SHARE`], but does not end inherited use.
const ACME_SHARE: &str = "orchestrator.local/acme-share-with";
/// These two bound what an annotation adds to a record.
pub(crate) const SHARED_MAX: usize = 32;
const NAMESPACE_BYTES_MAX: usize = 63;
/// The longest name in the DNS.
const NAME_BYTES_MAX: usize = 253;

pub(crate) type Namespaces = BTreeSet<String>;

/// An object names a host. Claims sort by host, and then by their precedence for a free host.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    pub(crate) key: String,
    /// For a route: the namespace of its listener, if that has the same name. The listener's
    /// `allowedRoutes` then says who shares the host.
    pub invited_by: Option<String>,
    pub(crate) claimant: Arc<Claimant>,
    /// The namespaces of the Gateway and the ListenerSet through which the host is served.
    pub parents: Vec<String>,
    /// The ID of the listener that makes the claim, or that the route is attached to.
    pub listener: Option<Arc<str>>,
    pub usage: Usage,
}

/// What an object does with a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    /// It routes the host's requests on the ports that all namespaces share.
    #[default]
    Routed,
    /// It needs only the name: for a listener, a certificate or another port.
    Named,
    /// It may have lost its Gateway. It keeps a name of its namespace, but acquires none.
    Detached,
}

/// An Ingress, a Gateway, a ListenerSet or a route.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claimant {
    /// In seconds since 1970. It only decides between claims that arrive together or have waited.
    pub created: i64,
    pub namespace: String,
    pub kind: &'static str,
    pub name: String,
    pub sharing: Sharing,
}

/// The namespaces that an object's annotations admit to its hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sharing {
    pub(crate) hosts: Option<Namespaces>,
    pub(crate) acme: Namespaces,
}

impl Claim {
    /// The empty host stands for all. It never has an owner.
    pub fn new(host: &str, claimant: &Arc<Claimant>) -> Self {
        let key = host_key(host).to_owned();
        Self {
            key,
            invited_by: None,
            claimant: Arc::clone(claimant),
            parents: Vec::new(),
            listener: None,
            usage: Usage::Routed,
        }
    }

    #[must_use]
    pub fn with_usage(self, usage: Usage) -> Self {
        Self { usage, ..self }
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.claimant.namespace
    }
}

impl Sharing {
    pub fn from_annotations<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> Self {
        let acme = annotation(ACME_SHARE).map(parse_list).unwrap_or_default();
        Self { hosts: annotation(SHARE).map(parse_list), acme }
    }
}

fn parse_list(list: &str) -> Namespaces {
    let names = list.split(',').map(str::trim);
    let valid = names.filter(|name| (1..=NAMESPACE_BYTES_MAX).contains(&name.len()));
    valid.take(SHARED_MAX).map(str::to_owned).collect()
}

/// A wildcard is keyed without its `*`. So of two keys that cover a host, the longer is the more
/// specific.
pub fn host_key(host: &str) -> &str {
    host.trim_start_matches('*')
}

/// The keys of a host, of all wildcards that cover it, and of any host: the most specific first.
pub fn covering_keys(host: &str) -> impl Iterator<Item = &str> {
    let wildcards = host.match_indices('.').map(|(dot, _)| &host[dot..]);
    [host].into_iter().chain(wildcards).filter(|key| key.len() <= NAME_BYTES_MAX).chain([""])
}
