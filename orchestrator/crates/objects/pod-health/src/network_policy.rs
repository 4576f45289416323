//! Whether NetworkPolicies allow a connection, and which of them drop it. Pure.
//!
//! The crate `proxy` enforces policies, and has a test that compares its rules with [`check`].

use std::collections::BTreeMap;
use std::net::IpAddr;

use object_model::{IpFamily, IpRange, Key, LabelSelector, Object, cluster_dns};
use serde_json::Value;

use crate::{field, items, pod_ips, text};

/// The client or the server of a connection.
#[derive(Debug, Clone, Copy)]
pub enum Peer<'a> {
    /// A pod and its Namespace. With `hostNetwork` it counts as its node, which is taken for no master.
    Pod { pod: &'a Object, namespace: &'a Object },
    /// A client on a master, such as the reverse proxy or the API server. No policy stops it.
    Master,
    /// The built-in DNS server, with the Namespace `kube-system` and its address on the node.
    ClusterDns { namespace: &'a Object, address: IpAddr },
    /// An address that is no pod's.
    Address(IpAddr),
}

/// A connection after a Service's address and port have been translated to those of its endpoint.
#[derive(Debug, Clone, Copy)]
pub struct Connection<'a> {
    pub client: Peer<'a>,
    pub server: Peer<'a>,
    /// Decides which address of a dual-stack pod an `ipBlock` must contain.
    pub family: IpFamily,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: &'a str,
    pub port: u16,
}

/// The policies that drop a connection. One more rule in any policy of a list would empty that list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The policies that isolate the client, if none of them allows the connection.
    pub egress: Vec<Key>,
    /// The policies that isolate the server, if none of them allows the connection.
    pub ingress: Vec<Key>,
}

impl Verdict {
    pub fn is_allowed(&self) -> bool {
        self.egress.is_empty() && self.ingress.is_empty()
    }
}

/// The names that one direction has in a policy.
struct Direction {
    policy_type: &'static str,
    rules: &'static str,
    peers: &'static str,
}

const EGRESS: Direction = Direction { policy_type: "Egress", rules: "/spec/egress", peers: "to" };
const INGRESS: Direction =
    Direction { policy_type: "Ingress", rules: "/spec/ingress", peers: "from" };

/// `policies` must include all of the client's namespace and all of the server's.
pub fn check(policies: &[Object], connection: &Connection<'_>) -> Verdict {
    if connection.is_exempt() {
        return Verdict::default();
    }
    Verdict {
        egress: connection.dropped_by(policies, &EGRESS, connection.client, connection.server),
        ingress: connection.dropped_by(policies, &INGRESS, connection.server, connection.client),
    }
}

/// The policies that limit the connections to a pod.
pub fn isolating_ingress<'a>(policies: &'a [Object], pod: &Object) -> Vec<&'a Object> {
    policies.iter().filter(|policy| isolates(policy, &INGRESS, pod)).collect()
}

/// The policies that limit the connections from a pod.
pub(crate) fn isolating_egress<'a>(policies: &'a [Object], pod: &Object) -> Vec<&'a Object> {
    policies.iter().filter(|policy| isolates(policy, &EGRESS, pod)).collect()
}

/// The ingress rules that open a port of a pod, to whichever clients they name.
pub(crate) fn admitting_rules<'a>(
    policies: &[&'a Object],
    pod: &Object,
    protocol: &str,
    port: u16,
) -> Vec<&'a Value> {
    let rules = policies.iter().copied().flat_map(|policy| policy.items(INGRESS.rules));
    let has_name = |name: &str| has_named_port(pod, name, protocol, port);
    rules.filter(|rule| opens_port(rule, protocol, port, has_name)).collect()
}

/// `has_name` says whether the server calls the port by a name.
fn opens_port(rule: &Value, protocol: &str, port: u16, has_name: impl Fn(&str) -> bool) -> bool {
    let covers = |entry: &Value| match entry["port"].as_str() {
        Some(name) => has_name(name),
        None => entry["port"].as_u64().is_none_or(|first| {
            (first..=entry["endPort"].as_u64().unwrap_or(first)).contains(&u64::from(port))
        }),
    };
    let entries = items(&rule["ports"]);
    entries.is_empty() || entries.iter().any(|it| protocol_of(it) == protocol && covers(it))
}

