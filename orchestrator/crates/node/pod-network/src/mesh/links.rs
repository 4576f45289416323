//! The vxlan device, and each peer's route, neighbour and forwarding entry.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use futures_util::TryStreamExt as _;
use nix::errno::Errno;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{
    InfoData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags};
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteType,
};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan, NeighbourAddRequest, RouteMessageBuilder};

use super::{MeshOptions, Peer, Vxlan, cluster_set};
use crate::bridge::{self, DEFAULT_MTU, mtu_of};
use crate::link::{self, failed, hardware_address, is, name_of, with_netlink};
use crate::{
    Network, NetworkError, Route, VXLAN_SUFFIX, alias, forwarding, kernel, routes, sysctl,
};
use object_model::Cidr;

/// The protocol number of the routes to peers; the route of the Service range has 201.
pub(super) const PROTOCOL: u8 = 202;
/// The protocol number of the routes to other clusters.
pub(super) const CLUSTER_SET_PROTOCOL: RouteProtocol = RouteProtocol::Other(203);
/// The headers of IPv4, UDP, vxlan and the inner Ethernet frame.
const VXLAN_OVERHEAD: u32 = 50;

/// The vxlan device that belongs to a bridge.
pub(crate) fn device_name(bridge: &str) -> String {
    format!("{bridge}{VXLAN_SUFFIX}")
}

/// Whether a cluster has made the route for another member of its federation.
pub(crate) fn leads_to_cluster(route: &RouteMessage) -> bool {
    route.header.protocol == CLUSTER_SET_PROTOCOL
}

/// Writes the entries, and knows the links that they depend on.
pub(super) struct Links<'a> {
    network: &'a Network,
    options: &'a MeshOptions,
    protocol: RouteProtocol,
    /// The name of the vxlan device.
    name: String,
    /// The index of the vxlan device.
    pub(super) device: Option<u32>,
    /// The index of the link with the node's address.
    pub(super) underlay: Option<u32>,
}

impl<'a> Links<'a> {
    pub(super) fn new(network: &'a Network, options: &'a MeshOptions) -> Self {
        let protocol = RouteProtocol::Other(PROTOCOL);
        let name = device_name(&network.config.bridge);
        Self { network, options, protocol, name, device: None, underlay: None }
    }

    /// The links to the nodes of other clusters.
    pub(super) fn to_clusters(network: &'a Network, options: &'a MeshOptions) -> Self {
        let name = cluster_set::device_name(&network.config.bridge);
        Self { protocol: CLUSTER_SET_PROTOCOL, name, ..Self::new(network, options) }
    }

    /// Makes or removes the device, and removes the routes to other nodes than those of `ranges`.
    /// Returns the largest packet that should reach a peer.
    pub(super) async fn ensure(
        &mut self,
        needs_device: bool,
        ranges: &BTreeSet<Cidr>,
    ) -> Result<u32, NetworkError> {
        let vxlan = if needs_device { self.options.vxlan } else { None };
        with_netlink(async |handle| {
            let links = link::all(&handle).await?;
            let routes = routes::list(&handle, &links).await?;
            let mtu = self.sync_device(&handle, vxlan, &routes, &links).await?;
            for (message, route) in routes {
                if self.leads_to_node(&route) && !ranges.contains(&route.range) {
                    let deleted = handle.route().del(message).execute().await;
                    unless_gone(deleted, || format!("route {}", route.range))?;
                }
            }
            Ok(mtu)
        })
        .await
    }

    /// Makes the device with these settings, or removes it. Returns the largest packet that should
    /// reach a peer.
    pub(super) async fn sync_device(
        &mut self,
        handle: &Handle,
        vxlan: Option<Vxlan>,
        routes: &[(RouteMessage, Route)],
        links: &[LinkMessage],
    ) -> Result<u32, NetworkError> {
        let network = self.network;
        let options = self.options;
        self.underlay = link_with(handle, options.address).await?;
        let mtu = mtu(options, network.config.mtu, self.underlay, routes, links);
        let name = self.name.as_str();
        let mut device = links.iter().find(|link| name_of(link) == Some(name));
        let fits = |device| vxlan.is_some_and(|vxlan| has(device, vxlan, options.address));
        if let Some(unfit) = device.take_if(|device| !fits(*device)) {
            link::delete(handle, unfit.header.index, name).await?;
        }
        self.device = match vxlan {
            Some(vxlan) => Some(self.ensure_device(handle, device, vxlan, mtu).await?),
            None => None,
        };
        Ok(mtu)
    }

