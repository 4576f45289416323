//! Validation of a ResourceClaim's requests and of its allocation status.

use std::collections::BTreeSet;

use serde_json::Value;

use super::common::{self, EFFECTS, LIST_MAX, set};
use crate::kinds::pod;
use crate::object::Object;
use crate::validate::error::{Causes, Path, items, list, text};
use crate::validate::{ip, names};

pub(super) fn check(devices: &Value, path: &Path, causes: &mut Causes) {
    const ONE: &str = "exactly one of `exactly` or `firstAvailable` is required";
    for (path, request) in set(devices, "requests", LIST_MAX, &["name"], path, causes) {
        causes.format(request, "name", &path, names::dns_label);
        match (request.get("exactly"), request.get("firstAvailable")) {
            (None, None) => causes.required(&path, ONE),
            (Some(_), Some(_)) => {
                causes.invalid(&path, Value::Null, &format!("{ONE}, but multiple fields are set"))
            }
            (Some(one), None) => exact_request(one, &path.child("exactly"), causes),
            (None, Some(_)) => {
                for (path, one) in set(request, "firstAvailable", 8, &["name"], &path, causes) {
                    causes.format(one, "name", &path, names::dns_label);
                    exact_request(one, &path, causes);
                }
            }
        }
    }
    let requests = Requests::of(devices);
    causes.max_items(devices, "constraints", path, LIST_MAX);
    for (path, one) in items(devices, "constraints", path) {
        requests.check_all(one, &path, causes);
        constraint(one, &path, causes);
    }
    common::configuration(devices, LIST_MAX, path, causes);
    items(devices, "config", path).for_each(|(path, one)| requests.check_all(one, &path, causes));
}

fn exact_request(request: &Value, path: &Path, causes: &mut Causes) {
    causes.name(request, "deviceClassName", path, names::dns_subdomain);
    common::selectors(request, path, causes);
    match text(request, "allocationMode") {
        "All" if request.get("count").is_some() => {
            let why = "must not be specified when allocationMode is 'All'";
            causes.invalid_field(request, "count", path, why);
        }
        "ExactCount" => causes.positive(request, "count", path),
        _ => causes.supported_field(request, "allocationMode", path, &["All", "ExactCount"]),
    }
    tolerations(request, path, causes);
}

fn tolerations(owner: &Value, path: &Path, causes: &mut Causes) {
    for (path, one) in items(owner, "tolerations", path) {
        causes.optional_name(one, "key", &path, names::qualified_name);
        match text(one, "operator") {
            "Exists" if one.get("value").is_some() => {
                causes.invalid_field(one, "value", &path, "must be empty for operator `Exists`")
            }
            "Equal" => causes.format(one, "value", &path, names::label_value),
            _ => causes.supported_field(one, "operator", &path, &["Equal", "Exists"]),
        }
        causes.supported_field(one, "effect", &path, &EFFECTS);
    }
}

fn constraint(constraint: &Value, path: &Path, causes: &mut Causes) {
    let Some(field) = ["matchAttribute", "distinctAttribute"]
        .into_iter()
        .find(|field| constraint.get(field).is_some())
    else {
        let why = "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but \
                   multiple fields are set";
        return causes.required(path, why);
    };
    common::attribute_name(text(constraint, field), field, path, causes);
    if !text(constraint, field).contains('/') {
        let why = "a fully qualified name must be a domain and a name separated by a slash";
        causes.invalid_field(constraint, field, path, why);
    }
}

/// The names of a claim's requests, each alone and with those of its alternatives.
struct Requests<'a>(BTreeSet<Vec<&'a str>>);

impl<'a> Requests<'a> {
    fn of(devices: &'a Value) -> Self {
        let mut all = BTreeSet::new();
        for request in list(&devices["requests"]) {
            let name = text(request, "name");
            all.insert(vec![name]);
            all.extend(
                list(&request["firstAvailable"])
                    .iter()
                    .map(|subrequest| vec![name, text(subrequest, "name")]),
            );
        }
        Self(all)
    }

