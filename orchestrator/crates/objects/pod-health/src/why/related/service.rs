//! Why a Service leads nowhere. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use object_model::{LabelSelector, Object};
use serde_json::Value;

use super::{Related, title, unwell};
use crate::why::{Explanation, Finding};
use crate::{containers, field, items, list, phase, text};

pub(super) fn explain(service: &Object, related: &Related, now: Timestamp) -> Explanation {
    if field(service, "/spec/type") == "ExternalName" {
        let name = field(service, "/spec/externalName");
        let headline = format!("{} is another name for {name}", title(service));
        return Explanation::new(&headline, Vec::new(), false, &related.gaps);
    }
    let labels = service.get("/spec/selector").unwrap_or(&Value::Null);
    let selector = LabelSelector::from_map(labels);
    let is_selected = |pod: &&Object| {
        selector.matches(pod) && !pod.is_deleting() && !matches!(phase(pod), "Succeeded" | "Failed")
    };
    let selected = Vec::from_iter(related.pods().iter().filter(is_selected));
    let mut findings = Vec::new();
    let (state, has_endpoints) = match (&related.slices, &related.pods) {
        (Some(slices), _) => {
            let endpoints = slices.iter().flat_map(|slice| slice.items("/endpoints"));
            let ready = endpoints.filter(|it| it["conditions"]["ready"] != false).count();
            findings.extend((ready == 0).then(|| {
                let remedy = "Give it a selector, or create an EndpointSlice for it.";
                Finding::new("It has no selector, so no pod becomes its endpoint.", remedy)
            }));
            (format!("has {ready} ready endpoints"), ready > 0)
        }
        (None, Some(pods)) if selected.is_empty() => {
            findings.push(selects_nothing(labels, &selector, pods));
            ("has no endpoints".to_owned(), false)
        }
        (None, Some(_)) => {
            let ports = service.items("/spec/ports").iter();
            findings.extend(ports.filter_map(|port| missing_target(port, &selected)));
            let ready = selected.iter().filter(|pod| is_ready(pod)).count();
            (format!("has {ready} of {} pods ready", selected.len()), ready > 0)
        }
        (None, None) => ("exists".to_owned(), false),
    };
    if field(service, "/spec/type") == "LoadBalancer"
        && service.items("/status/loadBalancer/ingress").is_empty()
    {
        let remedy = "Free its port, or check that a load balancer controller runs.";
        let finding = Finding::new("It has no external address.", remedy);
        findings.push(finding.with(related.warning(&[])));
    }
    let waits = !has_endpoints || !findings.is_empty();
    let headline = format!("{} {state}", title(service));
    let own = Explanation::new(&headline, findings, waits, &related.gaps);
    Explanation { blockers: unwell(selected.into_iter(), now), ..own }
}

fn is_ready(pod: &Object) -> bool {
    pod.condition("Ready").is_some_and(|ready| ready["status"] == "True")
}

/// Lists the values that the namespace's pods have for each label, since most causes are typos.
fn selects_nothing(labels: &Value, selector: &LabelSelector, pods: &[Object]) -> Finding {
    let keys = labels.as_object().into_iter().flat_map(|labels| labels.keys());
    let details = keys.map(|key| {
        match list(BTreeSet::from_iter(pods.iter().filter_map(|pod| pod.label(key)))).as_str() {
            "" => format!("No pod has the label {key}."),
            values => format!("Pods have {key}: {values}."),
        }
    });
    let cause = format!("Its selector {} matches no running pod.", selector.to_text());
    Finding::new(cause, "Correct the selector, or start pods with these labels.").with(details)
}

/// A name must be that of a container's port. A number need not be declared, so it is suspect only
/// if the pods declare others.
fn missing_target(port: &Value, pods: &[&Object]) -> Option<Finding> {
    let target = port.get("targetPort").unwrap_or_else(|| &port["port"]);
    let declared = pods.iter().flat_map(|pod| containers(pod)).flat_map(|it| items(&it["ports"]));
    let declared = Vec::from_iter(declared);
    let is_target = |port: &&Value| port["name"] == *target || port["containerPort"] == *target;
    if declared.iter().any(is_target) || (target.is_number() && declared.is_empty()) {
        return None;
    }
    let names = BTreeSet::from_iter(declared.iter().map(|port| match text(&port["name"]) {
        "" => port["containerPort"].to_string(),
        name => format!("{} ({name})", port["containerPort"]),
    }));
    let cause =
        format!("Its port {} leads to {target}, which no container declares.", port["port"]);
    let details = (!names.is_empty()).then(|| format!("They declare {}.", list(&names)));
    Some(Finding::new(cause, "Set targetPort to a port that the pods listen on.").with(details))
}
