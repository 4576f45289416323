//! The addresses of this machine, and the one that its node is known by.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

use crate::footprint::is_bridge;
use crate::ranges::Ranges;
use object_model::Cidr;
use pki::Names;

/// Ends the label of the API's shared address, as in `eth0:vip`. It is none of the machine's own.
pub const VIP_LABEL: &str = ":vip";

/// An address of this machine.
#[derive(Debug, Clone)]
struct Address {
    ip: IpAddr,
    link: String,
    /// The link has a carrier. An idle `docker0` has none.
    running: bool,
}

/// The IPv4 routes of the main table, as the kernel prints them.
pub fn routing_table() -> String {
    std::fs::read_to_string("/proc/net/route").unwrap_or_default()
}

/// Addresses by which others can reach this machine, in the interfaces' order. Not among them:
/// loopback, link-local, and the bridges of clusters, which come and go with their nodes.
fn addresses(cluster: Cidr) -> std::io::Result<Vec<IpAddr>> {
    Ok(outside(cluster)?.into_iter().map(|address| address.ip).collect())
}

fn outside(cluster: Cidr) -> std::io::Result<Vec<Address>> {
    let mut addresses = list()?;
    addresses.retain(|address| is_outside(address, cluster));
    Ok(addresses)
}

fn list() -> std::io::Result<Vec<Address>> {
    let mut addresses = Vec::new();
    for interface in getifaddrs()? {
        let usable = interface.flags.contains(InterfaceFlags::IFF_UP)
            && !interface.flags.contains(InterfaceFlags::IFF_LOOPBACK)
            && !interface.interface_name.ends_with(VIP_LABEL);
        let Some(storage) = interface.address.filter(|_| usable) else { continue };
        let v4 = storage.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        let v6 = storage.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip()));
        addresses.extend(v4.or(v6).map(|ip| Address {
            ip,
            // A further address may have a label, such as `eth0:1`.
            link: interface.interface_name.split(':').next().unwrap_or_default().to_owned(),
            running: interface.flags.contains(InterfaceFlags::IFF_RUNNING),
        }));
    }
    Ok(addresses)
}

fn is_outside(address: &Address, cluster: Cidr) -> bool {
    match address.ip {
        _ if is_bridge(&address.link) => false,
        IpAddr::V4(address) => !cluster.contains(address) && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_unicast_link_local(),
    }
}

/// The names and addresses for this machine's certificates, when its API server listens on `api`.
pub fn names(host: &str, node: &str, ranges: Ranges, api: IpAddr) -> std::io::Result<Names> {
    let mut addresses = addresses(ranges.cluster)?;
    addresses.push(ranges.bridge().into());
    addresses.extend(Some(api).filter(|ip| !ip.is_unspecified()));
    let node = node.to_owned();
    let host = host.to_owned();
    Ok(Names { node, host, addresses, api_service: ranges.api_service() })
}

/// Whether a server that listens on `address` is reached at no other address of the machine.
pub fn is_specific(address: IpAddr) -> bool {
    !address.is_unspecified() && !address.is_loopback()
}

/// The address the `kubernetes` Service leads to when the API server listens on `api`: pods reach it by
/// any address of the machine but loopback.
pub fn advertised(api: SocketAddr, ranges: Ranges) -> std::io::Result<SocketAddr> {
    if is_specific(api.ip()) {
        return Ok(api);
    }
    Ok(SocketAddr::new(node_address(ranges, None, None)?, api.port()))
}

/// The address this machine is known by: `fixed` if one is given, else one on the link of the default
/// route, else its first. `current` is kept if it is as good as any. A machine that has no such
/// address is reached from its pods by its address on the bridge.
pub fn node_address(
    ranges: Ranges,
    fixed: Option<IpAddr>,
    current: Option<IpAddr>,
) -> std::io::Result<IpAddr> {
    let chosen = match fixed {
        Some(fixed) => match UdpSocket::bind((fixed, 0)) {
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => None,
            // Another error, such as a lack of descriptors, says nothing about the address.
            _ => Some(fixed),
        },
        None => choose(&outside(ranges.cluster)?, default_link(&routing_table()), current),
    };
    Ok(chosen.unwrap_or_else(|| ranges.bridge().into()))
}

/// [`node_address`], but the address by which this machine reaches one of `masters` comes first: on
/// virtual machines the default route often leaves by an address that all of them have. While the
/// link of `current` is down, another route does not count.
pub fn address_towards(
    masters: &[SocketAddr],
    ranges: Ranges,
    fixed: Option<IpAddr>,
    current: Option<IpAddr>,
) -> std::io::Result<IpAddr> {
    let own = outside(ranges.cluster)?;
    let others =
        || masters.iter().filter(|master| own.iter().all(|address| address.ip != master.ip()));
    if fixed.is_some() || others().next().is_none() {
        return node_address(ranges, fixed, current);
    }
    let is_running = |ip: &IpAddr| own.iter().any(|address| address.ip == *ip && address.running);
    let sources = Vec::from_iter(others().filter_map(source_towards).filter(is_running));
    let is_held = |ip: &IpAddr| UdpSocket::bind((*ip, 0)).is_ok();
    let kept = current.filter(|ip| {
        let is_outside = !matches!(ip, IpAddr::V4(ip) if ranges.cluster.contains(*ip));
        sources.contains(ip) || (is_outside && is_held(ip) && !is_running(ip))
    });
    kept.or_else(|| sources.first().copied())
        .map_or_else(|| node_address(ranges, None, current), Ok)
}

