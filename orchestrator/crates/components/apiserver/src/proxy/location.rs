//! Resolves a proxy path to the address of a backend.
//!
//! Only addresses that pods and nodes really have are dialled, so that a user who may write an
//! EndpointSlice cannot use the API server to reach addresses that only it can reach.

use std::net::IpAddr;

use rand::seq::SliceRandom as _;

use super::unavailable;
use crate::backend::{Backend, refuse_simulated};
use crate::dispatch::Server;
use crate::route::Target;
use api::kinds::{NODE, POD, SERVICE};
use api::{Key, Object, Status};
use base::tls::unverified;
use join::{Settings, Transport};
use registry::Registry;
use registry::codec::store_error;
use registry::dial::{Endpoint, Tls};

pub(super) async fn find(server: &Server, target: &Target) -> Result<Backend, Status> {
    let id = target.name.as_deref().unwrap_or_default();
    let registry = &server.registry;
    let invalid = || {
        Status::bad_request(format!(
            "invalid {} request {id:?}",
            target.resource.trim_end_matches('s')
        ))
    };
    let (https, name, port) = split(id).ok_or_else(invalid)?;
    let number =
        |default| if port.is_empty() { Ok(default) } else { port.parse().map_err(|_| invalid()) };
    let (Host { ip, node }, port) = match (target.resource.as_str(), &target.namespace) {
        _ if !target.group.is_empty() => return Err(Status::no_such_path()),
        ("pods", Some(namespace)) => {
            let pod = registry.get(&POD, &Key::namespaced(namespace, name)).await?;
            let mut containers = pod.items("/spec/containers").iter();
            let first =
                containers.find_map(|container| container["ports"][0]["containerPort"].as_i64());
            (
                Host::of(&pod, pod.text("/status/podIP"))?,
                number(first.unwrap_or(if https { 443 } else { 80 }))?,
            )
        }
        ("services", Some(namespace)) => endpoint(registry, namespace, name, port).await?,
        ("nodes", None) => {
            let node = registry.get(&NODE, &Key::cluster(name)).await?;
            let kubelet = Backend::kubelet(server, &node)?;
            let own = kubelet.endpoint.address.port();
            let own = i64::from(own);
            match number(own)? {
                // Its certificate says that it is the kubelet, whatever its address.
                port if port == own => return Ok(kubelet),
                port => {
                    let link = link_address(registry, &node).await?;
                    let ip = allowed(link.or_else(|| Some(kubelet.endpoint.address.ip())))?;
                    (Host { ip, node: kubelet.endpoint.node }, port)
                }
            }
        }
        _ => return Err(Status::no_such_path()),
    };
    if let Some(name) = &node
        && let Some(node) = registry.find(&NODE, &Key::cluster(name)).await?
    {
        refuse_simulated(&node)?;
    }
    let address = (ip, u16::try_from(port).map_err(|_| invalid())?).into();
    let tls = || Tls { connector: unverified::client().into(), name: ip.into(), verifies: false };
    Ok(Backend { endpoint: Endpoint { address, node }, tls: https.then(tls) })
}

/// The node's link address, if the cluster has WireGuard. Its private one may then lead to another
/// machine, and is not that of its `hostNetwork` pods.
async fn link_address(registry: &Registry, node: &Object) -> Result<Option<IpAddr>, Status> {
    let settings = Settings::read(registry.store()).await.map_err(|error| store_error(&error))?;
    match settings.map(|settings| settings.transport) {
        Some(Transport::Wireguard { .. }) => {
            Ok(join::declared_ranges(node).next().and_then(|range| range.nth(1)))
        }
        _ => Ok(None),
    }
}

/// `[SCHEME:]NAME[:PORT]`: whether it is HTTPS, the name, the port.
fn split(id: &str) -> Option<(bool, &str, &str)> {
    let parts = match id.split(':').collect::<Vec<_>>()[..] {
        [name] => (false, name, ""),
        [name, port] | ["" | "http", name, port] => (false, name, port),
        ["https", name, port] => (true, name, port),
        _ => return None,
    };
    (!parts.1.is_empty()).then_some(parts)
}

/// An address that may be dialled, and the node that it is on.
struct Host {
    ip: IpAddr,
    node: Option<String>,
}

impl Host {
    fn of(pod: &Object, address: Option<&str>) -> Result<Self, Status> {
        let ip = allowed(address.and_then(|ip| ip.parse().ok()))?;
        Ok(Self { ip, node: pod.text("/spec/nodeName").map(str::to_owned) })
    }
}

/// Global unicast addresses only.
fn allowed(ip: Option<IpAddr>) -> Result<IpAddr, Status> {
    let is_local = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    ip.map(|ip| ip.to_canonical())
        .filter(|ip| {
            !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_local(ip))
        })
        .ok_or_else(|| Status::bad_request("address not allowed"))
}

/// A ready pod behind a Service's port, which is given by name or number.
async fn endpoint(
    registry: &Registry,
    namespace: &str,
    name: &str,
    port: &str,
) -> Result<(Host, i64), Status> {
    let service = registry.get(&SERVICE, &Key::namespaced(namespace, name)).await?;
    let port = match port.parse::<i64>() {
        Err(_) => port,
        Ok(number) => {
            let found = service.items("/spec/ports").iter().find(|entry| entry["port"] == number);
            let missing =
                || unavailable(format!("no service port {number} found for service {name:?}"));
            found.ok_or_else(missing)?["name"].as_str().unwrap_or_default()
        }
    };
    let slices = registry.slices_of(namespace, name).await?;
    let mut candidates = Vec::new();
    for slice in &slices {
        let named = slice
            .items("/ports")
            .iter()
            .find(|entry| entry["name"].as_str().unwrap_or_default() == port);
        let Some(number) = named.and_then(|entry| entry["port"].as_i64()) else { continue };
        let ready = slice
            .items("/endpoints")
            .iter()
            .filter(|endpoint| endpoint["conditions"]["ready"] != false);
        candidates.extend(ready.map(|endpoint| (endpoint, number)));
    }
    candidates.shuffle(&mut rand::rng());

    // The Service's primary family goes first: its pods may listen on that one alone.
    let is_ipv6 = service.text("/spec/ipFamilies/0") == Some("IPv6");
    candidates.sort_by_key(|(candidate, _)| {
        candidate["addresses"][0].as_str().is_none_or(|address| address.contains(':') != is_ipv6)
    });

    for (candidate, number) in candidates {
        let address = &candidate["addresses"][0];
        if let Some(pod) = candidate["targetRef"]["name"].as_str()
            && let Ok(pod) = registry.get(&POD, &Key::namespaced(namespace, pod)).await
            && pod.items("/status/podIPs").iter().any(|entry| entry["ip"] == *address)
        {
            return Ok((Host::of(&pod, address.as_str())?, number));
        }
    }
    Err(unavailable(format!("no endpoints available for service {name:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_and_port_are_optional() {
        assert_eq!(split("web"), Some((false, "web", "")));
        assert_eq!(split("web:http"), Some((false, "web", "http")));
        assert_eq!(split("https:web:"), Some((true, "web", "")));
        assert_eq!([split("ftp:web:21"), split(":80"), split("a:b:c:d")], [None; 3]);
    }

    #[test]
    fn local_addresses_are_not_dialled() {
        for local in ["127.0.0.1", "0.0.0.0", "169.254.0.1", "::1", "::ffff:127.0.0.1", ""] {
            assert!(allowed(local.parse().ok()).is_err(), "{local}");
        }
        assert!(allowed("10.42.0.2".parse().ok()).is_ok());
    }
}
