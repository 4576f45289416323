//! An object's claim to a host name. Pure.

use std::sync::Arc;

use api::hosts::SHARE;
use reverse_proxy::{Namespaces, host_key};

/// Admits namespaces like [`SHARE`], but does not end inherited use.
const ACME_SHARE: &str = "orchestrator.local/acme-share-with";
/// These two bound what an annotation adds to a record.
pub(crate) const SHARED_MAX: usize = 32;
const NAMESPACE_BYTES_MAX: usize = 63;

/// An object names a host. Claims sort by host, and then by their precedence for a free host.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    pub(crate) key: String,
    /// For a route: the namespace of its listener, if that has the same name. The listener's
    /// `allowedRoutes` then says whose routes share the host.
    pub(crate) invited_by: Option<String>,
    pub(crate) claimant: Arc<Claimant>,
    /// The namespaces of the Gateway and the ListenerSet through which the host is served.
    pub(crate) parents: Vec<String>,
    /// The ID of the listener that makes the claim, or that the route is attached to.
    pub(crate) listener: Option<Arc<str>>,
    pub(crate) usage: Usage,
    /// For an Ingress: its certificate for the host has that name, even if it is self-signed.
    pub(crate) has_certificate: bool,
}

/// What an object does with a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    /// It routes the host's requests on the ports that all namespaces share.
    #[default]
    Routed,
    /// It needs only the name: for a listener, a certificate or another port.
    Named,
    /// It names the host without being served, as after a mistake in its class or its Gateway.
    /// It keeps a name of its namespace, but acquires no free one.
    Detached,
}

/// An Ingress, a Gateway, a ListenerSet or a route.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claimant {
    /// In seconds since 1970. It only decides between claims that arrive together or have waited.
    pub(crate) created: i64,
    pub(crate) namespace: String,
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) sharing: Sharing,
}

/// The namespaces that an object's annotations admit to its hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sharing {
    pub(crate) hosts: Option<Namespaces>,
    pub(crate) acme: Namespaces,
}

impl Claim {
    /// The empty host stands for all. It never has an owner.
    pub(crate) fn new(host: &str, claimant: &Arc<Claimant>) -> Self {
        Self { key: host_key(host).to_owned(), claimant: Arc::clone(claimant), ..Self::default() }
    }

    #[must_use]
    pub(crate) fn with_usage(self, usage: Usage) -> Self {
        Self { usage, ..self }
    }

    /// The [`host_key`] of the claimed host.
    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.claimant.namespace
    }

    pub(crate) fn is_of_ingress(&self) -> bool {
        self.claimant.kind == "Ingress"
    }

    pub(crate) fn is_of_route(&self) -> bool {
        self.claimant.kind.ends_with("Route")
    }
}

impl Sharing {
    pub(crate) fn from_annotations<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> Self {
        let acme = annotation(ACME_SHARE).map(parse_list).unwrap_or_default();
        Self { hosts: annotation(SHARE).map(parse_list), acme }
    }
}

fn parse_list(list: &str) -> Namespaces {
    let names = list.split(',').map(str::trim);
    let valid = names.filter(|name| (1..=NAMESPACE_BYTES_MAX).contains(&name.len()));
    valid.take(SHARED_MAX).map(str::to_owned).collect()
}
