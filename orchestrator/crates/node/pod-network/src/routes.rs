//! Routes of the node: listing and removing them, and adding `unreachable` and gateway routes.

use std::net::Ipv4Addr;

use futures_util::TryStreamExt;
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{Handle, RouteMessageBuilder};

use super::NetworkError;
use super::link::{self, failed, is, name_of, with_netlink};
use super::mesh::leads_to_cluster;
use object_model::Cidr;

/// A route of the node's main table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub range: Cidr,
    /// The outgoing link; `None` for a route that rejects.
    pub link: Option<String>,
    /// The link's alias: our bridges carry their data directory there.
    pub alias: Option<String>,
    pub metric: u32,
}

/// Adds the `unreachable` route for a range of the cluster. Its metric is above that of any real
/// route to the same range, which therefore wins.
pub(super) async fn refuse(range: Cidr, metric: u32) -> Result<(), NetworkError> {
    with_netlink(async |handle| refuse_as(&handle, range, metric, RouteProtocol::Static).await)
        .await
}

/// [`refuse`] with a protocol number.
pub(super) async fn refuse_as(
    handle: &Handle,
    range: Cidr,
    metric: u32,
    protocol: RouteProtocol,
) -> Result<(), NetworkError> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(range.network(), range.prefix_length())
        .kind(RouteType::Unreachable)
        .scope(RouteScope::Universe)
        .protocol(protocol)
        .priority(metric)
        .build();
    let added = handle.route().add(route).replace().execute().await;
    added.map_err(failed(format!("unreachable route {range}")))
}

/// Routes a range through a gateway.
#[tasks::boxed]
pub async fn route_via(range: Cidr, gateway: Ipv4Addr, metric: u32) -> Result<(), NetworkError> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(range.network(), range.prefix_length())
        .gateway(gateway)
        .priority(metric)
        .build();
    with_netlink(async |handle| {
        let added = handle.route().add(route).replace().execute().await;
        added.map_err(failed(format!("route {range} via {gateway}")))
    })
    .await
}

/// Removes the route of [`route_via`], if there is one.
#[tasks::boxed]
pub async fn remove_route_via(range: Cidr, metric: u32) -> Result<(), NetworkError> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(range.network(), range.prefix_length())
        .protocol(RouteProtocol::Unspec)
        .priority(metric)
        .build();
    with_netlink(async |handle| match handle.route().del(route).execute().await {
        Err(error) if is(&error, nix::Error::ESRCH) => Ok(()),
        removed => removed.map_err(failed(format!("route {range}"))),
    })
    .await
}

/// The IPv4 routes of the main table, but for those to other members of a federation.
pub(super) async fn all() -> Result<Vec<Route>, NetworkError> {
    with_netlink(async |handle| {
        let links = link::all(&handle).await?;
        let routes = list(&handle, &links).await?.into_iter();
        Ok(routes.filter(|(route, _)| !leads_to_cluster(route)).map(|(_, read)| read).collect())
    })
    .await
}

/// Removes the routes that `own` picks.
pub(super) async fn remove(own: impl Fn(&Route) -> bool) -> Result<(), NetworkError> {
    with_netlink(async |handle| {
        let routes = list(&handle, &link::all(&handle).await?).await?;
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
    handle: &Handle,
    links: &[LinkMessage],
) -> Result<Vec<(RouteMessage, Route)>, NetworkError> {
    let all = RouteMessageBuilder::<Ipv4Addr>::new().build();
    let routes: Vec<_> =
        handle.route().get(all).execute().try_collect().await.map_err(failed("routes"))?;
    let read = |route: RouteMessage| read(&route, links).map(|read| (route, read));
    Ok(routes.into_iter().filter_map(read).collect())
}

/// `None` for other tables than the main one.
fn read(route: &RouteMessage, links: &[LinkMessage]) -> Option<Route> {
    let mut table = u32::from(route.header.table);
    let mut metric = 0;
    let mut network = Ipv4Addr::UNSPECIFIED;
    let mut index = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Priority(number) => metric = *number,
            RouteAttribute::Destination(RouteAddress::Inet(address)) => network = *address,
            RouteAttribute::Oif(number) => index = Some(*number),
            _ => {}
        }
    }
    if table != u32::from(RouteHeader::RT_TABLE_MAIN) {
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
        range: format!("{network}/{}", route.header.destination_prefix_length).parse().ok()?,
        link: (!refuses).then(|| link.and_then(name_of).unwrap_or("several links").to_owned()),
        alias,
        metric,
    })
}