    /// True also of the routes that the cloud controller of an earlier version made.
    fn leads_to_node(&self, route: &Route) -> bool {
        let config = &self.network.config;
        route.metric == config.metric
            && route.range != config.cluster_cidr
            && config.cluster_cidr.overlaps(route.range)
    }

    /// Makes what is missing of the device, and returns its index.
    async fn ensure_device(
        &self,
        handle: &Handle,
        present: Option<&LinkMessage>,
        Vxlan { port, vni }: Vxlan,
        mtu: u32,
    ) -> Result<u32, NetworkError> {
        let config = &self.network.config;
        let gateway = self.network.gateway();
        let name = self.name.clone();
        if present.is_none() {
            let device = LinkVxlan::new(&name, vni).port(port).local(self.options.address);
            let device = device.learning(false).address(hardware_address(gateway)).build();
            let context = format!("{name}: making a vxlan device (else use --pod-network direct)");
            handle.link().add(device).execute().await.map_err(failed(context))?;
        }
        let index = link::index_of(handle, &name).await?;
        let index = index.ok_or_else(|| kernel(&name)(io::ErrorKind::NotFound.into()))?;
        sysctl::configure_bridge(&name).map_err(kernel(&name))?;
        forwarding::enable_link(&name).map_err(kernel(&name))?;
        // Masquerading takes the address of the outgoing link.
        bridge::ensure_address(handle, index, &name, gateway, 32).await?;
        let is_up = |link: &LinkMessage| link.header.flags.contains(LinkFlags::Up);
        if !present.is_some_and(|link| is_up(link) && mtu_of(link) == Some(mtu)) {
            let owner = LinkAttribute::IfAlias(alias(&config.owner).to_owned());
            let up = LinkUnspec::new_with_index(index).mtu(mtu).up().append_extra_attribute(owner);
            let context = format!("{name}: UDP port {port} (choose another with --vxlan-port)");
            handle.link().set(up.build()).execute().await.map_err(failed(context))?;
        }
        Ok(index)
    }

    /// Writes a peer's entries, the route last. `remote` is its device, if that differs from ours.
    pub(super) async fn add(
        &self,
        handle: &Handle,
        peer: &Peer,
        remote: Option<Vxlan>,
    ) -> Result<(), NetworkError> {
        let Peer { pod_cidr, address, .. } = *peer;
        let route = self.route_to(peer).pref_source(self.network.gateway());
        let device = if peer.is_encapsulated { self.device } else { None };
        let (route, context) = match device {
            Some(device) => {
                let [mut forwarding, neighbour] = entries(handle, device, peer);
                if let Some(Vxlan { port, vni }) = remote {
                    let settings = [NeighbourAttribute::Port(port), NeighbourAttribute::Vni(vni)];
                    forwarding.message_mut().attributes.extend(settings);
                }
                for entry in [forwarding, neighbour] {
                    let added = entry.replace().execute().await;
                    added.map_err(failed(format!("vxlan entry for {address}")))?;
                }
                let route = route.gateway(peer.gateway()).output_interface(device).onlink();
                (route.build(), format!("route {pod_cidr}"))
            }
            None => {
                let mut route = route.gateway(address).build();
                let mtu = self.network.config.mtu.map(RouteMetric::Mtu);
                route.attributes.extend(mtu.map(|mtu| RouteAttribute::Metrics(vec![mtu])));
                (route, format!("route {pod_cidr} via {address}, which must be on the same link"))
            }
        };
        handle.route().add(route).replace().execute().await.map_err(failed(context))
    }

    /// Removes these peers' entries.
    pub(super) async fn remove(&self, peers: &[Peer]) -> Result<(), NetworkError> {
        with_netlink(async |handle| {
            for peer in peers {
                let context = || format!("removing the route {}", peer.pod_cidr);
                let route = self.route_to(peer).kind(RouteType::Unspec).build();
                unless_gone(handle.route().del(route).execute().await, context)?;
                let Some(device) = self.device else { continue };
                for mut entry in entries(&handle, device, peer) {
                    let deleted = handle.neighbours().del(entry.message_mut().clone());
                    unless_gone(deleted.execute().await, context)?;
                }
            }
            Ok(())
        })
        .await
    }

