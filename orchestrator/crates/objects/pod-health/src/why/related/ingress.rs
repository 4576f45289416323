//! Why an Ingress does not serve. Pure.

use std::collections::BTreeSet;

use object_model::Object;
use serde_json::Value;

use super::{Related, conditions, title, tls};
use crate::why::{Explanation, Finding};
use crate::{field, items, list, text};

/// The most Services of one Ingress whose pods are looked at.
const SERVICES_MAX: usize = 20;
/// The ingress controller keeps a line here for each host that belongs to another namespace.
const REFUSED_HOSTS: &str = "orchestrator.local/refused-hosts";

/// The Secrets that hold its certificates.
pub fn secret_names(ingress: &Object) -> BTreeSet<&str> {
    let names = ingress.items("/spec/tls").iter().map(|tls| text(&tls["secretName"]));
    names.filter(|name| !name.is_empty()).collect()
}

pub(super) fn explain(ingress: &Object, related: &Related) -> Explanation {
    let addresses = ingress.items("/status/loadBalancer/ingress").iter();
    let addresses =
        list(addresses.filter_map(|it| it.get("ip").or_else(|| it.get("hostname"))?.as_str()));
    let mut findings = Vec::from_iter(addresses.is_empty().then(|| unclaimed(ingress, related)));
    if let Some(refusals) = ingress.annotation(REFUSED_HOSTS) {
        let cause = "Its rules for another namespace's host are ignored.";
        findings.push(Finding::new(cause, conditions::remedy("HostInUse")).with([refusals]));
    }
    let mut blockers: Vec<Object> = Vec::new();
    if let Some(services) = &related.services {
        for (name, port) in backends(ingress) {
            let service = services.iter().find(|service| service.name() == name);
            findings.extend(missing_backend(name, &port, service));
            blockers.extend(service.cloned());
        }
    }
    blockers.dedup_by(|one, other| one.name() == other.name());
    blockers.truncate(SERVICES_MAX);
    findings.extend(tls::findings(ingress, related));
    let waits = !findings.is_empty();
    if let Some(message) = related.warning(&[]).filter(|_| !waits) {
        let remedy = "Correct what the message names, unless that has been done since.";
        findings.push(Finding::new("It has had a warning.", remedy).with([message]));
    }
    let headline = match addresses.as_str() {
        "" => format!("{} has no address", title(ingress)),
        _ if ingress.annotation(REFUSED_HOSTS).is_some() => {
            format!("{} has a host that is not served", title(ingress))
        }
        addresses => format!("{} is served at {addresses}", title(ingress)),
    };
    Explanation { blockers, ..Explanation::new(&headline, findings, waits, &related.gaps) }
}

fn unclaimed(ingress: &Object, related: &Related) -> Finding {
    let class = field(ingress, "/spec/ingressClassName");
    let names =
        related.ingress_classes.as_ref().map(|all| Vec::from_iter(all.iter().map(Object::name)));
    match names {
        Some(names) if !class.is_empty() && !names.contains(&class) => {
            let details = (!names.is_empty()).then(|| format!("The classes are {}.", list(names)));
            let remedy = "Set spec.ingressClassName to an existing class.";
            Finding::new(format!("Its class {class} does not exist."), remedy).with(details)
        }
        _ => {
            let remedy = "Check spec.ingressClassName, and that the controller of that class runs.";
            Finding::new("No controller has published it.", remedy).with(related.warning(&[]))
        }
    }
}

/// The name of each Service, with the name or number of its port.
fn backends(ingress: &Object) -> BTreeSet<(&str, String)> {
    let paths = ingress.items("/spec/rules").iter().flat_map(|rule| items(&rule["http"]["paths"]));
    let all = paths.map(|path| &path["backend"]).chain(ingress.get("/spec/defaultBackend"));
    let mut found = BTreeSet::new();
    for service in all.filter_map(|backend| backend.get("service")) {
        let port = match text(&service["port"]["name"]) {
            "" => service["port"]["number"].to_string(),
            name => name.to_owned(),
        };
        found.insert((text(&service["name"]), port));
    }
    found
}

fn missing_backend(name: &str, port: &str, service: Option<&Object>) -> Option<Finding> {
    let Some(service) = service else {
        let cause = format!("The Service {name}, for port {port}, does not exist.");
        return Some(Finding::new(cause, "Create it in this namespace, or correct the name."));
    };
    let ports = service.items("/spec/ports");
    let number = port.parse::<u64>().ok();
    let is_meant =
        |it: &Value| it["name"] == port || (number.is_some() && it["port"].as_u64() == number);
    if ports.iter().any(is_meant) || field(service, "/spec/type") == "ExternalName" {
        return None;
    }
    let numbers = list(ports.iter().map(|port| port["port"].to_string()));
    let remedy = "Name a port of the Service, not one of its pods.";
    let finding = Finding::new(format!("The Service {name} has no port {port}."), remedy);
    Some(finding.with([format!("It has {numbers}.")]))
}
