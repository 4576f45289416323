//! The node's bridge with its address, routes and ports, and the MTU that pods get.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use futures_util::TryStreamExt as _;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{
    InfoBridge, InfoData, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteScope,
};
use rtnetlink::{Handle, LinkBridge, LinkUnspec, RouteMessageBuilder};

use crate::link::{self, failed, hardware_address, host_link, is, name_of, with_netlink};
use crate::mesh::{self, MeshOptions};
use crate::{NetworkConfig, NetworkError, Pool, Route, SHARED_BRIDGE, alias, kernel, routes};

/// The MTU of pods on a machine without a default route.
pub(crate) const DEFAULT_MTU: u32 = 1500;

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
        let gateway = pool.gateway();
        if link::index_of(&handle, name).await?.is_none() {
            let bridge = LinkBridge::new(name).address(hardware_address(gateway)).up().build();
            match handle.link().add(bridge).execute().await {
                Err(error) if !is(&error, nix::Error::EEXIST) => return Err(failed(name)(error)),
                _ => {}
            }
        }

        let pods: BTreeSet<String> = pool.holders().iter().map(|uid| host_link(uid)).collect();
        let links = link::all(&handle).await?;
        let bridge = links.iter().find(|link| name_of(link) == Some(name));
        let bridge = bridge.ok_or_else(|| kernel(name)(io::ErrorKind::NotFound.into()))?;
        let index = bridge.header.index;

        configure(&handle, bridge, config).await?;
        ensure_address(&handle, index, name, gateway, config.pod_cidr.prefix_length()).await?;
        let routes = routes::list(&handle, &links).await?;
        ensure_routes(&handle, index, config, gateway, &routes).await?;

        // Plug pods back in whose bridge was deleted.
        for port in links.iter().filter(|link| controller(link).is_none()) {
            if let Some(name) = name_of(port).filter(|name| pods.contains(*name)) {
                let plug = LinkUnspec::new_with_index(port.header.index).controller(index).build();
                handle.link().set(plug).execute().await.map_err(failed(name))?;
                link::set_hairpin(&handle, port.header.index, name).await?;
            }
        }

        // A bridge silently drops frames that are too large for a port, so new pods take the MTU
        // of those that run.
        let ports = links.iter().filter(|link| controller(link) == Some(index));
        let mtu = match (ports.filter_map(mtu_of).min(), mesh) {
            (None, Some(mesh)) => mesh::pod_mtu(&handle, mesh, name, &routes, &links).await?,
            (running, _) => running,
        };
        let mtu = mtu.or_else(|| uplink_mtu(&routes, &links));
        Ok(Host { links: host_links(&links), mtu: mtu.unwrap_or(DEFAULT_MTU) })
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

/// Whether a link is the bridge of any cluster, or one of a bridge's vxlan devices.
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
        let up = LinkUnspec::new_with_index(bridge.header.index).up().append_extra_attribute(owner);
        handle.link().set(up.build()).execute().await.map_err(failed(name))?;
    }

    // For this bridge alone; `bridge-nf-call-iptables` would filter all bridges of the host.
    if skips_netfilter(bridge) {
        let filtered = LinkBridge::new(name).nf_call_iptables(true).build();
        handle.link().change(filtered).execute().await.map_err(failed(name))?;
    }
    Ok(())
}

/// Whether the bridge has `nf_call_iptables` off. False in a kernel that lacks the setting.
fn skips_netfilter(bridge: &LinkMessage) -> bool {
    let is_off = |info: &LinkInfo| {
        matches!(info, LinkInfo::Data(InfoData::Bridge(settings))
            if settings.contains(&InfoBridge::NfCallIpTables(false)))
    };
    bridge.attributes.iter().any(
        |attribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(is_off)),
    )
}

/// Gives the link `name` the node's address in its pod range.
pub(crate) async fn ensure_address(
    handle: &Handle,
    index: u32,
    name: &str,
    gateway: Ipv4Addr,
    prefix_length: u8,
) -> Result<(), NetworkError> {
    let context = || format!("{name}: address {gateway}");
    let present = handle.address().get().set_link_index_filter(index).execute();
    let present: Vec<_> = present.try_collect().await.map_err(failed(context()))?;
    let wanted = AddressAttribute::Local(gateway.into());
    let mut of_length = present.iter().filter(|address| address.header.prefix_len == prefix_length);
    if of_length.any(|address| address.attributes.contains(&wanted)) {
        return Ok(());
    }

    let added = handle.address().add(index, gateway.into(), prefix_length).replace();
    added.execute().await.map_err(failed(context()))
}

/// Adds the route to this node's pods and the cluster range's `unreachable` route, if missing.
async fn ensure_routes(
    handle: &Handle,
    index: u32,
    config: &NetworkConfig,
    gateway: Ipv4Addr,
    routes: &[(RouteMessage, Route)],
) -> Result<(), NetworkError> {
    let pods = config.pod_cidr;
    let cluster = config.cluster_cidr;
    let has = |wanted: &dyn Fn(&Route) -> bool| routes.iter().any(|(_, route)| wanted(route));
    let has_pods = has(&|route| route.range == pods && route.link.as_ref() == Some(&config.bridge));
    let has_cluster = has(&|route| route.range == cluster && route.metric == config.metric);

    if !has_pods {
        // The route that the kernel made with the address.
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(pods.network(), pods.prefix_length())
            .output_interface(index)
            .pref_source(gateway)
            .scope(RouteScope::Link)
            .protocol(RouteProtocol::Kernel)
            .build();
        handle.route().add(route).execute().await.map_err(failed(format!("route {pods}")))?;
    }
    if !has_cluster {
        routes::refuse(cluster, config.metric).await?;
    }
    Ok(())
}

/// The MTU of the preferred default route: its own, or that of its link.
pub(crate) fn uplink_mtu(routes: &[(RouteMessage, Route)], links: &[LinkMessage]) -> Option<u32> {
    let defaults = routes.iter().filter(|(_, route)| route.range.prefix_length() == 0);
    let defaults = defaults.filter(|(_, route)| route.link.is_some());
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
