//! Whether the pods of a Service listen on its target ports. Pure.

use std::collections::BTreeSet;

use object_model::observed::Sockets;
use object_model::{IpFamily, Object};
use serde_json::{Value, json};

use super::Related;
use crate::network_policy::protocol_of;
use crate::why::remedy::{edit, edit_pod, only, patch, workload_or_pod};
use crate::why::sockets::{Listening, UNPROVEN_PORT, target_number, target_of};
use crate::why::{Explanation, Finding, Level, Step};
use crate::{containers, field, is_ready, items, list, service_family, text};

pub(super) fn examine(
    service: &Object,
    pods: &[&Object],
    related: &Related,
    explanation: &mut Explanation,
) {
    let family = service_family(service);
    let mut observed = Vec::new();
    for &pod in pods.iter().filter(|pod| is_ready(pod)) {
        match related.sockets.get(pod.uid()) {
            Some(Sockets::Listening(sockets)) => observed.push(Listening { pod, sockets, family }),
            Some(Sockets::Unknown(why)) => explanation.unchecked.push(format!("sockets ({why})")),
            None => explanation.unchecked.push(format!("the sockets behind {}", service.key())),
        }
    }

    let ports = service.items("/spec/ports");
    let mut findings = Vec::new();
    for port in ports {
        let is_resolved = pods.iter().any(|pod| target_number(pod, port).is_some());
        if !is_resolved || observed.is_empty() || protocol_of(port) == "SCTP" {
            findings.extend(undeclared(service, port, pods));
        } else if let Some(finding) = not_listening(service, port, &observed) {
            findings.push(finding);
        } else {
            let result = format!("the pods of {} listen on {}", service.key(), target_of(port));
            explanation.pass(Step::Socket, result);
            explanation.extend(closed_in_second_family(service, port, &observed));
        }
    }

    // Charts list ports that are switched off, and a headless Service may exist only for its names.
    let may_be_unused = findings.len() < ports.len() || field(service, "/spec/clusterIP") == "None";
    for finding in findings {
        let finding = if may_be_unused { finding.unproven(UNPROVEN_PORT) } else { finding };
        explanation.add(finding.at(Step::Socket));
    }
}

/// A program that listens on `0.0.0.0` serves only half of a dual-stack Service. That is no certain
/// fault, because most clients then try the other address.
fn closed_in_second_family(
    service: &Object,
    port: &Value,
    observed: &[Listening<'_>],
) -> Option<Finding> {
    let family = IpFamily::from_name(text(service.items("/spec/ipFamilies").get(1)?))?;
    let observed = Vec::from_iter(observed.iter().map(|&first| Listening { family, ..first }));
    let finding = not_listening(service, port, &observed)?;
    Some(
        finding
            .with([format!("This concerns only {family}.")])
            .rated(Level::Doubt)
            .at(Step::Socket),
    )
}

fn not_listening(service: &Object, port: &Value, observed: &[Listening<'_>]) -> Option<Finding> {
    let protocol = protocol_of(port);
    // A pod that lacks the named port is no endpoint.
    let endpoints = observed.iter().filter_map(|it| Some((*it, target_number(it.pod, port)?)));
    let (good, bad): (Vec<_>, Vec<_>) =
        endpoints.partition(|(listening, number)| listening.accepts(protocol, *number));
    let &(listening, number) = bad.first()?;
    let pod = listening.pod;
    let workload = workload_or_pod(pod);

    let other_protocol = if protocol == "TCP" { "UDP" } else { "TCP" };
    let mut guess = None;
    let remedy = if let Some(remedy) = listening.wrong_address(protocol, number) {
        edit_pod(pod, &remedy)
    } else if !good.is_empty() && good.iter().all(|(it, _)| workload_or_pod(it.pod) != workload) {
        format!("If {workload} does not belong to it, narrow the selector: {}", edit(service))
    } else if listening.accepts(other_protocol, number) {
        let command = set_field(service, port, "protocol", &json!(other_protocol));
        format!("Set its protocol to {other_protocol}: {command}")
    } else if good.is_empty()
        && let Some(other) = listening.only_port(protocol)
    {
        format!(
            "Set targetPort to {other}: {}",
            set_field(service, port, "targetPort", &json!(other))
        )
    } else {
        guess = Some("the program is only slow to start, and needs a readinessProbe.");
        format!("Make the program listen on port {number}, or change targetPort: {}", edit(service))
    };

    let which = if good.is_empty() { "its pods" } else { "some of its pods" };
    let cause = format!(
        "Its port {} leads to {protocol} port {number}, where {which} refuse connections.",
        port["port"]
    );
    let by_name = target_of(port).as_str().map(|it| format!("That is the containerPort {it}."));
    Some(Finding::new(cause, remedy).with(by_name).with([listening.sentence()]).guessing(guess))
}

/// A name must be that of a container's port. A number need not be declared, so it is suspect only
/// if the pods declare others.
fn undeclared(service: &Object, port: &Value, pods: &[&Object]) -> Option<Finding> {
    let target = target_of(port);
    let declared = pods.iter().flat_map(|pod| containers(pod)).flat_map(|it| items(&it["ports"]));
    let declared = Vec::from_iter(declared);
    let is_target = |it: &&Value| {
        it["containerPort"] == *target
            || (it["name"] == *target && protocol_of(it) == protocol_of(port))
    };
    if declared.iter().any(is_target) || (target.is_number() && declared.is_empty()) {
        return None;
    }

    let names = BTreeSet::from_iter(declared.iter().map(|port| match text(&port["name"]) {
        "" => port["containerPort"].to_string(),
        name => format!("{} ({name})", port["containerPort"]),
    }));
    let numbers =
        BTreeSet::from_iter(declared.iter().filter_map(|it| it["containerPort"].as_u64()));
    let command = match only(numbers) {
        Some(number) => set_field(service, port, "targetPort", &json!(number)),
        None => edit(service),
    };

    let cause = format!(
        "Its port {} leads to {target}, which no container declares for {}.",
        port["port"],
        protocol_of(port)
    );
    let details = (!names.is_empty()).then(|| format!("They declare {}.", list(&names)));
    let remedy = format!("Set targetPort to a port that the pods listen on: {command}");
    let finding = Finding::new(cause, remedy).with(details);
    if target.is_number() {
        return Some(finding.unproven("the pods listen only on the ports that they declare."));
    }
    Some(finding)
}

/// A patch finds a port by its number, so it cannot tell two protocols apart.
fn set_field(service: &Object, port: &Value, name: &str, value: &Value) -> String {
    match only(service.items("/spec/ports").iter().filter(|it| it["port"] == port["port"])) {
        Some(_) => patch(service, &json!({"ports": [{"port": port["port"], name: value}]})),
        None => edit(service),
    }
}
