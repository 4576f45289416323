//! The kinds of the Gateway API, and their objects as the controller keeps them. Pure.

use std::fmt;
use std::sync::Arc;

use serde_json::Value;

use api::validate::error::list;
use api::{Key, Kind, Kinds, Object};
use registry::builtin_crds::GATEWAY_API;
use reverse_proxy::model::RouteKind;

use crate::host_owners::{Claim, Claimant, Sharing, Usage};

pub(crate) const GROUP: &str = "gateway.networking.k8s.io";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ObjectKind {
    Class,
    Gateway,
    ListenerSet,
    Grant,
    Policy,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    TcpRoute,
    UdpRoute,
}

impl ObjectKind {
    pub(crate) const ALL: [Self; 10] = [
        Self::Class,
        Self::Gateway,
        Self::ListenerSet,
        Self::Grant,
        Self::Policy,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::TcpRoute,
        Self::UdpRoute,
    ];

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Class => ("GatewayClass", "gatewayclasses"),
            Self::Gateway => ("Gateway", "gateways"),
            Self::ListenerSet => ("ListenerSet", "listenersets"),
            Self::Grant => ("ReferenceGrant", "referencegrants"),
            Self::Policy => ("BackendTLSPolicy", "backendtlspolicies"),
            Self::HttpRoute => ("HTTPRoute", "httproutes"),
            Self::GrpcRoute => ("GRPCRoute", "grpcroutes"),
            Self::TlsRoute => ("TLSRoute", "tlsroutes"),
            Self::TcpRoute => ("TCPRoute", "tcproutes"),
            Self::UdpRoute => ("UDPRoute", "udproutes"),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.names().0
    }

    pub(crate) fn plural(self) -> &'static str {
        self.names().1
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The proxy's name for a kind of route.
    pub(crate) fn route(self) -> Option<RouteKind> {
        match self {
            Self::Class | Self::Gateway | Self::ListenerSet | Self::Grant | Self::Policy => None,
            Self::HttpRoute => Some(RouteKind::Http),
            Self::GrpcRoute => Some(RouteKind::Grpc),
            Self::TlsRoute => Some(RouteKind::Tls),
            Self::TcpRoute => Some(RouteKind::Tcp),
            Self::UdpRoute => Some(RouteKind::Udp),
        }
    }

    /// The kind to write with, in its storage version; `None` while it has no definition.
    pub(crate) fn served(self, kinds: &Kinds) -> Option<Kind> {
        GATEWAY_API.served(self.plural(), kinds)
    }

    pub(crate) fn watched(self) -> Kind {
        GATEWAY_API.watched(self.name(), self.plural(), self != Self::Class)
    }
}

/// Names one object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id {
    pub(crate) kind: ObjectKind,
    pub(crate) key: Key,
}

impl Id {
    pub(crate) fn new(kind: ObjectKind, key: Key) -> Self {
        Self { kind, key }
    }

    pub(crate) fn namespace(&self) -> &str {
        self.key.namespace.as_deref().unwrap_or_default()
    }

    /// The key in a reference of this object, whose namespace is the default.
    pub(crate) fn resolve(&self, reference: &Value) -> Key {
        let namespace = reference["namespace"].as_str().unwrap_or_else(|| self.namespace());
        Key::namespaced(namespace, reference["name"].as_str().unwrap_or_default())
    }

    /// The Gateway or ListenerSet that a `parentRef` of this object names.
    pub(crate) fn parent(&self, reference: &Value) -> Option<Self> {
        let kind = ObjectKind::named(reference["kind"].as_str()?)?;
        let is_parent = matches!(kind, ObjectKind::Gateway | ObjectKind::ListenerSet);
        (is_parent && reference["group"] == GROUP).then(|| Self::new(kind, self.resolve(reference)))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.kind.name(), self.key)
    }
}

/// One spec of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) uid: String,
    pub(crate) generation: i64,
    /// In seconds. The older of two objects wins a conflict.
    pub(crate) created: i64,
}

impl Version {
    pub(crate) fn of(object: &Object) -> Self {
        let created = object.creation_timestamp().map_or(0, |time| time.as_second());
        Self { uid: object.uid().to_owned(), generation: object.generation(), created }
    }
}

/// An object. Spec and status are kept as JSON, which takes a tenth of the memory of a tree.
#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) version: Version,
    pub(crate) is_deleting: bool,
    pub(crate) sharing: Sharing,
    spec: Box<str>,
    status: Box<str>,
}

impl Stored {
    pub(crate) fn of(object: &Object) -> Self {
        let [spec, status] = ["spec", "status"].map(|part| object[part].to_string().into());
        let sharing = Sharing::from_annotations(|name| object.annotation(name));
        Self {
            version: Version::of(object),
            is_deleting: object.is_deleting(),
            sharing,
            spec,
            status,
        }
    }

    pub(crate) fn claimant(&self, id: &Id) -> Arc<Claimant> {
        Arc::new(Claimant {
            created: self.version.created,
            namespace: id.namespace().to_owned(),
            kind: id.kind.name(),
            name: id.key.name.clone(),
            sharing: self.sharing.clone(),
        })
    }

    /// The claims by which an object keeps the hosts that it names, while it does not serve them.
    pub(crate) fn detached_claims(&self, id: &Id) -> Vec<Claim> {
        let spec = self.spec();
        let claimant = self.claimant(id);
        let of_listeners = list(&spec["listeners"]).iter().map(|listener| &listener["hostname"]);
        let hosts = list(&spec["hostnames"]).iter().chain(of_listeners).filter_map(Value::as_str);
        hosts.map(|host| Claim::new(host, &claimant).with_usage(Usage::Detached)).collect()
    }

    pub(crate) fn spec(&self) -> Value {
        serde_json::from_str(&self.spec).unwrap_or_default()
    }

    pub(crate) fn status(&self) -> Value {
        serde_json::from_str(&self.status).unwrap_or_default()
    }
}