    fn route_to(&self, peer: &Peer) -> RouteMessageBuilder<Ipv4Addr> {
        RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(peer.pod_cidr.network(), peer.pod_cidr.prefix_length())
            .protocol(self.protocol)
            .priority(self.network.config.metric)
    }
}

/// A peer's forwarding entry and its neighbour entry.
fn entries(handle: &Handle, device: u32, peer: &Peer) -> [NeighbourAddRequest; 2] {
    let neighbours = handle.neighbours();
    let mac = hardware_address(peer.gateway());
    let forwarding = neighbours.add_bridge(device, &mac).flags(NeighbourFlags::Own);
    [
        forwarding.destination(peer.address.into()),
        neighbours.add(device, peer.gateway().into()).link_layer_address(&mac),
    ]
}

fn unless_gone(
    deleted: Result<(), rtnetlink::Error>,
    context: impl FnOnce() -> String,
) -> Result<(), NetworkError> {
    let gone = [Errno::ESRCH, Errno::ENOENT, Errno::ENODEV];
    match deleted {
        Err(error) if !gone.iter().any(|errno| is(&error, *errno)) => Err(failed(context())(error)),
        _ => Ok(()),
    }
}

/// Whether the device has these settings, which cannot be changed later.
fn has(device: &LinkMessage, Vxlan { port, vni }: Vxlan, local: Ipv4Addr) -> bool {
    let wanted = [InfoVxlan::Id(vni), InfoVxlan::Port(port), InfoVxlan::Local(local)];
    let fits = |info: &LinkInfo| {
        matches!(info, LinkInfo::Data(InfoData::Vxlan(settings))
            if wanted.iter().all(|setting| settings.contains(setting)))
    };
    device.attributes.iter().any(
        |attribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(fits)),
    )
}

/// The index of the link that has this address.
async fn link_with(handle: &Handle, address: Ipv4Addr) -> Result<Option<u32>, NetworkError> {
    let all = handle.address().get().execute();
    let all: Vec<_> = all.try_collect().await.map_err(failed("addresses"))?;
    let wanted = AddressAttribute::Local(address.into());
    Ok(all
        .iter()
        .find(|address| address.attributes.contains(&wanted))
        .map(|address| address.header.index))
}

/// The largest packet of a pod that reaches both the peers and the default route. `flag` replaces
/// the latter.
fn mtu(
    options: &MeshOptions,
    flag: Option<u32>,
    underlay: Option<u32>,
    routes: &[(RouteMessage, Route)],
    links: &[LinkMessage],
) -> u32 {
    let overhead = if options.vxlan.is_some() { VXLAN_OVERHEAD } else { 0 };
    let link = links.iter().find(|link| Some(link.header.index) == underlay).and_then(mtu_of);
    let link = link.unwrap_or(DEFAULT_MTU).min(u16::MAX.into());
    let path = bridge::uplink_mtu(routes, links).map_or(link, |uplink| uplink.min(link));
    match flag {
        Some(flag) => flag.min(link.saturating_sub(overhead)),
        None => path.saturating_sub(overhead),
    }
}

/// The MTU for the pods of a node that has peers; `None` for a node alone.
pub(crate) async fn pod_mtu(
    handle: &Handle,
    options: &MeshOptions,
    bridge: &str,
    routes: &[(RouteMessage, Route)],
    links: &[LinkMessage],
) -> Result<Option<u32>, NetworkError> {
    let device = device_name(bridge);
    if !options.has_joined && links.iter().all(|link| name_of(link) != Some(&device)) {
        return Ok(None);
    }
    Ok(Some(mtu(options, None, link_with(handle, options.address).await?, routes, links)))
}

/// Removes a vxlan device, with its entries. Not an error if there is none.
pub(crate) async fn remove_device(name: &str) -> Result<(), NetworkError> {
    with_netlink(async |handle| {
        // The kernel refuses to look up a name that is too long for a link.
        match link::all(&handle).await?.iter().find(|link| name_of(link) == Some(name)) {
            Some(device) => link::delete(&handle, device.header.index, name).await,
            None => Ok(()),
        }
    })
    .await
}
