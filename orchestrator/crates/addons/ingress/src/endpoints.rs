//! Which endpoints of a Service take new requests.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use controller_runtime::view::discovery::EndpointSlice;

pub(crate) fn of_tcp_port(slices: &[Arc<EndpointSlice>], name: &str) -> BTreeSet<SocketAddr> {
    of_port(slices, name, "TCP")
}

/// The ready IPv4 endpoints of the port of this name. If there are none, those that terminate
/// and still serve, as the Service proxy chooses.
pub(crate) fn of_port(
    slices: &[Arc<EndpointSlice>],
    name: &str,
    transport: &str,
) -> BTreeSet<SocketAddr> {
    let mut ready = BTreeSet::new();
    let mut terminating = BTreeSet::new();
    for slice in slices.iter().filter(|slice| slice.address_type == "IPv4") {
        for port in port_numbers(slice, name, transport) {
            for endpoint in slice.endpoints.iter() {
                let Ok(address) = endpoint.address().parse::<Ipv4Addr>() else { continue };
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
            let chosen = of_tcp_port(&[Arc::new(slice)], "web");
            chosen.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(chosen(json!({})), ["10.0.0.2:80"]);
        assert_eq!(chosen(json!({"ready": false})), ["10.0.0.1:80"]);
    }
}
