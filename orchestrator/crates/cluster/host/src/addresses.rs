//! The addresses of this machine, and the one that its node is known by.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

use crate::footprint::is_bridge;
use crate::ipv6::{self, AddressState};
use crate::ranges::Ranges;
use object_model::ip::to_number;
use object_model::{HasFamily as _, IpFamily, IpRange, IpRanges, Ips};
use pki::Names;

/// Ends the label of the API's shared address, as in `eth0:vip`. It is none of the machine's own.
pub const VIP_LABEL: &str = ":vip";

/// An address of this machine.
#[derive(Debug, Clone)]
pub struct Address {
    pub ip: IpAddr,
    pub link: String,
    /// The addresses that are on the link.
    pub network: IpRange,
    /// The link has a carrier. An idle `docker0` has none.
    running: bool,
    is_on_loopback: bool,
    state: AddressState,
}

/// The IPv4 routes of the main table, as the kernel prints them.
pub fn routing_table() -> String {
    std::fs::read_to_string("/proc/net/route").unwrap_or_default()
}

/// Addresses by which others can reach this machine, in the interfaces' order. Not among them:
/// loopback, link-local, and the bridges of clusters, which come and go with their nodes.
fn addresses(cluster: IpRanges) -> std::io::Result<Vec<IpAddr>> {
    Ok(outside(cluster)?.into_iter().map(|address| address.ip).collect())
}

fn outside(cluster: IpRanges) -> std::io::Result<Vec<Address>> {
    let mut addresses = list()?;
    addresses.retain(|address| is_outside(address, cluster));
    Ok(addresses)
}

/// The addresses of all links but loopback.
fn list() -> std::io::Result<Vec<Address>> {
    let mut addresses = list_with_loopback()?;
    addresses.retain(|address| !address.is_on_loopback);
    Ok(addresses)
}

fn list_with_loopback() -> std::io::Result<Vec<Address>> {
    let interfaces = getifaddrs()?;
    let states = ipv6::address_states();
    let addresses = interfaces.filter_map(|interface| {
        let ip = ip_of(interface.address?)?;
        let state = states.get(&ip).copied().unwrap_or(AddressState::Stable);
        let is_shared =
            state == AddressState::Shared || interface.interface_name.ends_with(VIP_LABEL);
        if is_shared || !interface.flags.contains(InterfaceFlags::IFF_UP) {
            return None;
        }

        let prefix_length = to_number(ip_of(interface.netmask?)?).count_ones();
        Some(Address {
            ip,
            // A further address may have a label, such as `eth0:1`.
            link: interface.interface_name.split(':').next()?.to_owned(),
            network: IpRange::around(ip, prefix_length.try_into().ok()?)?,
            running: interface.flags.contains(InterfaceFlags::IFF_RUNNING),
            is_on_loopback: interface.flags.contains(InterfaceFlags::IFF_LOOPBACK),
            state,
        })
    });
    Ok(addresses.collect())
}

fn ip_of(storage: SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = storage.as_sockaddr_in().map(|address| address.ip().into());
    ipv4.or_else(|| storage.as_sockaddr_in6().map(|address| address.ip().into()))
}

