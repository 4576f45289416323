//! Why the calls of a pod fail: its resolver, a missing Service or port, a NetworkPolicy. Pure.

use std::net::IpAddr;

use object_model::ip::join_host_port;
use object_model::{Key, Object};
use serde_json::{Value, json};

use super::address::{Address, Evidence, called_by, names_host};
use super::log::{Log, is_lookup_error, is_network_error};
use super::remedy::{change_pod, edit, edit_pod, is_similar, patch};
use super::sockets::{target_number, target_of};
use super::{Explanation, Finding, Level, Step};
use crate::network_policy::{isolating_egress, protocol_of};
use crate::{Facts, field, is_ready, list, pod_ips, service_family};

/// Charts set the addresses of features that are switched off.
pub(super) const UNPROVEN_CALL: &str = "the program needs this connection. Its settings have the address, but no error was seen for it.";

/// An address that a pod or a user calls, and what it leads to.
pub struct Call {
    pub address: Address,
    pub evidence: Evidence,
    pub destination: Destination,
}

pub enum Destination {
    /// No Service, or none that the user may read.
    Unknown,
    /// The Service does not exist. `others` are those of its namespace, and its namesakes elsewhere.
    Missing {
        service: Key,
        others: Vec<Key>,
    },
    Service(Box<Callee>),
}

pub struct Callee {
    pub service: Object,
    /// The first label of `POD.SERVICE`.
    pub hostname: Option<String>,
    pub pods: Vec<Object>,
    /// The EndpointSlices of a Service without a selector.
    pub slices: Vec<Object>,
}

pub(super) fn examine(pod: &Object, facts: &Facts, explanation: &mut Explanation) {
    let errors = Vec::from_iter(facts.logs.iter().flat_map(Log::errors));
    let has_network_error = errors.iter().any(|line| is_network_error(line));
    let mut findings = Vec::from_iter(service_link(pod, facts));

    let needs_dns = errors.iter().any(|line| is_lookup_error(line))
        || facts.calls.iter().any(|it| it.callee().is_some() && it.address.ip().is_none());
    let level = if has_network_error { Level::Fault } else { Level::Doubt };
    findings.extend(resolver(pod, facts, needs_dns).map(|finding| {
        finding.rated(if needs_dns || has_network_error { level } else { Level::Note })
    }));

    for call in &facts.calls {
        let is_failing = call.is_named_in(&errors);
        let is_unused = call.evidence == Evidence::SharedSetting && errors.is_empty();
        for finding in obstacles(pod, facts, call, has_network_error, explanation) {
            let finding = if is_failing { finding } else { finding.unproven(UNPROVEN_CALL) };
            let is_note = is_unused && !explanation.waits;
            findings.push(if is_note { finding.rated(Level::Note) } else { finding });
        }
    }

    let isolating = isolating_egress(&facts.network.policies, pod);
    if has_network_error && findings.is_empty() && !isolating.is_empty() {
        let names = list(isolating.iter().map(|policy| policy.name()));
        let cause = format!("Its calls fail, and NetworkPolicy {names} limits its egress.");
        findings.push(Finding::guess(cause, "no rule of the policy allows these calls."));
    }
    explanation.extend(findings.into_iter().map(|finding| finding.at(Step::Calls)));
}

/// What keeps a call from its destination. Adds to `explanation` what is to be examined next.
fn obstacles(
    pod: &Object,
    facts: &Facts,
    call: &Call,
    has_network_error: bool,
    explanation: &mut Explanation,
) -> Vec<Finding> {
    let has_only_shape = call.evidence == Evidence::Shape;
    if has_only_shape && call.callee().is_none() && call.address.ip().is_none() {
        return Vec::new();
    }
    if let Destination::Missing { service, .. } = &call.destination {
        explanation.missing_callees.push(service.clone());
    }

    let mut found = match call.reached() {
        Err(_) if has_only_shape && !has_network_error => Vec::new(),
        Err(finding) => vec![*finding],
        Ok(None) => {
            if !has_only_shape && !call.address.is_loopback() {
                explanation.unchecked.push(format!("calls to {}", call.address));
            }
            Vec::from_iter(beyond_services(pod, facts, call, has_network_error))
        }
        Ok(Some((callee, service))) => {
            let found = on_the_way(pod, facts, callee, &service);
            if found.is_empty() {
                let result = format!("{} leads to Service {}", call.address, service.key());
                explanation.pass(Step::Calls, result);
            }
            explanation.callees.push(service);
            found
        }
    };

    if is_foreign_and_only_logged(pod, facts, call) {
        let remedy = "Only its log names this address. If the call is intended, add a rule.";
        for finding in found.iter_mut().filter(|finding| finding.step == Step::Policy) {
            finding.remedies = vec![remedy.to_owned()];
        }
    }
    found
}

