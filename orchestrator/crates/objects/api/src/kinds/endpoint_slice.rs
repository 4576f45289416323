//! EndpointSlices: the addresses behind a Service.

use std::collections::BTreeSet;

use serde_json::Value;

use super::endpoints::validate_endpoint_address;
use crate::defaults::{each, fill, fill_unset};
use crate::object::Object;
use crate::table::{Layout, age, column, joined, name, texts};
use crate::validate::error::{Causes, PROTOCOLS, Path, items, strings, text};
use crate::validate::{Limits, ip, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

/// Endpoints, addresses of each, and ports of one slice.
const ENDPOINTS_MAX: usize = 1000;
const ADDRESSES_MAX: usize = 100;
const PORTS_MAX: usize = 20_000;
/// How many endpoints or ports a table row lists before "+ N more".
const NAMED_MAX: usize = 3;

pub(super) struct EndpointSlices;

impl KindStrategy for EndpointSlices {
    fn resource(&self) -> Resource {
        Resource::new("discovery.k8s.io", "EndpointSlice", "endpointslices").with_generation()
    }
}

impl Scheme for EndpointSlices {
    fn set_defaults(&self, slice: &mut Object) {
        for port in each(slice.content_mut(), "ports") {
            fill(port, "name", "");
            fill_unset(port, "protocol", "TCP");
        }
        each(slice.content_mut(), "endpoints")
            .for_each(|endpoint| drop(endpoint.remove("deprecatedTopology")));
    }
}

impl CreateStrategy for EndpointSlices {
    fn warnings_on_create(&self, slice: &Object) -> Vec<String> {
        let has_names = slice.text("/addressType") == Some("FQDN");
        has_names
            .then(|| "spec.addressType: FQDN endpoints are deprecated".into())
            .into_iter()
            .collect()
    }
}

impl UpdateStrategy for EndpointSlices {
    fn metadata_bumps_generation(&self, before: &Object, after: &Object) -> bool {
        before.labels().ne(after.labels())
    }
}

impl Validation for EndpointSlices {
    fn validate(&self, slice: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(slice, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.immutable(before, after, "/addressType");
    }
}

impl TableConvertor for EndpointSlices {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(EndpointSlices: DeleteStrategy, Allocation);

/// Validates an EndpointSlice.
fn check(object: &Object, causes: &mut Causes) {
    let slice = object.shallow();
    let kind = text(slice, "addressType");
    let field = Path::root("addressType");
    if kind.is_empty() {
        causes.required(&field, "");
    } else {
        causes.supported(&field, slice.get("addressType"), &["FQDN", "IPv4", "IPv6"]);
    }

    let length = |field: &str| slice.get(field).and_then(Value::as_array).map_or(0, Vec::len);
    for (field, max) in [("endpoints", ENDPOINTS_MAX), ("ports", PORTS_MAX)] {
        if length(field) > max {
            causes.too_many(&Path::root(field), length(field), max);
        }
    }

    let endpoints = slice.get("endpoints").and_then(Value::as_array).into_iter().flatten();
    for (nth, endpoint) in endpoints.enumerate() {
        let path = Path::root("endpoints").item(nth);
        endpoint_addresses(endpoint, kind, &path, causes);
        causes.format_if_set(endpoint, "nodeName", &path, names::dns_subdomain);
        causes.format_if_set(endpoint, "hostname", &path, names::dns_label);
        if let Some(all) = endpoint.get("hints") {
            hints(all, &path.child("hints"), causes);
        }
    }

    let mut seen = BTreeSet::new();
    let ports = slice.get("ports").and_then(Value::as_array).into_iter().flatten();
    for (nth, port) in ports.enumerate() {
        let path = Path::root("ports").item(nth);
        let name = text(port, "name");
        if !seen.insert(name) {
            causes.duplicate(&path.child("name"), name);
        }
        if !name.is_empty() {
            causes.invalid_all(&path.child("name"), name, names::dns_label(name));
        }
        causes.supported(&path.child("protocol"), port.get("protocol"), &PROTOCOLS);
        causes.port(&path.child("port"), port.get("port"));
        causes.format_if_set(port, "appProtocol", &path, names::qualified_name);
    }
}

fn endpoint_addresses(endpoint: &Value, kind: &str, path: &Path, causes: &mut Causes) {
    let field = path.child("addresses");
    let count = endpoint.get("addresses").and_then(Value::as_array).map_or(0, Vec::len);
    if count == 0 {
        causes.required(&field, "");
    } else if count > ADDRESSES_MAX {
        causes.too_many(&field, count, ADDRESSES_MAX);
    }

    for (path, address) in strings(endpoint, "addresses", path) {
        let wrong = match kind {
            "IPv4" => ip::address(address),
            "IPv6" => ip::canonical(address),
            "FQDN" => {
                domain(address, &path, causes);
                continue;
            }
            _ => return,
        };

        if wrong.is_empty() && address.contains(':') != (kind == "IPv6") {
            causes.invalid(&field, address, &format!("must be an {kind} address"));
        }
        causes.invalid_all(
            &path,
            address,
            if wrong.is_empty() { validate_endpoint_address(address) } else { wrong },
        );
    }
}

fn domain(name: &str, path: &Path, causes: &mut Causes) {
    let name = name.strip_suffix('.').unwrap_or(name);
    let mut wrong = names::joined(name, names::dns_subdomain, ",");
    if wrong.is_empty() && !name.contains('.') {
        wrong.push("should be a domain with at least two segments separated by dots".into());
    }
    if name.is_empty() { causes.required(path, "") } else { causes.invalid_all(path, name, wrong) }
}

fn hints(hints: &Value, path: &Path, causes: &mut Causes) {
    for field in ["forZones", "forNodes"] {
        causes.max_items(hints, field, path, 8);
        causes.unique_field(hints, field, path, "name");
        let form = if field == "forZones" { names::label_value } else { names::dns_subdomain };
        items(hints, field, path).for_each(|(path, one)| causes.format(one, "name", &path, form));
    }
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("AddressType"),
        column("Ports"),
        column("Endpoints"),
        column("Age"),
    ],
    cells: |object, now| {
        let port = |port: &Value| match (port.get("port"), port.get("name")) {
            (Some(number), _) => number.to_string(),
            (None, Some(name)) => name.as_str().unwrap_or("*").to_owned(),
            (None, None) => "*".into(),
        };
        let ports: Vec<String> = object.items("/ports").iter().map(port).collect();
        let endpoints = object.items("/endpoints").iter();
        let addresses: Vec<String> = endpoints
            .flat_map(|endpoint| endpoint.get("addresses").and_then(Value::as_array))
            .flat_map(|addresses| texts(addresses))
            .collect();
        vec![
            name(object),
            object.text("/addressType").unwrap_or("").into(),
            some_of(&ports),
            some_of(&addresses),
            age(object, now),
        ]
    },
};

fn some_of(all: &[String]) -> Value {
    if all.len() <= NAMED_MAX {
        return joined(all, "<unset>");
    }
    let more = all.len() - NAMED_MAX;
    format!("{} + {more} more...", all[..NAMED_MAX].join(",")).into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds;
    use crate::table::shown;

    #[test]
    fn slices_name_some_endpoints() {
        let slice = json!({
            "addressType": "IPv4", "ports": [{"port": 80}],
            "endpoints": [{"addresses": ["1"]}, {"addresses": ["2"]}, {"addresses": ["3"]},
                {"addresses": ["4"]}],
        });
        assert_eq!(
            shown(&kinds::ENDPOINT_SLICE, slice),
            json!(["x", "IPv4", "80", "1,2,3 + 1 more...", "5m"])
        );
        let empty = shown(&kinds::ENDPOINT_SLICE, json!({"addressType": "IPv4"}));
        assert_eq!(empty, json!(["x", "IPv4", "<unset>", "<unset>", "5m"]));
    }
}
