//! Claims this cluster's address ranges, without overlapping the machine's other networks.
//!
//! A claimed range has a route of ours, which the next cluster sees. Nothing is changed unless all
//! ranges can be used. A wider route, such as a VPN's 10.0.0.0/8, is no obstacle: ours are more
//! specific, and only the hosts within our ranges are out of reach.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;

use crate::footprint::{self, Footprint};
use crate::ranges::{Ranges, RequestedRanges};
use crate::record::{NodeTrace, Record};
use join::{Membership, Transport};
use object_model::{HasFamily as _, IpRanges};
use pod_network::Route;

/// Another cluster's choice takes a few milliseconds.
const LOCK_ATTEMPTS: u32 = 200;
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// The names of the node in `data_dir`. One that shares its names with a cluster that runs now gets its
/// own.
#[tasks::boxed]
pub async fn footprint(data_dir: &Path, trace: Option<&NodeTrace>) -> Footprint {
    let recorded = Footprint::of(data_dir, trace);
    if !recorded.is_shared() {
        return recorded;
    }
    let routes = pod_network::list_routes().await.unwrap_or_default();
    if recorded.is_taken(data_dir, &routes) { Footprint::of(data_dir, None) } else { recorded }
}

/// The machine's routes, but for those that the cluster's CNI plugin is taken to have made.
async fn routes(footprint: &Footprint) -> anyhow::Result<Vec<Route>> {
    let mut routes = pod_network::list_routes().await?;
    // A node that returns to the built-in network removes those routes when its kubelet starts.
    let has_plugins = pod_network::has_plugins(&footprint.data_dir().join("kubelet"));
    if let Ok(Some(Membership { settings, .. })) = Membership::read(footprint.data_dir())
        && (settings.transport == Transport::Cni || has_plugins)
    {
        routes.retain(|route| !is_of_plugin(route, settings.cluster_cidr));
    }
    Ok(routes)
}

fn is_of_plugin(route: &Route, cluster: IpRanges) -> bool {
    let is_within = cluster.iter().any(|range| range.covers(route.range));
    is_within && footprint::bridge_behind(route).is_none()
}

/// Chooses the ranges and adds their routes. `before` is the record of an earlier start.
#[tasks::boxed]
pub async fn claim(
    requested: RequestedRanges,
    before: Option<&Record>,
    footprint: &Footprint,
) -> anyhow::Result<Ranges> {
    let _lock = lock_ranges().await;
    let mut routes = routes(footprint).await?;
    let ranges = choose(requested, before, footprint, &routes)?;
    if before.is_some_and(|before| before.node.is_some() && before.ranges() == ranges) {
        routes.retain(|route| !is_tolerated(route, ranges, footprint));
    }
    if let Some(overlap) =
        find_overlaps(ranges, &routes, footprint).iter().find(|overlap| overlap.fatal)
    {
        anyhow::bail!("{}", overlap.message);
    }
    // Remove the routes of ranges that this cluster no longer uses.
    let stale = Vec::from_iter(routes.iter().filter(|route| is_stale(route, ranges, footprint)));
    pod_network::remove_routes(|route| stale.contains(&route)).await?;
    for range in ranges.cluster.iter() {
        pod_network::claim(range, footprint.metric).await?;
    }
    let service = proxy::install_service_route(ranges.service, footprint.metric).await;
    service.context("cannot set the route of the Service range")?;
    Ok(ranges)
}

/// What would overlap the ranges that [`claim`] would choose. Changes nothing.
#[tasks::boxed]
pub async fn preview(
    requested: RequestedRanges,
    before: Option<&Record>,
    footprint: &Footprint,
) -> anyhow::Result<Vec<Overlap>> {
    let routes = routes(footprint).await?;
    Ok(find_overlaps(choose(requested, before, footprint, &routes)?, &routes, footprint))
}

fn choose(
    requested: RequestedRanges,
    before: Option<&Record>,
    footprint: &Footprint,
    routes: &[Route],
) -> anyhow::Result<Ranges> {
    let Some(before) = before.map(Record::ranges) else {
        let taken = routes.iter().filter(|route| is_taken(route, footprint));
        return requested.or_free(&Vec::from_iter(taken.map(|route| route.range)));
    };
    let ranges = requested.or(before)?;
    anyhow::ensure!(
        ranges.keeps(before) || !routes.iter().any(|route| footprint.is_on_bridge(route)),
        "the pods use the ranges {} and {}; to change one, run `{}` first",
        before.cluster,
        before.service,
        advice::command!("down")
    );
    Ok(ranges)
}

/// What overlaps the ranges now, a line each.
#[tasks::boxed]
pub async fn overlaps(ranges: Ranges, footprint: &Footprint) -> Vec<String> {
    let routes = routes(footprint).await.unwrap_or_default();
    find_overlaps(ranges, &routes, footprint).into_iter().map(|overlap| overlap.message).collect()
}

/// A route of somebody else that overlaps one of the cluster's ranges.
pub struct Overlap {
    /// The cluster would cut the machine off from that whole network, or collide with another cluster.
    pub fatal: bool,
    pub message: String,
}