fn has_named_port(pod: &Object, name: &str, protocol: &str, number: u16) -> bool {
    let init_containers = pod.items("/spec/initContainers").iter();
    let sidecars = init_containers.filter(|container| container["restartPolicy"] == "Always");
    let containers = sidecars.chain(pod.items("/spec/containers"));
    containers.flat_map(|container| items(&container["ports"])).any(|port| {
        port["name"] == name && port["containerPort"] == number && protocol_of(port) == protocol
    })
}

impl Connection<'_> {
    /// A master reaches every pod, a node its own pods, and a pod itself.
    fn is_exempt(&self) -> bool {
        match (self.client, self.server) {
            (Peer::Master, _) => true,
            (Peer::Pod { pod: client, .. }, Peer::Pod { pod: server, .. }) => {
                let is_local = field(client, "/spec/nodeName") == field(server, "/spec/nodeName");
                client.key() == server.key() || (is_local && client.flag("/spec/hostNetwork"))
            }
            _ => false,
        }
    }

    fn dropped_by(
        &self,
        policies: &[Object],
        direction: &Direction,
        subject: Peer<'_>,
        other: Peer<'_>,
    ) -> Vec<Key> {
        let Some(pod) = subject.selectable_pod() else { return Vec::new() };

        let mut isolating = Vec::new();
        for policy in policies.iter().filter(|policy| isolates(policy, direction, pod)) {
            let allows = |rule: &Value| {
                let peers = items(&rule[direction.peers]);
                (peers.is_empty()
                    || peers.iter().any(|peer| other.matches(peer, policy, self.family)))
                    && opens_port(rule, self.protocol, self.port, |name| self.port_has_name(name))
            };
            if policy.items(direction.rules).iter().any(allows) {
                return Vec::new();
            }
            isolating.push(policy.key());
        }
        isolating
    }

    fn port_has_name(&self, name: &str) -> bool {
        if let Peer::ClusterDns { .. } = self.server {
            return matches!((self.protocol, name), ("UDP", "dns") | ("TCP", "dns-tcp"));
        }
        let pod = self.server.selectable_pod();
        pod.is_some_and(|pod| has_named_port(pod, name, self.protocol, self.port))
    }
}

impl<'a> Peer<'a> {
    /// The pod, unless it is in its node's network, where no selector applies.
    fn selectable_pod(self) -> Option<&'a Object> {
        match self {
            Self::Pod { pod, .. } if !pod.flag("/spec/hostNetwork") => Some(pod),
            _ => None,
        }
    }

    fn address(self, family: IpFamily) -> Option<IpAddr> {
        match self {
            Self::Pod { pod, .. } => pod_ips(pod)?.get(family),
            Self::ClusterDns { address, .. } | Self::Address(address) => Some(address),
            Self::Master => None,
        }
    }

    /// Whether an entry of a rule's `from` or `to` stands for this peer.
    fn matches(self, entry: &Value, policy: &Object, family: IpFamily) -> bool {
        if entry["ipBlock"].is_object() {
            let address = self.address(family);
            return address.is_some_and(|address| is_in_block(address, &entry["ipBlock"]));
        }

        let pods = selector(&entry["podSelector"]);
        let (namespace, has_labels) = match self {
            Self::Pod { namespace, .. } => {
                (namespace, self.selectable_pod().is_some_and(|pod| pods.matches(pod)))
            }
            Self::ClusterDns { namespace, .. } => {
                let labels = BTreeMap::from([("k8s-app".to_owned(), cluster_dns::NAME.to_owned())]);
                (namespace, pods.matches_map(&labels))
            }
            Self::Master | Self::Address(_) => return false,
        };
        let is_in_namespace = match &entry["namespaceSelector"] {
            Value::Null => policy.namespace() == Some(namespace.name()),
            namespaces => selector(namespaces).matches(namespace),
        };
        has_labels && is_in_namespace
    }
}

fn isolates(policy: &Object, direction: &Direction, pod: &Object) -> bool {
    policy.namespace() == pod.namespace()
        && !pod.flag("/spec/hostNetwork")
        && policy.items("/spec/policyTypes").iter().any(|it| text(it) == direction.policy_type)
        && policy.get("/spec/podSelector").is_none_or(|pods| selector(pods).matches(pod))
}

/// An absent selector selects all. Validation has refused the malformed ones.
fn selector(json: &Value) -> LabelSelector {
    LabelSelector::from_json(json).unwrap_or_default()
}

fn is_in_block(address: IpAddr, block: &Value) -> bool {
    let contains =
        |cidr: &Value| IpRange::lenient(text(cidr)).is_some_and(|it| it.contains(address));
    contains(&block["cidr"]) && !items(&block["except"]).iter().any(contains)
}

pub(crate) fn protocol_of(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}