/// The source address that the kernel would use. No packet is sent.
pub fn source_towards(peer: &SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(peer).and_then(|()| socket.local_addr()).ok().map(|local| local.ip())
}

/// Refuses a `--node-ip` that the machine does not have.
pub fn check_node_ip(node_ip: Ipv4Addr) -> anyhow::Result<()> {
    let mut held = Vec::from_iter(list()?.into_iter().map(|address| address.ip));
    held.retain(IpAddr::is_ipv4);
    let list = Vec::from_iter(held.iter().map(IpAddr::to_string)).join(", ");
    anyhow::ensure!(
        held.contains(&node_ip.into()),
        "--node-ip {node_ip} is not an address of this machine, which has {}",
        if list.is_empty() { "none yet" } else { &list }
    );
    Ok(())
}

fn choose(all: &[Address], default_link: Option<&str>, current: Option<IpAddr>) -> Option<IpAddr> {
    let rank = |address: &&Address| {
        let on_default_link = Some(address.link.as_str()) == default_link;
        (!on_default_link, Some(address.ip) != current, !address.running)
    };
    all.iter().filter(|address| address.ip.is_ipv4()).min_by_key(rank).map(|address| address.ip)
}

/// The link of the default route with the lowest metric. The two halves of the address space that a
/// VPN routes do not count: the node keeps its address while the VPN comes and goes.
fn default_link(routing_table: &str) -> Option<&str> {
    let defaults =
        routing_table.lines().filter_map(
            |line| match Vec::from_iter(line.split_whitespace())[..] {
                [link, "00000000", _, _, _, _, metric, "00000000", ..] if link != "*" => {
                    Some((metric.parse::<i64>().ok()?, link))
                }
                _ => None,
            },
        );
    defaults.min().map(|(_, link)| link)
}

/// The machine's IPv4 addresses, each with its link and mask.
pub fn own_addresses() -> impl Iterator<Item = (String, Ipv4Addr, Ipv4Addr)> {
    let v4 = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip());
    let is_own = |interface: &InterfaceAddress| {
        interface.flags.contains(InterfaceFlags::IFF_UP)
            && !interface.interface_name.ends_with(VIP_LABEL)
    };
    getifaddrs().into_iter().flatten().filter(is_own).filter_map(move |interface| {
        let link = interface.interface_name.split(':').next()?.to_owned();
        Some((link, v4(interface.address)?, v4(interface.netmask)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_route_is_that_of_the_lowest_metric_and_no_vpns_half() {
        let table = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
            tun0 00000000 0100080A 0003 0 0 0 00000080 0 0 0
            wlan0 00000000 0101A8C0 0003 0 0 600 00000000 0 0 0
            eth0 00000000 0102A8C0 0003 0 0 100 00000000 0 0 0";
        assert_eq!(default_link(table), Some("eth0"));
        assert_eq!(default_link(""), None);
    }

    /// Goal: a cluster on a machine without an address does not restart whenever a neighbour starts.
    #[test]
    fn the_bridge_of_another_cluster_has_no_address_of_the_machine() {
        let counts = |link: &str| {
            let address = Address { ip: [10, 245, 0, 1].into(), link: link.into(), running: true };
            is_outside(&address, Ranges::default().cluster)
        };
        assert_eq!(["eth0", "orch-8badf00d", "orch0"].map(counts), [true, false, false]);
    }

    #[test]
    fn an_address_is_kept_until_it_goes_or_the_default_route_leaves_it() {
        let ip = |last: u8| IpAddr::from([192, 0, 2, last]);
        let all = [(1, "docker0", false), (2, "eth0", true), (3, "eth0", true), (4, "wlan0", true)];
        let all =
            all.map(|(last, link, running)| Address { ip: ip(last), link: link.into(), running });
        for (default_link, current, chosen) in [
            (Some("eth0"), None, 2),
            (Some("eth0"), Some(3), 3),
            (Some("eth0"), Some(9), 2),
            (Some("wlan0"), Some(2), 4),
            (None, Some(4), 4),
            (None, None, 2),
        ] {
            assert_eq!(choose(&all, default_link, current.map(ip)), Some(ip(chosen)));
        }
        assert_eq!(choose(&[], None, Some(ip(2))), None);
    }
}
