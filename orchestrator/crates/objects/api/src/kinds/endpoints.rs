//! Endpoints: all addresses behind a Service in one object, as before there were slices.

use std::net::IpAddr;

use serde_json::Value;

use crate::defaults::{each, fill};
use crate::object::Object;
use crate::table::{Layout, age, column, name};
use crate::validate::error::{Causes, PROTOCOLS, Path, items, list, text};
use crate::validate::{Limits, ip, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

/// The label of Endpoints from which no slices are made.
pub const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";

pub(super) struct Endpoints;

impl KindStrategy for Endpoints {
    fn resource(&self) -> Resource {
        Resource::new("", "Endpoints", "endpoints").short("ep").stored_at("services/endpoints")
    }
}

impl Scheme for Endpoints {
    fn set_defaults(&self, endpoints: &mut Object) {
        for subset in each(endpoints.content_mut(), "subsets") {
            each(subset, "ports").for_each(|port| fill(port, "protocol", "TCP"));
        }
    }
}

impl UpdateStrategy for Endpoints {
    fn allow_create_on_update(&self) -> bool {
        true
    }
}

impl Validation for Endpoints {
    fn validate(&self, endpoints: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        for (nth, subset) in endpoints.items("/subsets").iter().enumerate() {
            let path = Path::root("subsets").item(nth);
            let all =
                items(subset, "addresses", &path).chain(items(subset, "notReadyAddresses", &path));
            let mut all = all.peekable();
            if all.peek().is_none() {
                causes.required(&path, "must specify `addresses` or `notReadyAddresses`");
            }
            all.for_each(|(path, one)| address(one, &path, causes));
            for (path, port) in items(subset, "ports", &path) {
                if list(&subset["ports"]).len() > 1 || !text(port, "name").is_empty() {
                    causes.name(port, "name", &path, names::dns_label);
                }
                causes.port(&path.child("port"), Some(&port["port"].as_i64().unwrap_or(0).into()));
                causes.supported(&path.child("protocol"), port.get("protocol"), &PROTOCOLS);
                causes.format_if_set(port, "appProtocol", &path, names::qualified_name);
            }
        }
    }

    fn spec_warnings(&self, endpoints: &Object) -> Vec<String> {
        let subsets = items(endpoints.shallow(), "subsets", &Path::root(""));
        let all = subsets.flat_map(|(path, one)| {
            items(one, "addresses", &path).chain(items(one, "notReadyAddresses", &path))
        });
        all.filter_map(|(path, one)| ip::warning(path.child("ip").as_str(), text(one, "ip")))
            .collect()
    }

    fn deprecation_warning(&self) -> Option<&str> {
        Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice")
    }
}

impl TableConvertor for Endpoints {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Endpoints: CreateStrategy, DeleteStrategy, Allocation);

fn address(address: &Value, path: &Path, causes: &mut Causes) {
    causes.format(address, "ip", path, validate_endpoint_address);
    if ip::parse_sloppy(text(address, "ip")).is_none() {
        causes.invalid_field(address, "ip", path, "must be a valid IP address");
    }
    causes.optional_name(address, "hostname", path, names::dns_label);
    causes.format_if_set(address, "nodeName", path, names::dns_subdomain);
}

/// The error for an address that cannot be an endpoint, because it means a different machine on
/// every node.
pub fn validate_endpoint_ip(address: IpAddr) -> Option<String> {
    let (unicast, multicast) = match address {
        IpAddr::V4(own) => (own.is_link_local(), own.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(own) => (own.is_unicast_link_local(), own.segments()[0] & 0xff0f == 0xff02),
    };
    let range = match () {
        () if address.is_unspecified() => {
            return Some(format!("may not be unspecified ({address})"));
        }
        () if address.is_loopback() => "loopback range (127.0.0.0/8, ::1/128)",
        () if unicast => "link-local range (169.254.0.0/16, fe80::/10)",
        () if multicast => "link-local multicast range (224.0.0.0/24, ff02::/10)",
        () => return None,
    };
    Some(format!("may not be in the {range}"))
}

/// The first three of all pairs of address and port, and how many more there are.
fn summary(subsets: &[Value]) -> String {
    let mut shown = Vec::new();
    let mut count = 0;
    for subset in subsets {
        let addresses = list(&subset["addresses"]);
        for nth in 0..list(&subset["ports"]).len().max(1) {
            count += addresses.len();
            for address in addresses.iter().take(3 - shown.len()) {
                shown.push(match (text(address, "ip"), subset["ports"][nth]["port"].as_i64()) {
                    (ip, None) => ip.to_owned(),
                    (ip, Some(port)) if ip.contains(':') => format!("[{ip}]:{port}"),
                    (ip, Some(port)) => format!("{ip}:{port}"),
                });
            }
        }
    }
    match count - shown.len() {
        _ if subsets.is_empty() => "<none>".to_owned(),
        0 => shown.join(","),
        more => format!("{} + {more} more...", shown.join(",")),
    }
}

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Endpoints"), column("Age")],
    cells: |object, now| {
        vec![name(object), summary(object.items("/subsets")).into(), age(object, now)]
    },
};

/// Validates an address to which the traffic of a Service goes.
pub(super) fn validate_endpoint_address(address: &str) -> Vec<String> {
    ip::address_error(address)
        .map(str::to_owned)
        .or_else(|| validate_endpoint_ip(address.parse().ok()?))
        .into_iter()
        .collect()
}
