//! The node's bridge with its address, routes and ports, and the MTU that pods get.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use rtnetlink::packet_route::link::{
    InfoBridge, InfoData, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteScope,
};
use rtnetlink::{Handle, LinkBridge, LinkUnspec};

use crate::link::{self, failed, hardware_address, host_link, is, name_of, with_netlink};
use crate::mesh::{self, MeshOptions};
use crate::{
    NetworkConfig, NetworkError, Pool, Route, SHARED_BRIDGE, alias, ipam, kernel, routes, sysctl,
};
use object_model::{HasFamily, IpFamily};

/// The MTU of pods on a machine without a default route.
pub(crate) const DEFAULT_MTU: u32 = 1500;
/// The kernel takes IPv6 away from a link with a smaller MTU.
pub(crate) const IPV6_MTU_MIN: u32 = 1280;
/// The source of the bridge's neighbour solicitations for forwarded packets. The kernel's own
/// link-local address would come up to a second after the first pod, and on some hosts never.
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// What the pod network takes from the host.
pub(crate) struct Host {
    /// See [`host_links`].
    pub(crate) links: Vec<String>,
    /// The MTU for a new pod.
    pub(crate) mtu: u32,
}

/// Makes what is missing of the bridge, and changes nothing else.
pub(crate) async fn ensure(
    config: &NetworkConfig,
    pool: &Pool,
    mesh: Option<&MeshOptions>,
) -> Result<Host, NetworkError> {
    with_netlink(async |handle| {
        let name = config.bridge.as_str();
        let families = config.families();
        let has_ipv6 = families.get(IpFamily::V6).is_some();
        if link::index_of(&handle, name).await?.is_none() {
            let mac = hardware_address(pool.gateway().primary());
            let bridge = LinkBridge::new(name).address(mac).up().build();
            match handle.link().add(bridge).execute().await {
                Err(error) if !is(&error, nix::Error::EEXIST) => return Err(failed(name)(error)),
                _ => {}
            }
        }

        let pods: BTreeSet<String> = pool.holders().iter().map(|uid| host_link(uid)).collect();
        let links = link::all().await?;
        let bridge = links.iter().find(|link| name_of(link) == Some(name));
        let bridge = bridge.ok_or_else(|| kernel(name)(io::ErrorKind::NotFound.into()))?;
        let index = bridge.header.index;

        sysctl::configure_bridge(name, families).map_err(kernel(name))?;
        configure(&handle, bridge, config).await?;
        for range in config.pod_cidr.iter() {
            ensure_address(&handle, index, name, ipam::gateway(range), range.prefix_length())
                .await?;
        }
        if has_ipv6 {
            ensure_address(&handle, index, name, LINK_LOCAL.into(), 64).await?;
        }
        let routes = routes::list(&links).await?;
        ensure_routes(&handle, index, config, &routes).await?;

        // Plug pods back in whose bridge was deleted.
        for port in links.iter().filter(|link| controller(link).is_none()) {
            if let Some(name) = name_of(port).filter(|name| pods.contains(*name)) {
                let plug =
                    LinkUnspec::new_with_ifindex(port.header.index).controller(index).build();
                handle.link().set(plug).execute().await.map_err(failed(name))?;
                link::set_hairpin(&handle, port.header.index, name).await?;
            }
        }

        // A bridge silently drops frames that are too large for a port, so new pods take the MTU
        // of those that run.
        let ports = links.iter().filter(|link| controller(link) == Some(index));
        let mtu = match (ports.filter_map(mtu_of).min(), mesh) {
            (None, Some(mesh)) => mesh::pod_mtu(mesh, name, &routes, &links).await?,
            (running, _) => running,
        };
        let uplinks = families.iter().filter_map(|family| uplink_mtu(family, &routes, &links));
        let mtu = mtu.or_else(|| uplinks.min()).unwrap_or(DEFAULT_MTU);
        let mtu = if has_ipv6 { mtu.max(IPV6_MTU_MIN) } else { mtu };
        Ok(Host { links: host_links(&links), mtu })
    })
    .await
}

/// The links by which the host routes: not loopback, ports of bridges, or the links of clusters.
pub(crate) fn host_links(links: &[LinkMessage]) -> Vec<String> {
    let routed = links.iter().filter(|link| {
        controller(link).is_none() && !link.header.flags.contains(LinkFlags::Loopback)
    });
    let names = routed.filter_map(name_of);
    let names = names.filter(|name| !is_cluster_bridge(name) && !link::is_host_link(name));
    names.map(str::to_owned).collect()
}

/// Whether a link is the bridge of any cluster, or one of its devices to other nodes.
pub(crate) fn is_cluster_bridge(name: &str) -> bool {
    name.starts_with("orch-") || name.split('-').next() == Some(SHARED_BRIDGE)
}