/// An error that quotes a variable which the kubelet has set. Programs take it for one of their own.
/// See <https://kubernetes.io/docs/concepts/services-networking/service/#environment-variables>.
fn service_link(pod: &Object, facts: &Facts) -> Option<Finding> {
    if pod.get("/spec/enableServiceLinks") == Some(&Value::Bool(false)) {
        return None;
    }

    let errors = facts.logs.iter().flat_map(Log::errors).filter(|line| !is_network_error(line));
    let (service, value) = facts.services.iter().find_map(|service| {
        let port = u16::try_from(service.items("/spec/ports").first()?["port"].as_u64()?).ok()?;
        let value = format!("tcp://{}", join_host_port(service.text("/spec/clusterIP")?, port));
        errors.clone().any(|line| line.contains(&value)).then_some((service.name(), value))
    })?;

    let variable = format!("{}_PORT", service.to_uppercase().replace('-', "_"));
    let cause = format!("Its error quotes {value}, which a service link has put into {variable}.");
    let off =
        change_pod(pod, "Or turn enableServiceLinks off", &json!({"enableServiceLinks": false}));
    let finding = Finding::doubt(cause, edit_pod(pod, &format!("Set {variable} yourself"))).or(off);
    Some(finding.with([format!("Each pod gets that variable for the Service {service}.")]))
}

/// Whoever gets a line into a log must not get a command that opens a way out of the namespace.
fn is_foreign_and_only_logged(pod: &Object, facts: &Facts, call: &Call) -> bool {
    let configured = called_by(pod, &facts.settings, &[]);
    call.callee().is_none_or(|callee| callee.service.namespace() != pod.namespace())
        && configured.iter().all(|(address, _)| address.host != call.address.host)
}

impl Call {
    pub fn callee(&self) -> Option<&Callee> {
        match &self.destination {
            Destination::Service(callee) => Some(callee),
            _ => None,
        }
    }

    /// Whether one of these errors says that the call fails, by its name or its IP address.
    fn is_named_in(&self, errors: &[&String]) -> bool {
        let host = match self.callee() {
            Some(callee) => field(&callee.service, "/spec/clusterIP"),
            None => &self.address.host,
        };
        self.evidence == Evidence::Failure
            || errors.iter().any(|line| is_network_error(line) && names_host(line, host))
    }

    /// The callee, and its Service with only the port that is called.
    pub(super) fn reached(&self) -> Result<Option<(&Callee, Object)>, Box<Finding>> {
        let address = &self.address;
        let callee: &Callee = match &self.destination {
            Destination::Unknown => return Ok(None),
            Destination::Missing { service, others } => {
                return Err(missing(address, service, others).into());
            }
            Destination::Service(callee) => callee,
        };
        if let Some(finding) = unknown_hostname(address, callee) {
            return Err(finding.into());
        }

        let mut service = callee.service.clone();
        let is_alias = field(&service, "/spec/type") == "ExternalName";
        if let Some(number) = address.port
            && !is_alias
        {
            service.set("/spec/ports", called_ports(address, number, callee)?);
        }
        Ok(Some((callee, service)))
    }
}

fn missing(address: &Address, service: &Key, others: &[Key]) -> Finding {
    let home = service.namespace.as_deref().unwrap_or_default();
    let (own, foreign): (Vec<&Key>, Vec<&Key>) =
        others.iter().partition(|other| other.namespace == service.namespace);
    let mut names: Vec<&str> = own.iter().map(|other| other.name.as_str()).collect();
    names.sort_by_key(|name| !is_similar(name, &service.name));

    let port = address.port.map_or_else(|| "PORT".to_owned(), |port| port.to_string());
    let expose = advice::command!(
        "expose deployment/NAME -n {} --name {} --port {}",
        home,
        service.name,
        port
    );
    let cause = format!("{address} is out of reach: the Service {service} does not exist.");
    let known = (!names.is_empty()).then(|| format!("The Services of {home} are {}.", list(names)));
    let finding = Finding::new(cause, format!("Correct the name, or create the Service: {expose}"))
        .with(known);
    if foreign.is_empty() {
        return finding;
    }

    // A namesake is as likely the same application in another stage.
    let namespaces = list(foreign.iter().filter_map(|other| other.namespace.as_deref()));
    finding
        .with([format!("Namespace {namespaces} has a Service of that name.")])
        .guessing(["it means the Service of another namespace, whose name is NAME.NAMESPACE."])
}

/// `POD.SERVICE` resolves only for a pod that has that hostname and subdomain.
fn unknown_hostname(address: &Address, callee: &Callee) -> Option<Finding> {
    let hostname = callee.hostname.as_deref()?;
    let name = callee.service.name();
    let is_label = |ip: IpAddr| ip.to_string().replace(['.', ':'], "-") == hostname;
    let is_named = |pod: &Object| {
        (field(pod, "/spec/hostname") == hostname && field(pod, "/spec/subdomain") == name)
            || pod_ips(pod).is_some_and(|addresses| addresses.iter().any(is_label))
    };
    if callee.pods.is_empty() || callee.pods.iter().any(is_named) {
        return None;
    }
    Some(Finding::new(
        format!(
            "{address} is out of reach: no pod has the hostname {hostname} and subdomain {name}."
        ),
        format!("Correct the name, or create the StatefulSet with serviceName: {name}."),
    ))
}

