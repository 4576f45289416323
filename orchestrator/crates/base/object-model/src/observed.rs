//! Facts that no object holds, as kubelets and the API server send them: the sockets of pods, the
//! failures of routes, how a URL is routed, and where an image was pushed to.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::Key;

/// A list of facts, and how complete it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed<T> {
    pub items: Vec<T>,
    /// The machines whose facts are missing.
    pub unreachable: Vec<Unreachable>,
    /// A limit was reached, so facts may be missing.
    pub truncated: bool,
}

impl<T> Default for Observed<T> {
    fn default() -> Self {
        Self { items: Vec::new(), unreachable: Vec::new(), truncated: false }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreachable {
    pub node: String,
    pub error: String,
}

/// The sockets of a running pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodSockets {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub sockets: Sockets,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Sockets {
    /// The complete list.
    Listening(Vec<ListeningSocket>),
    /// Why the sockets cannot be seen.
    Unknown(String),
}

/// A TCP socket that listens, or a UDP socket without a fixed peer, which may also be a client's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListeningSocket {
    /// `TCP` or `UDP`.
    pub protocol: String,
    pub port: u16,
    pub address: IpAddr,
    /// The socket has `IPV6_V6ONLY`. Without it, the address `::` stands for IPv4 too.
    pub ipv6_only: bool,
}

impl ListeningSocket {
    /// Whether the socket gets the traffic for this address and port of its pod.
    pub fn accepts(&self, protocol: &str, destination: SocketAddr) -> bool {
        let has_address = match self.address {
            IpAddr::V4(own) if own.is_unspecified() => destination.is_ipv4(),
            IpAddr::V6(own) if own.is_unspecified() => destination.is_ipv6() || !self.ipv6_only,
            own => own == destination.ip(),
        };
        has_address && self.protocol == protocol && self.port == destination.port()
    }
}

/// Requests of one Ingress or route that have failed in the same way at one reverse proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteFailure {
    pub namespace: String,
    pub namespace_uid: String,
    pub name: String,
    /// The machine of the proxy.
    pub node: String,
    /// The path of the rule, never that of a request.
    pub path: String,
    pub reason: FailureReason,
    /// The HTTP status that stands for the failure, also on a TCP or TLS route.
    pub status: u16,
    /// The last failure in words.
    pub cause: String,
    /// `NAMESPACE/NAME`; `None` if the request ended before it was given to a Service.
    pub service: Option<String>,
    /// Left out for a Service of another namespace.
    pub endpoint: Option<SocketAddr>,
    pub count: u64,
    /// In seconds since 1970, by the proxy's clock.
    pub last_seen: i64,
    /// A later request of the route got a status below 500 by the same rule and endpoint. After a
    /// failure to connect, any rule counts.
    pub succeeded_since: bool,
    /// The endpoint has left the Service, or a Service that had no endpoint has one now.
    pub endpoints_changed: bool,
    /// The proxy has since replaced or removed the rule. A change that mends nothing does that too.
    pub rule_reloaded: bool,
}

impl RouteFailure {
    /// Whether the proxy has seen the failure end.
    pub fn is_resolved(&self) -> bool {
        self.succeeded_since || self.endpoints_changed
    }
}

/// The step at which a request has failed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureReason {
    /// A source range, a password or an authentication server has refused the client.
    Denied,
    /// A password could not be checked, or the authentication server has failed.
    AuthenticationFailed,
    /// The rule has an invalid annotation, filter or backend.
    InvalidRule,
    /// The request was too large, too slow or malformed.
    BadRequest,
    /// The proxy was at its budget.
    Overloaded,
    NoEndpoint,
    /// The connection was refused, had no route, or failed in its handshake.
    ConnectFailed,
    ConnectTimeout,
    ResponseTimeout,
    /// The response was missing, malformed or cut off.
    BadResponse,
    /// The backend itself has answered with 5xx.
    BackendError,
    /// The backend has answered with 404, and the rule has had no good answer yet.
    NotFound,
    /// The client has left before the backend's response began.
    ClientLeft,
    /// A reason of a later release.
    #[default]
    #[serde(other)]
    Other,
}

