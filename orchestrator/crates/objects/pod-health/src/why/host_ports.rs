//! Whether a port of a node leads to a program: a pod's host port, or a Service's node port. Pure.

use std::net::IpAddr;

use object_model::{HasFamily as _, Object};
use serde_json::{Value, json};

use super::policy::admits_outside;
use super::remedy::{change_container, edit, edit_pod, patch, workload_of, workload_or_pod};
use super::sockets::{Listening, UNPROVEN_PORT, port_number};
use super::{Address, Callee, Explanation, Finding, Step};
use crate::network_policy::{admitting_rules, isolating_ingress, protocol_of};
use crate::{
    Facts, containers, field, has_ended, is_ready, items, list, namespace, pod_family, text,
};

/// Each port that has a `hostPort`, after its container. An init container has ended, unless it is
/// a sidecar.
pub(super) fn declared(pod: &Object) -> Vec<(&Value, &Value)> {
    let mut found: Vec<(&Value, &Value)> = Vec::new();
    for container in containers(pod) {
        let is_init = pod.items("/spec/initContainers").contains(container);
        if !is_init || container["restartPolicy"] == "Always" {
            found.extend(items(&container["ports"]).iter().map(|port| (container, port)));
        }
    }
    found.retain(|(_, port)| port["hostPort"].as_u64() > Some(0));
    found
}

/// Compares the host ports of a ready pod with its policies and its sockets.
pub(super) fn examine(pod: &Object, facts: &Facts, explanation: &mut Explanation) {
    let ports = declared(pod);
    let mut closed = Vec::new();
    for &(container, port) in &ports {
        let protocol = protocol_of(port);
        let Some(number) = port_number(pod, &port["containerPort"], protocol) else { continue };
        explanation.extend(isolated(pod, facts, port, number));

        let subject = format!("host port {} of {}", port["hostPort"], workload_or_pod(pod));
        let host_ip = text(&port["hostIP"]).parse().ok();
        let family = host_ip.map_or_else(|| pod_family(pod), IpAddr::family);
        let listening = match &facts.sockets {
            Some(sockets) if protocol != "SCTP" => Listening { pod, sockets, family },
            _ => {
                explanation.unchecked.push(format!("the socket behind {subject}"));
                continue;
            }
        };
        if listening.accepts(protocol, number) {
            explanation.pass(Step::Socket, format!("{subject} leads to the open port {number}"));
        } else {
            closed.push(not_listening(listening, container, port, number));
        }
    }

    // Charts list ports that are switched off. With hostNetwork each listed port becomes a host
    // port, also one that is meant only for the node itself.
    let may_be_unused = closed.len() < ports.len() || pod.flag("/spec/hostNetwork");
    for finding in closed {
        let finding = if may_be_unused { finding.unproven(UNPROVEN_PORT) } else { finding };
        explanation.add(finding.at(Step::Socket));
    }
}

fn not_listening(
    listening: Listening<'_>,
    container: &Value,
    port: &Value,
    number: u16,
) -> Finding {
    let pod = listening.pod;
    let protocol = protocol_of(port);
    let remedy = if let Some(remedy) = listening.wrong_address(protocol, number) {
        edit_pod(pod, &remedy)
    } else if items(&container["ports"]).len() == 1
        && !pod.flag("/spec/hostNetwork")
        && let Some(open) = listening.only_port(protocol)
    {
        // A patch finds a port by its containerPort, so the old entry has to be deleted.
        let mut mended = port.clone();
        mended["containerPort"] = json!(open);
        let ports = json!([{"$patch": "delete", "containerPort": number}, mended]);
        let what = format!("Set containerPort to {open}");
        change_container(pod, text(&container["name"]), &what, "ports", &ports)
    } else {
        edit_pod(pod, "Give containerPort and protocol the values that the program listens on")
    };

    let cause = format!(
        "Its host port {} leads to {protocol} port {number}, where it refuses connections.",
        port["hostPort"]
    );
    let mut finding = Finding::new(cause, remedy).with([listening.sentence()]);
    finding.remedies.extend(stop_old_pods_first(pod));
    finding
}

/// A Deployment's rolling update starts a new pod while the old one still holds the host port.
pub(super) fn stop_old_pods_first(pod: &Object) -> Option<String> {
    let workload = workload_of(pod).filter(|name| name.starts_with("deployment/"))?;
    let change = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}});
    let command = advice::command!("patch {} -n {} -p {}", workload, namespace(pod), change);
    Some(format!("If a roll-out waits for the host port, let it stop old pods first: {command}"))
}

fn isolated(pod: &Object, facts: &Facts, port: &Value, number: u16) -> Option<Finding> {
    let policies = isolating_ingress(&facts.network.policies, pod);
    let first = *policies.first()?;
    let rules = admitting_rules(&policies, pod, protocol_of(port), number);
    if admits_outside(&rules) {
        return None;
    }

    let cause = format!(
        "NetworkPolicy {} closes its host port {} to clients outside the cluster.",
        list(policies.iter().map(|policy| policy.name())),
        port["hostPort"]
    );
    let remedy = format!("If they should pass, add an ipBlock for port {number}: {}", edit(first));
    Some(Finding::doubt(cause, remedy).at(Step::Policy))
}

/// Whether a host is the name or an address of a node.
pub fn is_node_address(node: &Object, host: &str) -> bool {
    node.name() == host || node.items("/status/addresses").iter().any(|it| it["address"] == host)
}

