//! The routes to the Service ranges, by route netlink.
//!
//! Each route points at the loopback device. A `connect` on the node needs a route before it sends
//! any packet. The node may have no default route, and if it has, packets that match no Service
//! must not reach the gateway. Translated packets are routed again; the rest are rejected before
//! they reach the device.
//!
//! A route's metric identifies its cluster on this machine.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use nix::libc::ESRCH;
use rtnetlink::Error::NetlinkError;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol, RouteScope};
use tokio::sync::watch;

use super::RETRY;
use super::guard::RouteMonitor;
use super::service_cidrs::AddedRanges;
use api::{IpRange, IpRanges};

/// Above the numbers that routing daemons have taken.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(201);
pub(super) const LOOPBACK_INDEX: u32 = 1;
/// Routes are often deleted in bursts; the route is added again at most this often.
const PAUSE: Duration = Duration::from_millis(250);

/// Sets the routes whenever the ranges change, or another program may have deleted a route.
pub(super) async fn maintain(
    service: IpRanges,
    mut added: watch::Receiver<AddedRanges>,
    metric: u32,
) -> io::Result<!> {
    let mut monitor = RouteMonitor::open(service.families())?;
    // The ranges that may have a route, also from an attempt that failed halfway.
    let mut routed = Vec::new();
    loop {
        let wanted = Vec::from_iter(service.iter().chain(added.borrow_and_update().clone()));
        routed.retain(|range| !wanted.contains(range));
        if let Err(error) = update(&wanted, &routed, metric).await {
            tasks::retrying!("cannot set the route of the Service range", error, RETRY);
            routed.extend(wanted);
            tokio::time::sleep(RETRY).await;
            continue;
        }
        routed = wanted;

        tokio::time::sleep(PAUSE).await;
        tokio::select! {
            removed = monitor.removed() => removed?,
            Ok(()) = added.changed() => {}
        }
    }
}

/// Adds the `wanted` routes, replacing those of an earlier run, and deletes the `stale` ones.
pub(super) async fn update(wanted: &[IpRange], stale: &[IpRange], metric: u32) -> io::Result<()> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    let requests = async {
        for range in wanted {
            let request = handle.route().replace(route(*range, metric));
            request.execute().await.map_err(io::Error::other)?;
        }
        for range in stale {
            match handle.route().del(route(*range, metric)).execute().await {
                Err(NetlinkError(error)) if error.code == -ESRCH => {}
                deleted => deleted.map_err(io::Error::other)?,
            }
        }
        Ok(())
    };

    // The requests and the connection that carries them end together.
    tokio::select! {
        result = requests => result,
        _ = connection => Err(io::Error::other("the route socket closed")),
    }
}

fn route(range: IpRange, metric: u32) -> RouteMessage {
    RouteMessageBuilder::<IpAddr>::new_static()
        .destination_prefix(range.network(), range.prefix_length())
        .output_interface(LOOPBACK_INDEX)
        .scope(RouteScope::Link)
        .protocol(PROTOCOL)
        .priority(metric)
        .build()
}
