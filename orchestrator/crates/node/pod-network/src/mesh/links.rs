//! The device of vxlan or WireGuard, and each peer's routes, neighbours and forwarding entry.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use nix::errno::Errno;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{
    InfoData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage};
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteType,
};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan, NeighbourMessageBuilder, RouteMessageBuilder};

use super::{MeshOptions, Peer, Vxlan, cluster_set, wireguard};
use crate::bridge::{self, DEFAULT_MTU, IPV6_MTU_MIN, mtu_of};
use crate::link::{self, failed, hardware_address, is, name_of, with_netlink};
use crate::{
    Network, NetworkError, Route, VXLAN_SUFFIX, alias, forwarding, ipam, kernel, routes, sysctl,
};
use object_model::{HasFamily as _, IpFamily, IpRange};

/// The protocol number of the routes to peers; the route of the Service range has 201.
pub(super) const PROTOCOL: u8 = 202;
/// The protocol number of the routes to other clusters.
pub(super) const CLUSTER_SET_PROTOCOL: RouteProtocol = RouteProtocol::Other(203);
/// The headers of vxlan and the inner Ethernet frame.
const VXLAN_HEADER_BYTES: u32 = 22;

/// The headers of IP and UDP.
pub(super) fn udp_header_bytes(family: IpFamily) -> u32 {
    match family {
        IpFamily::V4 => 28,
        IpFamily::V6 => 48,
    }
}

/// The vxlan device that belongs to a bridge.
pub(super) fn device_name(bridge: &str) -> String {
    format!("{bridge}{VXLAN_SUFFIX}")
}

/// Whether a cluster has made the route for another member of its federation.
pub(crate) fn leads_to_cluster(route: &RouteMessage) -> bool {
    route.header.protocol == CLUSTER_SET_PROTOCOL
}

/// Writes the entries, and knows the links that they depend on.
pub(super) struct Links<'a> {
    network: &'a Network,
    options: MeshOptions,
    protocol: RouteProtocol,
    /// The name of the vxlan device.
    name: String,
    /// The index of the vxlan device, or of the WireGuard link.
    pub(super) device: Option<u32>,
    /// The index of the link with the node's address.
    pub(super) underlay: Option<u32>,
}

impl<'a> Links<'a> {
    pub(super) fn new(network: &'a Network, options: &MeshOptions) -> Self {
        let protocol = RouteProtocol::Other(PROTOCOL);
        let name = device_name(&network.config.bridge);
        Self { network, options: options.clone(), protocol, name, device: None, underlay: None }
    }

    /// The links to the nodes of other clusters.
    pub(super) fn to_clusters(network: &'a Network, options: &MeshOptions) -> Self {
        let name = cluster_set::device_name(&network.config.bridge);
        Self { protocol: CLUSTER_SET_PROTOCOL, name, ..Self::new(network, options) }
    }

