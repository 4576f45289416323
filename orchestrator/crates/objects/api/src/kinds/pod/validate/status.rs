//! Validation of a pod's status and its transitions.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{all_containers, annotations, security};
use crate::object::Object;
use crate::validate::error::{Causes, Path, items, list, text};
use crate::validate::{ip, names};

const NOT_NEGATIVE: &str = "must be a non-negative integer";

pub(in super::super) fn check(before: &Object, after: &Object, causes: &mut Causes) {
    annotations::check_change(before, after, causes);
    let old = &before["status"];
    let status = &after["status"];
    // Most updates never read the spec, which then is not parsed.
    let spec = || &after["spec"];
    let path = &Path::root("status");
    for (path, condition) in items(status, "conditions", path) {
        causes.at_least(condition, "observedGeneration", &path, 0, NOT_NEGATIVE);
        let kind = text(condition, "type");
        causes.invalid_all(&path.child("Type"), kind, names::qualified_name(kind));
    }
    if status["nominatedNodeName"] != old["nominatedNodeName"] {
        causes.optional_name(status, "nominatedNodeName", path, names::dns_subdomain);
        if spec().get("nodeName").is_some() {
            let why = "may not be set on pods that are already bound to a node";
            causes.forbid_fields(status, &["nominatedNodeName"], path, why);
        }
    }
    causes.at_least(status, "observedGeneration", path, 0, NOT_NEGATIVE);
    causes.unchanged(before, after, "/status/qosClass");
    let containers = LazyCell::new(|| -> BTreeMap<&str, &Value> {
        all_containers(spec(), path).map(|(_, one)| (text(one, "name"), one)).collect()
    });
    let spec_of = |status: &Value| containers.get(text(status, "name")).copied();
    let all_restart = LazyCell::new(|| {
        let mut rules = containers.values().flat_map(|one| list(&one["restartPolicyRules"]));
        rules.any(|rule| rule["action"] == "RestartAllContainers")
    });
    for field in ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"] {
        let alive = list(&status[field])
            .iter()
            .filter(|container| container["state"]["terminated"].is_null());
        let alive: BTreeSet<&str> = alive.map(|container| text(container, "name")).collect();
        for (path, was) in
            items(old, field, path).filter(|(_, was)| alive.contains(text(was, "name")))
        {
            let Some(end) = was["state"].get("terminated") else { continue };
            let restarts = *all_restart
                || spec_of(was)
                    .is_some_and(|container| restarts(container, spec(), &end["exitCode"]));
            if !restarts || field.starts_with("ephemeral") {
                causes.forbidden(
                    &path.child("state"),
                    "may not be transitioned to non-terminated state",
                );
            }
        }
        for (path, one) in items(status, field, path) {
            user(&one["user"]["linux"], &path.child("user.linux"), causes);
            for (path, resource) in items(one, "allocatedResourcesStatus", &path) {
                allocated(resource, spec_of(one), status, &path, causes);
            }
        }
    }
    if status.get("resourceClaimStatuses").is_some() {
        claims(status, spec(), path, causes);
    }
    if let Some(claim) = status.get("extendedResourceClaimStatus") {
        extended_claim(claim, &containers, &path.child("extendedResourceClaimStatus"), causes);
    }
    for field in ["podIP", "hostIP"] {
        addresses(status, field, path, causes);
    }
}

fn restarts(container: &Value, spec: &Value, code: &Value) -> bool {
    let matches = |rule: &Value| {
        list(&rule["exitCodes"]["values"]).contains(code) == (rule["exitCodes"]["operator"] == "In")
    };
    let policy = container["restartPolicy"].as_str().unwrap_or_else(|| text(spec, "restartPolicy"));
    list(&container["restartPolicyRules"]).iter().any(matches)
        || policy == "Always"
        || (policy == "OnFailure" && code != 0)
}

fn user(user: &Value, path: &Path, causes: &mut Causes) {
    causes.between(user, "uid", path, 0..=u32::MAX.into());
    security::id(user.get("gid"), &path.child("gid"), causes);
    items(user, "supplementalGroups", path)
        .for_each(|(path, id)| security::id(Some(id), &path, causes));
}

