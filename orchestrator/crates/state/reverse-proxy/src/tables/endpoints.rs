//! Which endpoints of a Service take new requests.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::ip::{IpFamily, PerFamily};
use controller_runtime::view::discovery::EndpointSlice;

/// The ready endpoints of the port of this name. If there are none, those that terminate and still
/// serve, as the Service proxy chooses.
///
/// They are of the first of the Service's `families` that has any, so a dual-stack pod counts once.
pub fn of_port(
    slices: &[Arc<EndpointSlice>],
    families: PerFamily<IpFamily>,
    name: &str,
    transport: &str,
) -> BTreeSet<SocketAddr> {
    let mut by_family = families.iter().map(|family| of_family(slices, family, name, transport));
    by_family.find(|endpoints| !endpoints.is_empty()).unwrap_or_default()
}

fn of_family(
    slices: &[Arc<EndpointSlice>],
    family: IpFamily,
    name: &str,
    transport: &str,
) -> BTreeSet<SocketAddr> {
    let mut ready = BTreeSet::new();
    let mut terminating = BTreeSet::new();
    for slice in slices.iter().filter(|slice| slice.address_type == family.name()) {
        for port in port_numbers(slice, name, transport) {
            for endpoint in slice.endpoints.iter() {
                let Ok(address) = endpoint.address().parse::<IpAddr>() else { continue };
                let conditions = endpoint.conditions;
                if conditions.ready {
                    ready.insert((address, port).into());
                } else if conditions.serving && conditions.terminating {
                    terminating.insert((address, port).into());
                }
            }
        }
    }
    if ready.is_empty() { terminating } else { ready }
}

fn port_numbers(slice: &EndpointSlice, name: &str, transport: &str) -> impl Iterator<Item = u16> {
    let ports = slice.ports.iter().filter(move |port| {
        port["name"].as_str().unwrap_or_default() == name
            && port["protocol"].as_str().unwrap_or("TCP") == transport
    });
    ports.filter_map(|port| u16::try_from(port["port"].as_u64()?).ok())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_dual_stack_pod_is_one_endpoint() {
        let slices = [("IPv4", "10.0.0.1"), ("IPv6", "fd00::1")].map(|(family, address)| {
            let slice = json!({
                "metadata": {}, "addressType": family, "ports": [{"port": 80}],
                "endpoints": [{"addresses": [address]}],
            });
            Arc::new(serde_json::from_value(slice).expect("a slice"))
        });
        let families = PerFamily::first_of_each([IpFamily::V6, IpFamily::V4]).expect("two");
        let chosen = |slices: &[Arc<EndpointSlice>]| {
            Vec::from_iter(of_port(slices, families, "", "TCP").iter().map(ToString::to_string))
        };
        assert_eq!(chosen(&slices), ["[fd00::1]:80"]);
        assert_eq!(chosen(&slices[..1]), ["10.0.0.1:80"]);
    }

    #[test]
    fn terminating_endpoints_are_used_only_when_none_is_ready() {
        let chosen = |second: Value| {
            let stopping = json!({"ready": false, "serving": true, "terminating": true});
            let slice = json!({
                "metadata": {},
                "addressType": "IPv4",
                "ports": [
                    {"name": "web", "port": 80},
                    {"name": "web", "port": 81, "protocol": "UDP"},
                    {"name": "other", "port": 82},
                ],
                "endpoints": [
                    {"addresses": ["10.0.0.1"], "conditions": stopping},
                    {"addresses": ["10.0.0.2"], "conditions": second},
                ],
            });
            let slice = serde_json::from_value(slice).expect("a slice");
            let chosen = of_port(&[Arc::new(slice)], IpFamily::V4.into(), "web", "TCP");
            chosen.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(chosen(json!({})), ["10.0.0.2:80"]);
        assert_eq!(chosen(json!({"ready": false})), ["10.0.0.1:80"]);
    }
}