    /// Makes or removes the device, and removes the routes to other nodes than those of `ranges`.
    /// Returns the largest packet that should reach a peer.
    pub(super) async fn ensure(
        &mut self,
        needs_device: bool,
        ranges: &BTreeSet<IpRange>,
    ) -> Result<u32, NetworkError> {
        let vxlan = if needs_device { self.options.vxlan } else { None };
        with_netlink(async |handle| {
            let links = link::all().await?;
            let routes = routes::list(&links).await?;
            let mtu = self.sync_device(&handle, vxlan, &routes, &links).await?;
            self.sync_wireguard(&handle, &links, mtu).await?;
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
        let options = &self.options;
        self.underlay = link_with(options.address.primary()).await?;
        let mut mtu = mtu(options, network.config.mtu, self.underlay, routes, links);
        if network.config.cluster_cidr.get(IpFamily::V6).is_some() {
            // A smaller link would lose IPv6, so the outer packets are fragmented instead.
            mtu = mtu.max(IPV6_MTU_MIN);
        }

        let name = self.name.as_str();
        let mut device = links.iter().find(|link| name_of(link) == Some(name));
        let fits =
            |device| vxlan.is_some_and(|vxlan| has(device, vxlan, options.address.primary()));
        if let Some(unfit) = device.take_if(|device| !fits(*device)) {
            link::delete(handle, unfit.header.index, name).await?;
        }
        self.device = match vxlan {
            Some(vxlan) => Some(self.ensure_device(handle, device, vxlan, mtu).await?),
            None => None,
        };
        Ok(mtu)
    }

    /// Makes the WireGuard link, or removes it.
    async fn sync_wireguard(
        &mut self,
        handle: &Handle,
        links: &[LinkMessage],
        mtu: u32,
    ) -> Result<(), NetworkError> {
        let name = wireguard::device_name(&self.network.config.bridge);
        let present = links.iter().find(|link| name_of(link) == Some(&name));
        if let Some(port) = self.options.wireguard_port {
            if present.is_none() {
                wireguard::add_link(handle, &name).await?;
            }
            wireguard::disable_redirects(&name).map_err(kernel(&name))?;
            let context = wireguard::port_context(&name, port);
            self.device = Some(self.configure(handle, &name, present, mtu, context).await?);
        } else if let Some(link) = present {
            link::delete(handle, link.header.index, &name).await?;
        }
        Ok(())
    }

    /// True also of the routes that the cloud controller of an earlier version made.
    fn leads_to_node(&self, route: &Route) -> bool {
        let config = &self.network.config;
        route.metric == config.metric
            && config.cluster_cidr.iter().all(|cluster| route.range != cluster)
            && config.cluster_cidr.overlaps(route.range)
    }

    /// Makes what is missing of the vxlan device, and returns its index.
    async fn ensure_device(
        &self,
        handle: &Handle,
        present: Option<&LinkMessage>,
        Vxlan { port, vni }: Vxlan,
        mtu: u32,
    ) -> Result<u32, NetworkError> {
        let name = self.name.as_str();
        if present.is_none() {
            let mac = hardware_address(self.network.gateway().primary());
            let local = local_setting(self.options.address.primary());
            let device = LinkVxlan::new(name, vni).port(port).append_info_data(local);
            let device = device.learning(false).address(mac).build();
            let context = format!("{name}: making a vxlan device (else use --pod-network direct)");
            handle.link().add(device).execute().await.map_err(failed(context))?;
        }

        let context = format!("{name}: UDP port {port} (choose another with --vxlan-port)");
        self.configure(handle, name, present, mtu, context).await
    }

    /// Gives a device its settings and addresses, and returns its index. `present` is the device
    /// as it was listed, unless it is new. Setting it up opens its port, which may be taken.
    async fn configure(
        &self,
        handle: &Handle,
        name: &str,
        present: Option<&LinkMessage>,
        mtu: u32,
        port_context: String,
    ) -> Result<u32, NetworkError> {
        let config = &self.network.config;
        let index = link::index_of(handle, name).await?;
        let index = index.ok_or_else(|| kernel(name)(io::ErrorKind::NotFound.into()))?;

        // The MTU comes first, because a link with too small a one has no settings for IPv6.
        if present.and_then(mtu_of) != Some(mtu) {
            let sized = LinkUnspec::new_with_ifindex(index).mtu(mtu);
            handle.link().set(sized.build()).execute().await.map_err(failed(name))?;
        }
        sysctl::configure_bridge(name, config.families()).map_err(kernel(name))?;
        forwarding::enable_link(name, config.families()).map_err(kernel(name))?;

        // Masquerading takes the address of the outgoing link.
        for gateway in self.network.gateway().iter() {
            bridge::ensure_address(handle, index, name, gateway, gateway.family().bits()).await?;
        }

        if !present.is_some_and(|link| link.header.flags.contains(LinkFlags::Up)) {
            let owner = LinkAttribute::IfAlias(alias(&config.owner).to_owned());
            let up = LinkUnspec::new_with_ifindex(index).up().append_attribute(owner);
            handle.link().set(up.build()).execute().await.map_err(failed(port_context))?;
        }
        Ok(index)
    }

    fn vxlan_device(&self) -> Option<u32> {
        self.options.vxlan.and(self.device)
    }

    fn path_to(&self, peer: &Peer) -> Path {
        if peer.is_encrypted || self.options.wireguard_port.is_some() {
            self.options.wireguard_port.and(self.device).map_or(Path::Unreachable, Path::WireGuard)
        } else if peer.is_encapsulated {
            self.vxlan_device().map_or(Path::Direct, Path::Vxlan)
        } else {
            Path::Direct
        }
    }

    /// Writes a peer's entries, the routes last. `remote` is its device, if that differs from ours.
    pub(super) async fn add(
        &self,
        handle: &Handle,
        peer: &Peer,
        remote: Option<Vxlan>,
    ) -> Result<(), NetworkError> {
        if let Path::Vxlan(device) = self.path_to(peer) {
            for entry in entries(device, peer, remote) {
                let added = handle.neighbour().replace(entry).execute().await;
                added.map_err(failed(format!("vxlan entry for {}", peer.address.primary())))?;
            }
        }
        for range in peer.pod_cidr.iter() {
            self.add_route(handle, peer, range).await?;
        }
        Ok(())
    }

    async fn add_route(
        &self,
        handle: &Handle,
        peer: &Peer,
        range: IpRange,
    ) -> Result<(), NetworkError> {
        let config = &self.network.config;
        let family = range.family();
        let Some(source) = self.network.gateway().get(family) else { return Ok(()) };

        let path = self.path_to(peer);
        let mut context = format!("route {range}");
        let mut attributes = vec![routes::source(source)];
        let route = match path {
            Path::Unreachable => {
                return routes::refuse_as(handle, range, config.metric, self.protocol).await;
            }
            Path::WireGuard(device) => self.route_to(range).output_interface(device),
            Path::Vxlan(device) => {
                attributes.push(routes::gateway(ipam::gateway(range)));
                self.route_to(range).output_interface(device).onlink()
            }
            Path::Direct => {
                let Some(address) = peer.address.get(family) else {
                    return Err(kernel(context)(io::Error::other(format!(
                        "the node has no {family} address; give it one with --node-ip, or use \
                         --pod-network vxlan"
                    ))));
                };
                context = format!("{context} via {address}, which must be on the same link");
                attributes.push(routes::gateway(address));
                let mtu = config.mtu.map(RouteMetric::Mtu);
                attributes.extend(mtu.map(|mtu| RouteAttribute::Metrics(vec![mtu])));
                self.route_to(range)
            }
        };
        let mut route = route.build();
        route.attributes.extend(attributes);

        let write = || handle.route().replace(route.clone()).execute();
        match write().await {
            // IPv6 may refuse an `onlink` gateway that the direct route of an earlier run covers.
            Err(error)
                if family == IpFamily::V6
                    && matches!(path, Path::Vxlan(_))
                    && is(&error, Errno::EINVAL) =>
            {
                self.remove_route(handle, range).await?;
                write().await.map_err(failed(context))
            }
            written => written.map_err(failed(context)),
        }
    }

    /// Removes these peers' entries.
    pub(super) async fn remove(&self, peers: &[Peer]) -> Result<(), NetworkError> {
        with_netlink(async |handle| {
            for peer in peers {
                for range in peer.pod_cidr.iter() {
                    self.remove_route(&handle, range).await?;
                }

                let Some(device) = self.vxlan_device() else { continue };
                let context = || format!("removing the vxlan entries of {}", peer.pod_cidr);
                for entry in entries(device, peer, None) {
                    let deleted = handle.neighbour().del(entry);
                    unless_gone(deleted.execute().await, context)?;
                }
            }
            Ok(())
        })
        .await
    }

    async fn remove_route(&self, handle: &Handle, range: IpRange) -> Result<(), NetworkError> {
        let route = self.route_to(range).kind(RouteType::Unspec).build();
        let deleted = handle.route().del(route).execute().await;
        unless_gone(deleted, || format!("removing the route {range}"))
    }

    fn route_to(&self, range: IpRange) -> RouteMessageBuilder<IpAddr> {
        routes::to(range).protocol(self.protocol).priority(self.network.config.metric)
    }
}

/// How packets reach a peer's pods, with the index of the device.
#[derive(Clone, Copy)]
enum Path {
    Direct,
    Vxlan(u32),
    WireGuard(u32),
    /// The traffic must be encrypted, and this node has no WireGuard link.
    Unreachable,
}

/// A peer's forwarding entry, and its neighbour entry of each family.
fn entries(device: u32, peer: &Peer, remote: Option<Vxlan>) -> Vec<NeighbourMessage> {
    let mac = hardware_address(peer.gateway().primary());
    let entry = |address| {
        NeighbourMessageBuilder::new().ifindex(device).destination(address).link_layer_address(&mac)
    };
    let forwarding = entry(peer.address.primary()).family(AddressFamily::Bridge);
    let mut forwarding = forwarding.flags(NeighbourFlags::Own).build();
    if let Some(Vxlan { port, vni }) = remote {
        let settings = [NeighbourAttribute::Port(port), NeighbourAttribute::Vni(vni)];
        forwarding.attributes.extend(settings);
    }

    let neighbour = |gateway| entry(gateway).build();
    std::iter::once(forwarding).chain(peer.gateway().iter().map(neighbour)).collect()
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
fn has(device: &LinkMessage, Vxlan { port, vni }: Vxlan, local: IpAddr) -> bool {
    let wanted = [InfoVxlan::Id(vni), InfoVxlan::Port(port), local_setting(local)];
    let fits = |info: &LinkInfo| {
        matches!(info, LinkInfo::Data(InfoData::Vxlan(settings))
            if wanted.iter().all(|setting| settings.contains(setting)))
    };
    device.attributes.iter().any(
        |attribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(fits)),
    )
}

fn local_setting(address: IpAddr) -> InfoVxlan {
    match address {
        IpAddr::V4(address) => InfoVxlan::Local(address),
        IpAddr::V6(address) => InfoVxlan::Local6(address),
    }
}

/// The index of the link that has this address.
async fn link_with(address: IpAddr) -> Result<Option<u32>, NetworkError> {
    let all = link::addresses().await?;
    Ok(all.iter().find(|found| link::has_address(found, address)).map(|found| found.header.index))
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
    let family = options.address.primary().family();
    let overhead = match (options.wireguard_port, options.vxlan) {
        (Some(_), _) => wireguard::OVERHEAD,
        (None, Some(_)) => udp_header_bytes(family) + VXLAN_HEADER_BYTES,
        (None, None) => 0,
    };

    let link = links.iter().find(|link| Some(link.header.index) == underlay).and_then(mtu_of);
    let link = link.unwrap_or(DEFAULT_MTU).min(u16::MAX.into());
    let path = bridge::uplink_mtu(family, routes, links).map_or(link, |uplink| uplink.min(link));
    match flag {
        Some(flag) => flag.min(link.saturating_sub(overhead)),
        None => path.saturating_sub(overhead),
    }
}

/// The MTU for the pods of a node that has peers or expects them; `None` for a node alone.
pub(crate) async fn pod_mtu(
    options: &MeshOptions,
    bridge: &str,
    routes: &[(RouteMessage, Route)],
    links: &[LinkMessage],
) -> Result<Option<u32>, NetworkError> {
    let device = device_name(bridge);
    let expects_peers = options.has_joined || options.wireguard_port.is_some();
    if !expects_peers && links.iter().all(|link| name_of(link) != Some(&device)) {
        return Ok(None);
    }
    Ok(Some(mtu(options, None, link_with(options.address.primary()).await?, routes, links)))
}

/// Removes the vxlan device and the WireGuard link of a bridge. Not an error if there are none.
pub(crate) async fn remove_devices(bridge: &str) -> Result<(), NetworkError> {
    remove_device(&device_name(bridge)).await?;
    remove_device(&wireguard::device_name(bridge)).await
}

/// Removes a device, with its entries. Not an error if there is none.
pub(super) async fn remove_device(name: &str) -> Result<(), NetworkError> {
    with_netlink(async |handle| {
        // The kernel refuses to look up a name that is too long for a link.
        match link::all().await?.iter().find(|link| name_of(link) == Some(name)) {
            Some(device) => link::delete(&handle, device.header.index, name).await,
            None => Ok(()),
        }
    })
    .await
}