/// A warning about an Ingress that holds now. Its event stays after the cause is mended.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IngressWarning {
    pub namespace: String,
    pub name: String,
    pub reason: String,
    pub message: String,
}

/// What a reverse proxy would do with a GET of a URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Routing {
    /// The URL's port or, if that is closed, the port of Ingresses for its scheme.
    pub port: u16,
    /// The path as rules match it; `None` if the proxy refuses the URL as malformed.
    pub path: Option<String>,
    /// The namespace that owns this very host name or wildcard.
    pub owner: Option<String>,
    /// Why the namespace of the request may not serve the host, with the remedy.
    pub refusal: Option<String>,
    /// For a refused name without an owner: the namespaces whose Gateways give it to their routes.
    pub inviters: Vec<String>,
    /// `KIND/NAMESPACE/NAME/LISTENER`; `None` if no listener of a Gateway takes the host.
    pub listener: Option<String>,
    /// `None` if the listener takes any bytes.
    pub expects_tls: Option<bool>,
    /// `None` unless the proxy ends TLS.
    pub certificate: Option<ServedCertificate>,
    pub rule: Option<MatchedRule>,
}

impl Routing {
    /// The resource and the key of the Gateway or ListenerSet that has the listener.
    pub fn listener_owner(&self) -> Option<(String, Key)> {
        let mut parts = self.listener.as_deref()?.split('/');
        let resource = format!("{}s", parts.next()?.to_lowercase());
        Some((resource, Key::namespaced(parts.next()?, parts.next()?)))
    }
}

/// The certificate that clients get for a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServedCertificate {
    /// It is the proxy's self-signed one, and the other fields are empty.
    pub is_fallback: bool,
    pub covers_host: bool,
    pub names: Vec<String>,
    /// In seconds since 1970, as is `not_after`.
    pub not_before: i64,
    pub not_after: i64,
}

/// The rule that takes a request. A user who may not get its object sees only `namespace`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MatchedRule {
    pub kind: String,
    pub resource: String,
    pub namespace: String,
    pub name: String,
    /// Empty for a default backend.
    pub path: String,
    /// Empty if the rule redirects.
    pub backends: Vec<RuleBackend>,
    /// Why the proxy itself answers some or all requests with 5xx.
    pub error: Option<String>,
    pub redirects_to_https: bool,
    /// The rule checks the client's address or credentials.
    pub is_guarded: bool,
}

/// A Service that a rule leads to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleBackend {
    pub namespace: String,
    pub name: String,
    /// A name or a number; `None` for the canary of an Ingress.
    pub port: Option<String>,
}

/// The tags that a repository of pushed images has in one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushedTags {
    pub namespace: String,
    pub tags: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_accepts_only_its_protocol_port_and_addresses() {
        let pod = SocketAddr::from(([10, 244, 0, 5], 80));
        for (protocol, bound, ipv6_only, accepts) in [
            ("TCP", "0.0.0.0:80", false, true),
            ("TCP", "10.244.0.5:80", false, true),
            ("TCP", "[::]:80", false, true),
            ("TCP", "[::]:80", true, false),
            ("TCP", "127.0.0.1:80", false, false),
            ("TCP", "0.0.0.0:81", false, false),
            ("UDP", "0.0.0.0:80", false, false),
        ] {
            let bound: SocketAddr = bound.parse().unwrap();
            let protocol = protocol.to_owned();
            let socket =
                ListeningSocket { protocol, port: bound.port(), address: bound.ip(), ipv6_only };
            assert_eq!(socket.accepts("TCP", pod), accepts, "{socket:?}");
        }
    }

    #[test]
    fn a_failure_of_a_later_release_can_be_read() {
        let failure: RouteFailure = serde_json::from_str(r#"{"reason":"New","new":1}"#).unwrap();
        assert_eq!(failure.reason, FailureReason::Other);
    }
}
