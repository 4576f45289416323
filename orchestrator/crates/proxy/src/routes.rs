//! The route to the Service range, by route netlink.
//!
//! It leaves by the loopback device. A connect from the node itself needs some route before its packets
//! exist at all; a node may have no default route, and one that has must not send to its gateway what no
//! Service takes. Translated packets are routed anew, the rest is rejected before it meets the device.
//!
//! Its metric tells which cluster of this machine it belongs to.

use std::io;
use std::net::Ipv4Addr;

use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::route::{RouteProtocol, RouteScope};

use api::Cidr;

/// Above the numbers that routing daemons have taken.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(201);
const LOOPBACK_INDEX: u32 = 1;

/// Puts the route in place, whatever an earlier run left.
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
