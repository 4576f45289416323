//! Routes of the node: listing and removing them, and adding `unreachable` and gateway routes.

use std::net::IpAddr;

use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope,
    RouteType,
};
use rtnetlink::{Handle, RouteMessageBuilder};

use super::link::{self, failed, is, name_of, with_netlink};
use super::mesh::leads_to_cluster;
use super::{NetworkError, kernel, sysctl};
use object_model::{HasFamily, IpFamily, IpRange};

/// A route of the node's main table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub range: IpRange,
    /// The outgoing link; `None` for a route that rejects.
    pub link: Option<String>,
    /// The link's alias: our bridges carry their data directory there.
    pub alias: Option<String>,
    pub metric: u32,
}

fn address_family(family: IpFamily) -> AddressFamily {
    match family {
        IpFamily::V4 => AddressFamily::Inet,
        IpFamily::V6 => AddressFamily::Inet6,
    }
}

/// Begins a default route.
pub(super) fn of_family(family: IpFamily) -> RouteMessageBuilder<IpAddr> {
    let mut route = RouteMessageBuilder::<IpAddr>::new_static();
    route.get_mut().header.address_family = address_family(family);
    route
}

/// Begins a route to a range.
pub(super) fn to(range: IpRange) -> RouteMessageBuilder<IpAddr> {
    of_family(range.family()).destination_prefix(range.network(), range.prefix_length())
}

/// A route's next hop, which must be of the route's family.
pub(super) fn gateway(address: IpAddr) -> RouteAttribute {
    RouteAttribute::Gateway(address.into())
}

/// The address from which the host itself sends on a route.
pub(super) fn source(address: IpAddr) -> RouteAttribute {
    RouteAttribute::PrefSource(address.into())
}

/// Adds the `unreachable` route for a range of the cluster. Its metric is above that of any real
/// route to the same range, which therefore wins.
pub(super) async fn refuse(range: IpRange, metric: u32) -> Result<(), NetworkError> {
    with_netlink(async |handle| refuse_as(&handle, range, metric, RouteProtocol::Static).await)
        .await
}

/// [`refuse`] with a protocol number.
pub(super) async fn refuse_as(
    handle: &Handle,
    range: IpRange,
    metric: u32,
    protocol: RouteProtocol,
) -> Result<(), NetworkError> {
    let route = to(range)
        .kind(RouteType::Unreachable)
        .scope(RouteScope::Universe)
        .protocol(protocol)
        .priority(metric)
        .build();
    let added = handle.route().replace(route).execute().await;
    added.map_err(failed(format!("unreachable route {range}")))
}

/// Routes a range through a gateway.
#[tasks::boxed]
pub async fn route_via(range: IpRange, via: IpAddr, metric: u32) -> Result<(), NetworkError> {
    // The kernel would read the first four bytes of an IPv6 gateway as an IPv4 address.
    if via.family() != range.family() {
        let why = std::io::Error::other("they are of different IP families");
        return Err(kernel(format!("route {range} via {via}"))(why));
    }

    let mut route = to(range).priority(metric).build();
    route.attributes.push(gateway(via));
    with_netlink(async |handle| {
        let added = handle.route().replace(route).execute().await;
        added.map_err(failed(format!("route {range} via {via}")))
    })
    .await
}

/// Removes the route of [`route_via`], if there is one.
#[tasks::boxed]
pub async fn remove_route_via(range: IpRange, metric: u32) -> Result<(), NetworkError> {
    let route = to(range).protocol(RouteProtocol::Unspec).priority(metric).build();
    with_netlink(async |handle| match handle.route().del(route).execute().await {
        Err(error) if is(&error, nix::Error::ESRCH) => Ok(()),
        removed => removed.map_err(failed(format!("route {range}"))),
    })
    .await
}

/// The routes of the main table, but for those to other members of a federation.
pub(super) async fn all() -> Result<Vec<Route>, NetworkError> {
    let routes = list(&link::all().await?).await?.into_iter();
    Ok(routes.filter(|(route, _)| !leads_to_cluster(route)).map(|(_, read)| read).collect())
}

/// Removes the routes that `own` picks.
pub(super) async fn remove(own: impl Fn(&Route) -> bool) -> Result<(), NetworkError> {
    with_netlink(async |handle| {
        let routes = list(&link::all().await?).await?;
        for (route, read) in routes.into_iter().filter(|(_, read)| own(read)) {
            match handle.route().del(route).execute().await {
                Err(error) if !is(&error, nix::Error::ESRCH) => {
                    return Err(failed(format!("route {}", read.range))(error));
                }
                _ => {}
            }
        }
        Ok(())
    })
    .await
}

pub(super) async fn list(
    links: &[LinkMessage],
) -> Result<Vec<(RouteMessage, Route)>, NetworkError> {
    let mut routes = Vec::new();
    for family in IpFamily::ALL {
        // A kernel without IPv6 would answer with the routes of all other families.
        if family == IpFamily::V6 && sysctl::get("ipv6/conf/all/forwarding").is_none() {
            continue;
        }
        let request =
            |handle: Handle| handle.route().dump().match_family(address_family(family)).execute();
        for message in link::dump("routes", request).await? {
            routes.extend(read(family, &message, links).map(|route| (message, route)));
        }
    }
    Ok(routes)
}

/// `None` for other tables than the main one, for cached path MTUs, and for link-local IPv6.
fn read(family: IpFamily, route: &RouteMessage, links: &[LinkMessage]) -> Option<Route> {
    if route.header.flags.contains(RouteFlags::Cloned) {
        return None;
    }

    let mut table = u32::from(route.header.table);
    let mut metric = 0;
    let mut network = family.unspecified();
    let mut index = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Priority(number) => metric = *number,
            RouteAttribute::Destination(RouteAddress::Inet(address)) => network = (*address).into(),
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => {
                network = (*address).into()
            }
            RouteAttribute::Oif(number) => index = Some(*number),
            _ => {}
        }
    }
    let is_link_local = matches!(network, IpAddr::V6(network) if network.is_unicast_link_local());
    if table != u32::from(RouteHeader::RT_TABLE_MAIN) || is_link_local {
        return None;
    }

    let refuses = route.header.kind != RouteType::Unicast;
    let link = links.iter().find(|link| Some(link.header.index) == index);
    let alias = link.and_then(|link| {
        link.attributes.iter().find_map(|attribute| match attribute {
            LinkAttribute::IfAlias(alias) => Some(alias.clone()),
            _ => None,
        })
    });
    Some(Route {
        range: IpRange::around(network, route.header.destination_prefix_length)?,
        link: (!refuses).then(|| link.and_then(name_of).unwrap_or("several links").to_owned()),
        alias,
        metric,
    })
}