fn addresses(status: &Value, first: &str, path: &Path, causes: &mut Causes) {
    let field = &format!("{first}s");
    let all: Vec<&str> = list(&status[field]).iter().map(|entry| text(entry, "ip")).collect();
    for (nth, address) in all.iter().enumerate() {
        let path = path.child(field).item(nth);
        causes.invalid_all(&path, address, ip::address(address));
        if nth == 0 && *address != text(status, first) {
            causes.invalid(&path.child("ip"), *address, &format!("must be equal to `{first}`"));
        }
    }

    if !ip::one_per_family(&all) {
        causes.invalid_field(
            status,
            field,
            path,
            "may specify no more than one IP for each IP family",
        );
    }
}

fn claims(status: &Value, spec: &Value, path: &Path, causes: &mut Causes) {
    let known: BTreeSet<&str> =
        list(&spec["resourceClaims"]).iter().map(|claim| text(claim, "name")).collect();
    for (path, claim) in items(status, "resourceClaimStatuses", path) {
        if !known.contains(text(claim, "name")) {
            let why = "must match the name of an entry in `spec.resourceClaims`";
            causes.invalid_field(claim, "name", &path, why);
        }
        causes.format_if_set(claim, "resourceClaimName", &path, names::dns_subdomain);
    }
    causes.unique_field(status, "resourceClaimStatuses", path, "name");
}

fn extended_claim(
    claim: &Value,
    containers: &BTreeMap<&str, &Value>,
    path: &Path,
    causes: &mut Causes,
) {
    const NO_CONTAINER: &str =
        "must match the name of an entry in spec.initContainers.name or spec.containers.name";
    const NO_RESOURCE: &str = "must match the extended resource name of an entry in \
        spec.initContainers.resources.requests or spec.containers.resources.requests";
    if list(&claim["requestMappings"]).is_empty() {
        causes.required(&path.child("requestMappings"), "at least one request mapping is required");
    }

    let fields = ["containerName", "resourceName", "requestName"];
    let mut seen = BTreeSet::new();
    for (item, mapping) in items(claim, "requestMappings", path) {
        let key @ [container, resource, _] = fields.map(|field| text(mapping, field));
        match containers
            .get(container)
            .map(|container| container["resources"]["requests"].get(resource))
        {
            None => causes.invalid_field(mapping, "containerName", &item, NO_CONTAINER),
            Some(None) => causes.invalid_field(mapping, "resourceName", &item, NO_RESOURCE),
            Some(Some(_)) => {}
        }
        causes.format(mapping, "requestName", path, names::dns_label);
        if !seen.insert(key) {
            fields
                .iter()
                .zip(key)
                .for_each(|(field, value)| causes.duplicate(&item.child(field), value));
        }
    }
    causes.name(claim, "resourceClaimName", path, names::dns_subdomain);
}

/// The health of the devices behind one resource of a container.
fn allocated(
    resource: &Value,
    container: Option<&Value>,
    status: &Value,
    path: &Path,
    causes: &mut Causes,
) {
    const NO_CLAIM: &str = "must match one of the container's resource claims as \
        'claim:<claimName>/<requestName>' when container.resources.claims[*].request is set or \
        'claim:<claimName>' when it is empty";
    let name = text(resource, "name");
    match (container, name.strip_prefix("claim:")) {
        (Some(container), Some(claim)) => {
            let (claim, request) = claim.split_once('/').unwrap_or((claim, ""));
            let extended = &status["extendedResourceClaimStatus"];
            let is_own =
                |entry: &Value| entry["name"] == claim && text(entry, "request") == request;
            let is_mapped = |mapping: &Value| {
                extended["resourceClaimName"] == claim
                    && mapping["containerName"] == container["name"]
                    && mapping["requestName"] == request
            };
            if !list(&container["resources"]["claims"]).iter().any(is_own)
                && !list(&extended["requestMappings"]).iter().any(is_mapped)
            {
                causes.invalid_field(resource, "name", path, NO_CLAIM);
            }
        }
        (Some(container), None) if container["resources"]["requests"].get(name).is_none() => {
            let why = "must match one of the container's resource requests";
            causes.invalid_field(resource, "name", path, why);
        }
        _ => {}
    }

    for (path, device) in items(resource, "resources", path) {
        let health = text(device, "health").into();
        causes.supported(
            &path.child("health"),
            Some(&health),
            &["Healthy", "Unhealthy", "Unknown"],
        );
        if device["message"] == "" {
            causes.required(&path.child("message"), "must be non-empty if specified");
        }
        causes.max_bytes(device, "message", &path, 1024);
    }
    causes.unique_field(resource, "resources", path, "resourceID");
}