fn called_ports(
    address: &Address,
    number: u16,
    callee: &Callee,
) -> Result<Vec<Value>, Box<Finding>> {
    let service = &callee.service;
    let ports = service.items("/spec/ports");
    let called = Vec::from_iter(ports.iter().filter(|port| port["port"] == number).cloned());

    // Such a name resolves to the pods, so no port is translated.
    if field(service, "/spec/clusterIP") == "None" || callee.hostname.is_some() {
        let both = called.first().zip(callee.pods.first());
        return match both.and_then(|(port, pod)| target_number(pod, port)) {
            Some(target) if target != number => {
                let cause = format!(
                    "{address} is out of reach: a headless Service does not apply targetPort."
                );
                let finding = Finding::new(cause, format!("Call port {target}."));
                Err(finding.with([format!("Its pods have port {target}.")]).into())
            }
            _ if called.is_empty() => Ok(vec![json!({"port": number})]),
            _ => Ok(called),
        };
    }
    if !called.is_empty() {
        return Ok(called);
    }

    let cause =
        format!("{address} is out of reach: Service {} has no port {number}.", service.key());
    let remedy = match ports.iter().find(|port| *target_of(port) == number) {
        Some(port) => format!("Call its port {}. {number} is the port of its pods.", port["port"]),
        None => format!("Call one of its ports, or add this one: {}", edit(service)),
    };
    let numbers = list(ports.iter().map(|port| port["port"].to_string()));
    Err(Finding::new(cause, remedy).with([format!("It has {numbers}.")]).into())
}

/// What keeps a pod from the endpoints of `service`, which has only the called ports.
fn on_the_way(pod: &Object, facts: &Facts, callee: &Callee, service: &Object) -> Vec<Finding> {
    let servers = Vec::from_iter(callee.pods.iter().filter(|server| is_ready(server)));
    let node = field(pod, "/spec/nodeName");
    if field(service, "/spec/internalTrafficPolicy") == "Local"
        && !servers.iter().any(|server| field(server, "/spec/nodeName") == node)
    {
        let cause = format!(
            "Service {} has internalTrafficPolicy Local, and no ready pod on node {node}.",
            service.key()
        );
        let command = patch(service, &json!({"internalTrafficPolicy": "Cluster"}));
        return vec![Finding::new(cause, format!("Let it use all nodes: {command}"))];
    }

    let of_port = |port: &Value| {
        if let Some(&server) = servers.first() {
            let number = target_number(server, port)?;
            let family = service_family(service);
            return Some(facts.network.dropped(pod, server, family, protocol_of(port), number));
        }
        let slice = callee.slices.first()?;
        let address = slice.items("/endpoints").first()?["addresses"][0].as_str()?.parse().ok()?;
        let number = u16::try_from(target_of(port).as_u64()?).ok()?;
        Some(Vec::from_iter(facts.network.dropped_to(pod, address, number)))
    };
    // If the port of the call is not known, any open one may be meant.
    service.items("/spec/ports").iter().filter_map(of_port).min_by_key(Vec::len).unwrap_or_default()
}

/// A failing call to the pod itself, or to a plain address.
fn beyond_services(pod: &Object, facts: &Facts, call: &Call, is_failing: bool) -> Option<Finding> {
    let address = &call.address;
    let port = address.port?;
    if !is_failing || pod.flag("/spec/hostNetwork") {
        return None;
    }
    if !address.is_loopback() {
        // A private address may be a pod's, which selectors admit.
        return match address.ip()? {
            IpAddr::V4(ip) if ip.is_private() => None,
            IpAddr::V6(ip) if ip.is_unique_local() => None,
            ip => facts.network.dropped_to(pod, ip, port),
        };
    }

    let is_served = facts.sockets.iter().flatten().any(|socket| socket.port == port);
    (!is_served).then(|| {
        Finding::new(
            format!("It calls {address}, which is the pod itself, and nothing listens there."),
            edit_pod(pod, "To reach another pod, replace localhost by the name of its Service"),
        )
    })
}

/// Why the pod cannot resolve the names of Services.
fn resolver(pod: &Object, facts: &Facts, needs_dns: bool) -> Option<Finding> {
    let is_on_host = pod.flag("/spec/hostNetwork");
    let policy = pod.text("/spec/dnsPolicy").unwrap_or("ClusterFirst");
    let setting = match policy {
        "ClusterFirst" if is_on_host => "hostNetwork and dnsPolicy ClusterFirst",
        "Default" => "dnsPolicy Default",
        // Its own servers may know the cluster's names.
        "None" if facts.logs.iter().all(|log| log.errors().is_empty()) => return None,
        "None" => "dnsPolicy None",
        _ => return facts.network.dropped_dns(pod),
    };
    if !needs_dns {
        return None;
    }

    let wanted = if is_on_host { "ClusterFirstWithHostNet" } else { "ClusterFirst" };
    Some(Finding::new(
        format!("With {setting} it does not ask the cluster's DNS, which knows the Services."),
        change_pod(pod, &format!("Set dnsPolicy to {wanted}"), &json!({"dnsPolicy": wanted})),
    ))
}