/// For an address whose port is the host port of one of `pods`. `node` has that address, if known.
pub fn of_host_port(
    address: &Address,
    node: Option<&Object>,
    pods: &[Object],
) -> Option<Explanation> {
    let wanted = address.port?;
    let holders = Vec::from_iter(pods.iter().filter(|pod| {
        !has_ended(pod) && declared(pod).iter().any(|(_, port)| port["hostPort"] == wanted)
    }));
    let local = holders.iter().find(|pod| match node {
        Some(node) => field(pod, "/spec/nodeName") == node.name(),
        None => {
            field(pod, "/status/hostIP") == address.host
                || pod.items("/status/hostIPs").iter().any(|entry| entry["ip"] == address.host)
        }
    });
    let pod = *local.or_else(|| holders.first())?;

    let headline = format!("Port {wanted} is a host port of Pod {}", pod.key());
    let mut explanation = Explanation::new(&headline, Vec::new(), false);
    explanation.blockers.push(pod.clone());
    if local.is_none()
        && let Some(own) = pod.text("/spec/nodeName")
    {
        if let Some(node) = node {
            let cause = format!("The pod is on node {own}, not on {}.", node.name());
            let remedy = format!("Call node {own}, or use a Service of type NodePort.");
            explanation.add(Finding::new(cause, remedy).at(Step::Listener));
        } else {
            explanation.unchecked.push(format!("whether {} leads to node {own}", address.host));
        }
    }
    Some(explanation)
}

/// Checks that the node at `host` forwards the Service's node port or load balancer.
pub fn at_node(host: &str, node: Option<&Object>, callee: &Callee, explanation: &mut Explanation) {
    let service = &callee.service;
    let ready = callee.pods.iter().filter(|pod| is_ready(pod));
    let mut serving = Vec::from_iter(ready.map(|pod| field(pod, "/spec/nodeName")));
    serving.sort_unstable();
    serving.dedup();
    let is_local = field(service, "/spec/externalTrafficPolicy") == "Local" && !serving.is_empty();

    let Some(node) = node else {
        let nodes = if is_local { format!("node {}", list(serving)) } else { "a node".to_owned() };
        explanation.unchecked.push(format!("whether {host} leads to {nodes}"));
        return;
    };
    if is_local && !serving.contains(&node.name()) {
        let cause = format!(
            "Node {} has none of its ready pods, so externalTrafficPolicy Local drops the request.",
            node.name()
        );
        let command = patch(service, &json!({"externalTrafficPolicy": "Cluster"}));
        let finding = Finding::new(cause, format!("Call a node that has one: {}.", list(serving)))
            .or(format!("Or let all nodes forward, which hides the clients' addresses: {command}"));
        explanation.add(finding.at(Step::Endpoints));
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use object_model::observed::ListeningSocket;

    use super::*;
    use crate::why::observed_tests::{NOW, network, pod, says};
    use crate::why::related::tests::object;
    use crate::why::{Level, explain, needs};

    fn web() -> Object {
        let owner = json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-1", "uid": "u",
            "controller": true,
        });
        let ports = json!([{"containerPort": 80, "hostPort": 8102}]);
        let mut web = pod("web");
        web.set("/metadata/ownerReferences", vec![owner]);
        web.set("/metadata/labels/pod-template-hash", "1");
        web.set("/spec/containers", json!([{"name": "c", "ports": ports}]));
        web
    }

    #[test]
    fn a_host_port_needs_a_socket_and_an_open_policy() {
        assert!(needs(&web(), &Facts::default(), NOW).sockets);
        for (address, port, policy, level, part) in [
            ([0_u8; 4], 80, "", Level::Clear, ""),
            ([0; 4], 8080, "", Level::Fault, r#"{"containerPort":8080,"hostPort":8102}"#),
            ([0; 4], 8080, "", Level::Fault, "Recreate"),
            ([127, 0, 0, 1], 80, "", Level::Fault, "listen on 0.0.0.0:80"),
            ([0; 4], 80, "policyTypes: [Ingress]", Level::Doubt, "closes its host port 8102"),
            ([0; 4], 80, "policyTypes: [Ingress], ingress: [{}]", Level::Clear, ""),
        ] {
            let address = IpAddr::from(address);
            let socket =
                ListeningSocket { protocol: "TCP".into(), port, address, ipv6_only: false };
            let mut facts = Facts { sockets: Some(vec![socket]), ..Facts::default() };
            if !policy.is_empty() {
                facts.network = network(policy);
            }
            says(&explain(&web(), &facts, NOW), level, part);
        }
    }

    #[test]
    fn host_ports_and_local_node_ports_answer_only_on_the_node_of_their_pod() {
        let service = object("Service", "web", "spec: {externalTrafficPolicy: Local}");
        let callee = Callee { service, hostname: None, pods: vec![web()], slices: Vec::new() };
        for (name, level) in [("a", Level::Clear), ("b", Level::Fault)] {
            let node = object("Node", name, "spec: {}");
            let address = Address { host: name.to_owned(), port: Some(8102) };
            let found = of_host_port(&address, Some(&node), &callee.pods).expect("a host port");
            says(&found, level, "Pod ns/web");

            let mut explanation = Explanation::default();
            at_node(name, Some(&node), &callee, &mut explanation);
            says(&explanation, level, "");
        }
    }
}