    fn check(&self, name: &str, path: &Path, causes: &mut Causes) {
        let parts: Vec<&str> = name.split('/').collect();
        for part in parts.iter().filter(|_| parts.len() <= 2) {
            causes.invalid_all(path, part, names::dns_label(part));
        }
        if !self.0.contains(&parts) {
            let why = "must be the name of a request in the claim or the name of a request and a \
                       subrequest separated by '/'";
            causes.invalid(path, name, why);
        }
    }

    fn check_all(&self, owner: &Value, path: &Path, causes: &mut Causes) {
        for (path, name) in set(owner, "requests", LIST_MAX, &[], path, causes) {
            self.check(name.as_str().unwrap_or(""), &path, causes);
        }
    }
}

pub(super) fn check_status(before: &Object, after: &Object, causes: &mut Causes) {
    const ID: [&str; 4] = ["driver", "pool", "device", "shareID"];
    let (old, status, path) = (&before["status"], &after["status"], &Path::root("status"));
    for (item, user) in set(status, "reservedFor", 256, &["uid"], path, causes) {
        causes.require_fields(user, &["resource", "name", "uid"], &item);
        if after.is_deleting() && !list(&old["reservedFor"]).contains(user) {
            let why = "new entries may not be added while `deallocationRequested` or \
                       `deletionTimestamp` are set";
            causes.forbidden(&path.child("reservedFor"), why);
        }
    }
    let results = list(&status["allocation"]["devices"]["results"]);
    for (path, device) in set(status, "devices", usize::MAX, &ID, path, causes) {
        common::device_id(device, &path, causes);
        // An unchanged entry is not checked against the allocation again.
        if !list(&old["devices"]).iter().take(LIST_MAX).any(|known| known == device)
            && !results
                .iter()
                .take(LIST_MAX)
                .any(|result| ID.iter().all(|part| result[part] == device[part]))
        {
            causes.invalid(&path, device.clone(), "must be an allocated device in the claim");
        }
        common::conditions(device, &path, causes);
        common::driver_data(device, "data", &path, causes);
        network(&device["networkData"], &path.child("networkData"), causes);
    }
    match (old.get("allocation"), status.get("allocation")) {
        (_, None) => causes.forbid_fields(
            status,
            &["reservedFor"],
            path,
            "may not be specified when `allocated` is not set",
        ),
        (None, Some(new)) => allocation(
            new,
            &Requests::of(&after["spec"]["devices"]),
            &path.child("allocation"),
            causes,
        ),
        (old, new) if old == new => {}
        _ => causes.invalid(
            &path.child("allocation"),
            Value::Null,
            "field cannot be modified once set",
        ),
    }
}

fn allocation(allocation: &Value, requests: &Requests<'_>, path: &Path, causes: &mut Causes) {
    if let Some(selector) = allocation.get("nodeSelector") {
        pod::node_selector(selector, &path.child("nodeSelector"), causes);
    }
    let (devices, path) = (&allocation["devices"], &path.child("devices"));
    causes.max_items(devices, "results", path, LIST_MAX);
    for (path, result) in items(devices, "results", path) {
        requests.check(text(result, "request"), &path.child("request"), causes);
        common::device_id(result, &path, causes);
        common::binding_conditions(result, &path, causes);
        tolerations(result, &path, causes);
    }
    common::configuration(devices, 2 * LIST_MAX, path, causes);
    for (path, config) in items(devices, "config", path) {
        causes.one_of(&path.child("source"), text(config, "source"), &["FromClaim", "FromClass"]);
        requests.check_all(config, &path, causes);
    }
}

fn network(data: &Value, path: &Path, causes: &mut Causes) {
    causes.max_bytes(data, "interfaceName", path, 256);
    causes.max_bytes(data, "hardwareAddress", path, 128);
    for (path, address) in set(data, "ips", 16, &[], path, causes) {
        let address = address.as_str().unwrap_or("");
        causes.invalid_all(&path, address, ip::of_interface(address));
    }
}