fn find_overlaps(ranges: Ranges, routes: &[Route], footprint: &Footprint) -> Vec<Overlap> {
    let mut overlaps = Vec::new();
    let pods = ranges.cluster.iter().map(|range| ("pod", "--cluster-cidr", range));
    let services = ranges.service.iter().map(|range| ("Service", "--service-cidr", range));
    for (purpose, flag, range) in pods.chain(services) {
        let taken = routes.iter().filter(|route| is_taken(route, footprint));
        // Another cluster's routes to its peers lie within the range that it has claimed.
        let is_to_peer = |route: &Route| {
            footprint::bridge_behind(route).is_some_and(|bridge| {
                route.link.as_ref().is_some_and(|link| *link != bridge && link != "lo")
            })
        };
        for other in taken.filter(|route| route.range.overlaps(range) && !is_to_peer(route)) {
            let fatal = other.range.prefix_length() >= range.prefix_length()
                || footprint::bridge_behind(other).is_some();
            let remedy = if fatal {
                format!("choose another with {flag}")
            } else {
                format!(
                    "hosts within {range} are out of reach, unless you choose another with {flag}"
                )
            };
            let route = other.range;
            let holder = holder(other, routes);
            let message =
                format!("the {purpose} range {range} overlaps {route}, {holder}; {remedy}");
            overlaps.push(Overlap { fatal, message });
        }
    }
    overlaps
}

/// The same error, with the other clusters that run on this machine: one of them holds the port, most
/// likely.
#[tasks::boxed]
pub async fn with_neighbours(error: anyhow::Error, own: &Footprint) -> anyhow::Error {
    let routes = pod_network::list_routes().await.unwrap_or_default();
    let others = routes.iter().filter(|route| !own.owns(route)).filter_map(|route| {
        footprint::bridge_behind(route).filter(|bridge| route.link.as_ref() == Some(bridge))?;
        route.alias.as_deref()
    });
    // With dual stack a bridge has two routes.
    let mut others: Vec<&str> = others.collect();
    others.sort_unstable();
    others.dedup();
    if others.is_empty() {
        return error;
    }
    anyhow::anyhow!("{error:#}; this machine also has the cluster in {}", others.join(", "))
}

/// Whether a route occupies its range. The default route does not, nor do the two halves that a VPN
/// puts in its place, nor a rejecting route, unless it is another cluster's claim.
fn is_taken(route: &Route, footprint: &Footprint) -> bool {
    let leads = route.link.is_some() || footprint::bridge_behind(route).is_some();
    leads && route.range.prefix_length() > 1 && !footprint.owns(route)
}

/// Whether a machine that is already in the cluster runs despite an overlap with this route. Another
/// master may have added the secondary family, and that must not cost the store its quorum.
fn is_tolerated(route: &Route, ranges: Ranges, footprint: &Footprint) -> bool {
    let is_secondary = route.range.family() != ranges.primary_family();
    is_secondary && is_taken(route, footprint) && footprint::bridge_behind(route).is_none()
}

/// Whether the cluster claimed the route's range earlier, and has another one now.
fn is_stale(route: &Route, ranges: Ranges, footprint: &Footprint) -> bool {
    let leads_to_peer = ranges.cluster.overlaps(route.range)
        && route.link.as_ref().is_some_and(|link| link != "lo");
    let is_claim = ranges.all().any(|range| range == route.range);
    route.metric == footprint.metric && !is_claim && !leads_to_peer
}

/// Whose a route is, as the end of a sentence.
fn holder(other: &Route, all: &[Route]) -> String {
    let bridge = footprint::bridge_behind(other);
    let on_it = all.iter().find(|route| bridge.is_some() && route.link == bridge);
    match (on_it.and_then(|route| route.alias.as_ref()), &other.link) {
        (Some(data_dir), _) => format!("of the cluster in {data_dir}"),
        (None, Some(link)) => format!("which this machine routes by {link}"),
        (None, None) => "of another cluster".to_owned(),
    }
}

/// Held while ranges are chosen, so that clusters which start together do not choose the same. An
/// abstract socket belongs to the network namespace, as the routes do, and goes with its process.
pub async fn lock_ranges() -> Option<UnixListener> {
    let name = SocketAddr::from_abstract_name("orchestrator/ranges").ok()?;
    for _ in 0..LOCK_ATTEMPTS {
        if let Ok(taken) = UnixListener::bind_addr(&name) {
            return Some(taken);
        }
        tokio::time::sleep(LOCK_RETRY).await;
    }
    // A holder that takes this long is not a starting cluster: go on without the lock.
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wider_route_is_a_warning_and_a_network_within_a_range_is_refused() {
        let footprint = Footprint::of(Path::new("/data"), None);
        for (range, fatal) in [
            ("0.0.0.0/1", &[][..]),
            ("192.168.0.0/16", &[]),
            ("10.0.0.0/8", &[false, false]),
            ("10.96.0.0/12", &[true]),
            ("10.100.0.0/24", &[true]),
        ] {
            let range = range.parse().expect("a range");
            let route = Route { range, link: Some("tun0".into()), alias: None, metric: 0 };
            let overlaps = find_overlaps(Ranges::default(), &[route], &footprint);
            assert_eq!(
                Vec::from_iter(overlaps.iter().map(|overlap| overlap.fatal)),
                fatal,
                "{range}"
            );
        }
    }

    #[test]
    fn only_own_ranges_of_an_earlier_start_are_given_up() {
        let footprint = Footprint::of(Path::new("/data"), None);
        let ranges = Ranges::default();
        let route = |range: &str, metric| Route {
            range: range.parse().expect("a range"),
            link: None,
            alias: None,
            metric,
        };
        let own = footprint.metric;
        assert!(is_stale(&route("10.112.0.0/12", own), ranges, &footprint));
        assert!(!is_stale(&route("10.96.0.0/12", own), ranges, &footprint));
        assert!(!is_stale(&route("10.244.0.0/16", own), ranges, &footprint));
        assert!(!is_stale(&route("10.112.0.0/12", own ^ 1), ranges, &footprint));
        let to_peer = Route { link: Some("eth0".into()), ..route("10.244.1.0/24", own) };
        assert!(!is_stale(&to_peer, ranges, &footprint));
        assert!(find_overlaps(ranges, &[to_peer], &footprint).is_empty());
    }
}