fn is_outside(address: &Address, cluster: IpRanges) -> bool {
    let is_link_local = match address.ip {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !is_bridge(&address.link) && !cluster.contains(address.ip) && !is_link_local
}

/// Whether the address is of use only together with the name of a link.
pub fn needs_scope(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

/// The names and addresses for this machine's certificates, when its API server listens on `api`.
pub fn names(host: &str, node: &str, ranges: Ranges, api: IpAddr) -> std::io::Result<Names> {
    let mut addresses = addresses(ranges.cluster)?;
    addresses.push(ranges.bridge());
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

/// The node's addresses: [`address_towards`] the masters and, with dual stack, one of the secondary
/// family if the machine has any.
pub fn node_addresses(
    masters: &[SocketAddr],
    ranges: Ranges,
    fixed: Option<Ips>,
    current: Option<Ips>,
) -> std::io::Result<Ips> {
    let of = |addresses: Option<Ips>, family| addresses?.get(family);
    let family = ranges.primary_family();
    let primary = address_towards(masters, ranges, of(fixed, family), of(current, family))?;
    let Some(family) = ranges.cluster.families().secondary() else { return Ok(primary.into()) };

    let secondary = match of(fixed, family) {
        Some(fixed) => of_family(family, ranges, Some(fixed), None)?,
        None => {
            let all = outside(ranges.cluster)?;
            choose_secondary(&all, primary, default_link_of(family), of(current, family))
        }
    };
    Ok(Ips::first_of_each([primary].into_iter().chain(secondary)).expect("there is one"))
}

/// An address of the other family on the link of `primary`, else on that of its default route. Other
/// links do not count: `docker0` has the same address on every machine.
fn choose_secondary(
    all: &[Address],
    primary: IpAddr,
    default_link: Option<String>,
    current: Option<IpAddr>,
) -> Option<IpAddr> {
    let own_link = all.iter().find(|address| address.ip == primary).map(|own| own.link.clone());
    own_link.into_iter().chain(default_link).find_map(|link| {
        let mut candidates = all.to_vec();
        candidates
            .retain(|address| address.link == link && address.ip.family() != primary.family());
        choose(&candidates, None, current)
    })
}

/// The address this machine is known by, which is of the cluster's primary family. A machine that has
/// no such address is reached from its pods by its address on the bridge.
pub fn node_address(
    ranges: Ranges,
    fixed: Option<IpAddr>,
    current: Option<IpAddr>,
) -> std::io::Result<IpAddr> {
    let chosen = of_family(ranges.primary_family(), ranges, fixed, current)?;
    Ok(chosen.unwrap_or_else(|| ranges.bridge()))
}

/// The machine's address of one family: `fixed` if one is given, else one on the link of the default
/// route, else its first. `current` is kept if it is as good as any.
pub fn of_family(
    family: IpFamily,
    ranges: Ranges,
    fixed: Option<IpAddr>,
    current: Option<IpAddr>,
) -> std::io::Result<Option<IpAddr>> {
    if let Some(fixed) = fixed {
        return Ok(match UdpSocket::bind((fixed, 0)) {
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => None,
            // Another error, such as a lack of descriptors, says nothing about the address.
            _ => Some(fixed),
        });
    }

    let mut candidates = outside(ranges.cluster)?;
    candidates.retain(|address| address.ip.family() == family);
    Ok(choose(&candidates, default_link_of(family).as_deref(), current))
}

fn default_link_of(family: IpFamily) -> Option<String> {
    match family {
        IpFamily::V4 => default_link(&routing_table()).map(str::to_owned),
        IpFamily::V6 => ipv6::default_link(ipv6::routes()),
    }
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
    let is_other = |ip: IpAddr| {
        ip.family() == ranges.primary_family() && own.iter().all(|address| address.ip != ip)
    };
    let others = || masters.iter().filter(|master| is_other(master.ip()));
    if fixed.is_some() || others().next().is_none() {
        return node_address(ranges, fixed, current);
    }
    let is_running = |ip: &IpAddr| own.iter().any(|address| address.ip == *ip && address.running);
    let sources = Vec::from_iter(others().filter_map(source_towards).filter(is_running));
    let is_held = |ip: &IpAddr| UdpSocket::bind((*ip, 0)).is_ok();
    let kept = current.filter(|ip| {
        let is_outside = !ranges.cluster.contains(*ip);
        sources.contains(ip) || (is_outside && is_held(ip) && !is_running(ip))
    });
    kept.or_else(|| sources.first().copied())
        .map_or_else(|| node_address(ranges, None, current), Ok)
}

/// The source address that the kernel would use, or a stable one in place of a temporary one. No
/// packet is sent.
pub fn source_towards(peer: &SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((peer.ip().family().unspecified(), 0)).ok()?;
    let source = socket.connect(peer).and_then(|()| socket.local_addr()).ok()?.ip();
    if source.is_ipv4() { Some(source) } else { stable_form(source, list_with_loopback().ok()?) }
}

/// A temporary address is made from the prefix of a stable one on the same link.
fn stable_form(source: IpAddr, mut all: Vec<Address>) -> Option<IpAddr> {
    let used = all.iter().find(|address| address.ip == source)?.clone();
    all.retain(|address| address.link == used.link && used.network.contains(address.ip));
    choose(&all, None, Some(source))
}

/// Refuses a `--node-ip` that the machine does not have.
pub fn check_node_ip(node_ip: Ips) -> anyhow::Result<()> {
    node_ip.iter().try_for_each(check_held)
}

fn check_held(node_ip: IpAddr) -> anyhow::Result<()> {
    anyhow::ensure!(!needs_scope(node_ip), "--node-ip {node_ip} is link-local; choose another");
    let mut held = Vec::from_iter(list()?.into_iter().map(|address| address.ip));
    held.retain(|ip| ip.family() == node_ip.family() && !needs_scope(*ip));
    let list = Vec::from_iter(held.iter().map(IpAddr::to_string)).join(", ");
    let none = format!("no {} address yet", node_ip.family().name());
    anyhow::ensure!(
        held.contains(&node_ip),
        "--node-ip {node_ip} is not an address of this machine, which has {}; give an address \
         that a NAT leads to it as --node-external-ip",
        if list.is_empty() { &none } else { &list }
    );
    Ok(())
}

fn choose(all: &[Address], default_link: Option<&str>, current: Option<IpAddr>) -> Option<IpAddr> {
    let rank = |address: &&Address| {
        let on_default_link = Some(address.link.as_str()) == default_link;
        (!on_default_link, address.state, Some(address.ip) != current, !address.running)
    };
    let usable = all.iter().filter(|address| address.state != AddressState::Unstable);
    usable.min_by_key(rank).map(|address| address.ip)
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

/// Whether this machine has the address, also on a link that is down. In doubt it has.
pub fn is_own(ip: IpAddr) -> bool {
    let Ok(mut interfaces) = getifaddrs() else { return true };
    let is_shared = ipv6::address_states().get(&ip) == Some(&AddressState::Shared);
    !is_shared
        && interfaces.any(|interface| {
            interface.address.and_then(ip_of) == Some(ip)
                && !interface.interface_name.ends_with(VIP_LABEL)
        })
}

/// The machine's addresses, without the API's shared one.
pub fn own_addresses() -> impl Iterator<Item = Address> {
    list_with_loopback().unwrap_or_default().into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(ip: IpAddr, link: &str) -> Address {
        let network = IpRange::around(ip, 24).expect("a prefix");
        let state = AddressState::Stable;
        Address { ip, link: link.into(), network, running: true, is_on_loopback: false, state }
    }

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
            let address = address([10, 245, 0, 1].into(), link);
            is_outside(&address, Ranges::default().cluster)
        };
        assert_eq!(["eth0", "orch-8badf00d", "orch0"].map(counts), [true, false, false]);
    }

    #[test]
    fn an_address_is_kept_until_it_goes_or_the_default_route_leaves_it() {
        let ip = |last: u8| IpAddr::from([192, 0, 2, last]);
        let all = [(1, "docker0", false), (2, "eth0", true), (3, "eth0", true), (4, "wlan0", true)];
        let all = all.map(|(last, link, running)| Address { running, ..address(ip(last), link) });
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

    #[test]
    fn a_temporary_address_is_never_the_nodes() {
        let on_link = |text: &str| address(text.parse().expect("an address"), "eth0");
        let temporary = Address { state: AddressState::Unstable, ..on_link("2001:db8::abcd") };
        let all = [temporary, on_link("fd00::1"), on_link("2001:db8::1")];
        assert_eq!(choose(&all[..1], Some("eth0"), Some(all[0].ip)), None);
        assert_eq!(stable_form(all[0].ip, all.to_vec()), Some(all[2].ip));
        assert_eq!(stable_form(all[1].ip, all.to_vec()), Some(all[1].ip));
    }

    #[test]
    fn the_second_address_is_on_the_link_of_the_first_or_of_the_default_route() {
        let all = [
            ("fd00::1", "eth1"),
            ("172.17.0.1", "docker0"),
            ("10.0.2.15", "eth0"),
            ("192.0.2.1", "eth1"),
        ];
        let all = all.map(|(ip, link)| address(ip.parse().expect("an address"), link));
        let among =
            |count: usize| choose_secondary(&all[..count], all[0].ip, Some("eth0".into()), None);
        assert_eq!([4, 3, 2].map(among), [Some(all[3].ip), Some(all[2].ip), None]);
    }
}