/// Sets the bridge up, gives it its alias, and has its packets pass netfilter.
async fn configure(
    handle: &Handle,
    bridge: &LinkMessage,
    config: &NetworkConfig,
) -> Result<(), NetworkError> {
    let name = config.bridge.as_str();
    // `ip link` shows whose it is.
    let owner = LinkAttribute::IfAlias(alias(&config.owner).to_owned());
    let is_named = config.owner.is_empty() || bridge.attributes.contains(&owner);
    if !is_named || !bridge.header.flags.contains(LinkFlags::Up) {
        let up = LinkUnspec::new_with_ifindex(bridge.header.index).up().append_attribute(owner);
        handle.link().set(up.build()).execute().await.map_err(failed(name))?;
    }

    // For this bridge alone; `bridge-nf-call-iptables` would filter all bridges of the host.
    for family in config.families().iter() {
        if has_setting(bridge, &calls_netfilter(family, false)) {
            let filtered = LinkBridge::new(name).append_info_data(calls_netfilter(family, true));
            handle.link().change(filtered.build()).execute().await.map_err(failed(name))?;
        }
    }
    Ok(())
}

fn calls_netfilter(family: IpFamily, is_on: bool) -> InfoBridge {
    match family {
        IpFamily::V4 => InfoBridge::NfCallIpTables(is_on),
        IpFamily::V6 => InfoBridge::NfCallIp6Tables(is_on),
    }
}

/// Whether the bridge has a setting with this value. False in a kernel that lacks the setting.
fn has_setting(bridge: &LinkMessage, setting: &InfoBridge) -> bool {
    let has_it = |info: &LinkInfo| {
        matches!(info, LinkInfo::Data(InfoData::Bridge(settings))
            if settings.contains(setting))
    };
    bridge.attributes.iter().any(
        |attribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(has_it)),
    )
}

/// Gives the link `name` an address of the node, unless it has it.
pub(crate) async fn ensure_address(
    handle: &Handle,
    index: u32,
    name: &str,
    address: IpAddr,
    prefix_length: u8,
) -> Result<(), NetworkError> {
    let mut present = link::addresses().await?;
    present.retain(|message| message.header.index == index);
    let mut of_length = present.iter().filter(|message| message.header.prefix_len == prefix_length);
    if of_length.any(|message| link::has_address(message, address)) {
        return Ok(());
    }
    link::add_address(handle, index, name, address, prefix_length).await
}

/// Adds the routes to this node's pods and the cluster ranges' `unreachable` routes, if missing.
async fn ensure_routes(
    handle: &Handle,
    index: u32,
    config: &NetworkConfig,
    routes: &[(RouteMessage, Route)],
) -> Result<(), NetworkError> {
    let has = |wanted: &dyn Fn(&Route) -> bool| routes.iter().any(|(_, route)| wanted(route));

    for pods in config.pod_cidr.iter() {
        if has(&|route| route.range == pods && route.link.as_ref() == Some(&config.bridge)) {
            continue;
        }
        // The route that the kernel made with the address.
        let route = routes::to(pods).output_interface(index).scope(RouteScope::Link);
        let mut route = route.protocol(RouteProtocol::Kernel).build();
        route.attributes.push(routes::source(ipam::gateway(pods)));
        handle.route().add(route).execute().await.map_err(failed(format!("route {pods}")))?;
    }

    for cluster in config.cluster_cidr.iter() {
        if !has(&|route| route.range == cluster && route.metric == config.metric) {
            routes::refuse(cluster, config.metric).await?;
        }
    }
    Ok(())
}

/// The MTU of a family's preferred default route: its own, or that of its link.
pub(crate) fn uplink_mtu(
    family: IpFamily,
    routes: &[(RouteMessage, Route)],
    links: &[LinkMessage],
) -> Option<u32> {
    let defaults = routes.iter().filter(|(_, route)| route.range.prefix_length() == 0);
    let defaults =
        defaults.filter(|(_, route)| route.range.family() == family && route.link.is_some());
    let (message, route) = defaults.min_by_key(|(_, route)| route.metric)?;

    let metrics = message.attributes.iter().flat_map(|attribute| match attribute {
        RouteAttribute::Metrics(metrics) => metrics.as_slice(),
        _ => &[],
    });
    let own = metrics.filter_map(|metric| match metric {
        RouteMetric::Mtu(mtu) => Some(*mtu),
        _ => None,
    });

    let link = links.iter().find(|link| name_of(link) == route.link.as_deref());
    // The MTU of loopback is more than a veth can have.
    own.chain(link.and_then(mtu_of)).min().map(|mtu| mtu.min(u16::MAX.into()))
}

pub(crate) fn mtu_of(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

/// The bridge or bond that the link is a port of.
fn controller(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Controller(index) => Some(*index),
        _ => None,
    })
}
