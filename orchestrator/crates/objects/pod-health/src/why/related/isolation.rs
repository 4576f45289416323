//! Whether NetworkPolicies keep a Service from its clients. Pure.
//!
//! A policy is there to drop connections. It is an obstacle only if it drops those of a pod that
//! names the Service, or leaves the Service without any client.

use std::collections::BTreeSet;

use object_model::Object;
use serde_json::{Value, json};

use super::{Related, leads_to};
use crate::network_policy::{admitting_rules, isolating_ingress, protocol_of};
use crate::why::address::called_by;
use crate::why::calls::UNPROVEN_CALL;
use crate::why::policy::{admits_outside, allow};
use crate::why::remedy::{edit, workload_or_pod};
use crate::why::sockets::target_number;
use crate::why::{Explanation, Finding, Step};
use crate::{field, has_ended, items, list, namespace, service_family};

/// `server` stands for all pods of the Service.
pub(super) fn examine(
    service: &Object,
    server: &Object,
    related: &Related,
    explanation: &mut Explanation,
) {
    let Some(network) = &related.network else { return };
    let policies = isolating_ingress(&network.policies, server);
    let ports = service.items("/spec/ports").iter();
    let ports =
        Vec::from_iter(ports.filter_map(|it| Some((protocol_of(it), target_number(server, it)?))));
    let Some(&(protocol, number)) = ports.first() else { return };
    let Some(&first) = policies.first() else {
        explanation
            .pass(Step::Policy, format!("no NetworkPolicy isolates the pods of {}", service.key()));
        return;
    };

    let family = service_family(service);
    let mut admitted = BTreeSet::new();
    let mut seen = BTreeSet::new();
    for client in related.clients.iter().filter(|pod| !has_ended(pod) && pod.uid() != server.uid())
    {
        let name = workload_or_pod(client);
        if !seen.insert((namespace(client), name.clone())) || client.flag("/spec/hostNetwork") {
            continue;
        }
        if ports
            .iter()
            .any(|it| network.between(client, server, family, it.0, it.1).ingress.is_empty())
        {
            admitted.insert(name);
        } else if calls(client, service) && name != workload_or_pod(server) {
            let dropped = network.dropped(client, server, family, protocol, number);
            explanation.extend(dropped.into_iter().map(|finding| finding.unproven(UNPROVEN_CALL)));
        }
    }

    // No policy stops the reverse proxy.
    let is_routed = related.routes.iter().any(|route| leads_to(route, service));
    if is_routed {
        admitted.insert("the reverse proxy".to_owned());
    }
    let rules =
        Vec::from_iter(ports.iter().flat_map(|it| admitting_rules(&policies, server, it.0, it.1)));
    let has_unseen_clients = rules.iter().any(|rule| {
        let peers = items(&rule["from"]);
        let has = |field: &str| peers.iter().any(|peer| peer[field].is_object());
        let is_beyond_view = related.clients.is_empty() || has("namespaceSelector");
        peers.is_empty() || has("ipBlock") || (is_beyond_view && !related.has_all_clients)
    });
    if has_unseen_clients {
        admitted.insert("the clients that its rules name".to_owned());
    }

    let names = list(policies.iter().map(|policy| policy.name()));
    let with_rules = policies.iter().find(|it| !it.items("/spec/ingress").is_empty());
    if !admitted.is_empty() {
        let result = format!("{names} admits to {} only {}", service.key(), list(admitted));
        explanation.pass(Step::Policy, result);
        if !is_routed {
            explanation.extend(closed_to_outside(&names, service, &rules));
        }
    } else if rules.is_empty() {
        let hint = "A rule must name the port of the pods, not that of the Service.";
        explanation.add(
            closed(&names, server, protocol, number).with(with_rules.is_some().then_some(hint)),
        );
    } else {
        let cause = format!("NetworkPolicy {names} admits only clients that do not exist now.");
        let details = rules.iter().map(|rule| format!("No pod matches {}.", rule["from"]));
        let command = edit(with_rules.copied().unwrap_or(first));
        let remedy =
            format!("Label the clients and their namespace, or correct the rule: {command}");
        explanation.add(Finding::doubt(cause, remedy).with(details).at(Step::Policy));
    }
}

fn closed(policies: &str, server: &Object, protocol: &str, port: u16) -> Finding {
    let rule =
        json!({"from": [{"podSelector": {}}], "ports": [{"protocol": protocol, "port": port}]});
    let command = allow(server, "Ingress", &format!("from-namespace-{port}"), &rule);
    Finding::new(
        format!(
            "NetworkPolicy {policies} denies all ingress to {protocol} port {port} of its pods."
        ),
        format!("To admit the pods of this namespace: {command}"),
    )
    .at(Step::Policy)
}

/// Selectors match only pods, and not the clients of a node port or a load balancer.
fn closed_to_outside(policies: &str, service: &Object, rules: &[&Value]) -> Option<Finding> {
    if admits_outside(rules) || !matches!(field(service, "/spec/type"), "NodePort" | "LoadBalancer")
    {
        return None;
    }
    let cause = format!("NetworkPolicy {policies} admits no client from outside the cluster.");
    Some(Finding::doubt(cause, "Add a rule with an ipBlock for those clients.").at(Step::Policy))
}

/// Whether the arguments or variables of a pod name the Service.
pub(super) fn calls(client: &Object, service: &Object) -> bool {
    called_by(client, &[], &[]).iter().any(|(address, _)| {
        address.cluster_names(namespace(client)).iter().any(|name| name.service == service.key())
    })
}
