//! The findings about connections that NetworkPolicies drop, with a policy that allows them. Pure.
//!
//! The remedy is a new policy. A rule added to a default-deny would open all pods that it selects.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use object_model::{HasFamily as _, IpFamily, IpRange, Key, Object, cluster_dns};
use serde_json::{Value, json};

use super::remedy::workload_or_pod;
use super::{Finding, Step};
use crate::network_policy::{self, Connection, Peer, Verdict};
use crate::{items, list, namespace, pod_ips};

const NAMESPACE_LABEL: &str = "kubernetes.io/metadata.name";

/// What decides about the connections between some namespaces.
#[derive(Default)]
pub struct Network {
    pub policies: Vec<Object>,
    /// A namespace that is missing here is taken to have no labels of its own.
    pub namespaces: Arc<[Object]>,
}

impl Network {
    fn namespace(&self, name: &str) -> Object {
        self.namespaces.iter().find(|it| it.name() == name).cloned().unwrap_or_else(|| {
            let metadata = json!({"name": name, "labels": {NAMESPACE_LABEL: name}});
            Object::from_value(json!({"metadata": metadata})).expect("it is a JSON object")
        })
    }

    fn check(
        &self,
        client: &Object,
        server: Peer<'_>,
        family: IpFamily,
        protocol: &str,
        port: u16,
    ) -> Verdict {
        let own = self.namespace(namespace(client));
        let client = Peer::Pod { pod: client, namespace: &own };
        network_policy::check(
            &self.policies,
            &Connection { client, server, family, protocol, port },
        )
    }

    pub(super) fn between(
        &self,
        client: &Object,
        server: &Object,
        family: IpFamily,
        protocol: &str,
        port: u16,
    ) -> Verdict {
        let other = self.namespace(namespace(server));
        self.check(client, Peer::Pod { pod: server, namespace: &other }, family, protocol, port)
    }

    /// One finding for each end whose policies drop the connection.
    pub(super) fn dropped(
        &self,
        client: &Object,
        server: &Object,
        family: IpFamily,
        protocol: &str,
        port: u16,
    ) -> Vec<Finding> {
        let Verdict { egress, ingress } = self.between(client, server, family, protocol, port);
        let what = format!(
            "from {} to port {port} of {}",
            workload_or_pod(client),
            workload_or_pod(server)
        );
        let ports = json!([{"protocol": protocol, "port": port}]);

        let mut findings = Vec::new();
        if !egress.is_empty() {
            let rule = json!({"to": [peer(server)], "ports": ports});
            let name = format!("to-{}-{port}", short_name(server));
            findings.push(finding(
                &egress,
                "egress",
                &what,
                &allow(client, "Egress", &name, &rule),
            ));
        }
        if !ingress.is_empty() {
            let rule = json!({"from": [peer(client)], "ports": ports});
            let name = format!("from-{}-{port}", short_name(client));
            let labels = format!(
                "No rule admits that port for a pod of namespace {} with the labels {}.",
                namespace(client),
                lasting_labels(client)
            );
            let command = allow(server, "Ingress", &name, &rule);
            findings.push(finding(&ingress, "ingress", &what, &command).with([labels]));
        }
        findings
    }

    /// For a TCP server that is no pod.
    pub(super) fn dropped_to(
        &self,
        client: &Object,
        address: IpAddr,
        port: u16,
    ) -> Option<Finding> {
        let verdict = self.check(client, Peer::Address(address), address.family(), "TCP", port);
        if verdict.is_allowed() {
            return None;
        }
        let block = json!({"ipBlock": {"cidr": IpRange::from(address)}});
        let rule = json!({"to": [block], "ports": [{"port": port}]});
        let name = format!("to-{address}-{port}").replace(':', "-");
        let command = allow(client, "Egress", &name, &rule);
        let what = format!("to {}", SocketAddr::new(address, port));
        Some(finding(&verdict.egress, "egress", &what, &command))
    }

    pub(super) fn dropped_dns(&self, client: &Object) -> Option<Finding> {
        // The server is in the subnet of its node's pods, so the pod's address can stand for it.
        let address = pod_ips(client)?.primary();
        let system = self.namespace(cluster_dns::NAMESPACE);
        let server = Peer::ClusterDns { namespace: &system, address };
        let verdict = self.check(client, server, address.family(), "UDP", cluster_dns::PORT);
        if verdict.is_allowed() {
            return None;
        }

        let to = json!({"namespaceSelector": {"matchLabels": {NAMESPACE_LABEL: system.name()}}});
        let ports = ["UDP", "TCP"].map(|it| json!({"protocol": it, "port": cluster_dns::PORT}));
        let command = allow(client, "Egress", "to-dns", &json!({"to": [to], "ports": ports}));
        let what = "to DNS (UDP port 53), so the pod resolves no name";
        Some(finding(&verdict.egress, "egress", what, &command))
    }
}

/// Whether one of these ingress rules can match a client that is no pod.
pub(super) fn admits_outside(rules: &[&Value]) -> bool {
    rules.iter().any(|rule| {
        let peers = items(&rule["from"]);
        peers.is_empty() || peers.iter().any(|peer| peer["ipBlock"].is_object())
    })
}

fn finding(policies: &[Key], direction: &str, what: &str, command: &str) -> Finding {
    let names = list(policies.iter().map(Key::to_string));
    let cause = format!("NetworkPolicy {names} denies {direction} {what}.");
    Finding::new(cause, format!("If that is not intended, allow it: {command}")).at(Step::Policy)
}

/// The command that creates a policy with one rule, for the pods that are like this one.
pub(super) fn allow(pod: &Object, policy_type: &str, purpose: &str, rule: &Value) -> String {
    let rules = policy_type.to_lowercase();
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": format!("{}-{purpose}", short_name(pod))},
        "spec": {
            "podSelector": {"matchLabels": lasting_labels(pod)},
            "policyTypes": [policy_type],
            rules: [rule],
        },
    });
    let create = advice::command!("create -f - -n {}", namespace(pod));
    format!("echo {} | {create}", advice::quote(&policy.to_string()))
}

fn short_name(pod: &Object) -> String {
    workload_or_pod(pod).rsplit('/').next().unwrap_or_default().to_owned()
}

fn peer(pod: &Object) -> Value {
    json!({
        "namespaceSelector": {"matchLabels": {NAMESPACE_LABEL: namespace(pod)}},
        "podSelector": {"matchLabels": lasting_labels(pod)},
    })
}

/// The labels that the pod's replicas and successors have too, or else all.
fn lasting_labels(pod: &Object) -> Value {
    let ends =
        ["-hash", "-generation", "-uid", "-index", "pod-name", "job-name", "version", "chart"];
    let mut labels = BTreeMap::from_iter(pod.labels());
    labels.retain(|key, _| !ends.iter().any(|end| key.ends_with(end)));
    if labels.is_empty() {
        labels.extend(pod.labels());
    }
    json!(labels)
}
