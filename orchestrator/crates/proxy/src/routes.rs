//! The route to the Service range, by route netlink.
//!
//! The route points at the loopback device. A `connect` on the node needs a route before it sends
//! any packet. The node may have no default route, and if it has, packets that match no Service
//! must not reach the gateway. Translated packets are routed again; the rest are rejected before
//! they reach the device.
//!
//! The route's metric identifies its cluster on this machine.

use std::io;
use std::net::Ipv4Addr;

use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::route::{RouteProtocol, RouteScope};

use api::Cidr;

/// Above the numbers that routing daemons have taken.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(201);
const LOOPBACK_INDEX: u32 = 1;

/// Adds the route, replacing that of an earlier run.
pub(super) async fn install(service: Cidr, metric: u32) -> io::Result<()> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(service.network(), service.prefix_length())
        .output_interface(LOOPBACK_INDEX)
        .scope(RouteScope::Link)
        .protocol(PROTOCOL)
        .priority(metric)
        .build();
    // The request and the connection that carries it end together.
    let (connection, handle, _) = rtnetlink::new_connection()?;
    tokio::select! {
        added = handle.route().add(route).replace().execute() => added.map_err(io::Error::other),
        () = connection => Err(io::Error::other("the route socket closed")),
    }
}
