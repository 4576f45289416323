//! Claims this cluster's address ranges, without overlapping the machine's other networks.
//!
//! A claimed range has a route of ours, which the next cluster sees. Nothing is changed unless both
//! ranges are free.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;

use super::footprint::{self, Footprint};
use super::ranges::{Ranges, RequestedRanges};
use super::record::{NodeTrace, Record};
use api::Cidr;
use pod_network::{self, Route};

/// Another cluster's choice takes a few milliseconds.
const LOCK_ATTEMPTS: u32 = 200;
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// The names of the node in `data_dir`. One that shares its names with a cluster that runs now gets its
/// own.
pub(super) async fn footprint(data_dir: &Path, trace: Option<&NodeTrace>) -> Footprint {
    let recorded = Footprint::of(data_dir, trace);
    if !recorded.is_shared() {
        return recorded;
    }
    let routes = pod_network::list_routes().await.unwrap_or_default();
    if recorded.is_taken(data_dir, &routes) { Footprint::of(data_dir, None) } else { recorded }
}

/// Chooses the ranges and adds their routes. `before` is the record of an earlier start.
pub(super) async fn claim(
    requested: RequestedRanges,
    before: Option<&Record>,
    footprint: &Footprint,
) -> anyhow::Result<Ranges> {
    let _lock = lock_ranges().await;
    let routes = pod_network::list_routes().await?;
    let others: Vec<&Route> = routes.iter().filter(|route| is_taken(route, footprint)).collect();
    let ranges = match before {
        Some(record) => requested.or(record.ranges())?,
        None => requested.or_free(&others.iter().map(|route| route.range).collect::<Vec<_>>())?,
    };
    for (purpose, flag, range) in
        [("pod", "--cluster-cidr", ranges.cluster), ("Service", "--service-cidr", ranges.service)]
    {
        if let Some(other) = others.iter().find(|route| route.range.overlaps(range)) {
            anyhow::bail!("{}", overlap_message(purpose, flag, range, other, &routes));
        }
    }
    // Remove the routes of ranges that this cluster no longer uses.
    pod_network::remove_routes(|route| is_stale(route, ranges, footprint)).await?;
    pod_network::claim(ranges.cluster, footprint.metric).await?;
    let service = proxy::install_service_route(ranges.service, footprint.metric).await;
    service.context("cannot set the route of the Service range")?;
    Ok(ranges)
}

/// The same error, with the other clusters that run on this machine: one of them holds the port, most
/// likely.
pub(super) async fn with_neighbours(error: anyhow::Error, own: &Footprint) -> anyhow::Error {
    let routes = pod_network::list_routes().await.unwrap_or_default();
    let others = routes.iter().filter(|route| !own.owns(route)).filter_map(|route| {
        footprint::bridge_behind(route).filter(|bridge| route.link.as_ref() == Some(bridge))?;
        route.alias.as_deref()
    });
    let others: Vec<&str> = others.collect();
    if others.is_empty() {
        return error;
    }
    anyhow::anyhow!("{error:#}; this machine also has the cluster in {}", others.join(", "))
}

/// Whether a route occupies its range. The default route does not, nor does a rejecting route,
/// unless it is another cluster's claim.
fn is_taken(route: &Route, footprint: &Footprint) -> bool {
    let leads = route.link.is_some() || footprint::bridge_behind(route).is_some();
    leads && route.range.prefix_length() > 0 && !footprint.owns(route)
}

/// Whether the cluster claimed the route's range earlier, and has another one now.
fn is_stale(route: &Route, ranges: Ranges, footprint: &Footprint) -> bool {
    route.metric == footprint.metric && ![ranges.cluster, ranges.service].contains(&route.range)
}

fn overlap_message(purpose: &str, flag: &str, range: Cidr, other: &Route, all: &[Route]) -> String {
    let bridge = footprint::bridge_behind(other);
    let on_it = all.iter().find(|route| bridge.is_some() && route.link == bridge);
    let holder = match (on_it.and_then(|route| route.alias.as_ref()), &other.link) {
        (Some(data_dir), _) => format!("of the cluster in {data_dir}"),
        (None, Some(link)) => format!("which this machine routes by {link}"),
        (None, None) => "of another cluster".to_owned(),
    };
    format!(
        "the {purpose} range {range} overlaps {}, {holder}; choose another with {flag}",
        other.range
    )
}

/// Held while ranges are chosen, so that clusters which start together do not choose the same. An
/// abstract socket belongs to the network namespace, as the routes do, and goes with its process.
async fn lock_ranges() -> Option<UnixListener> {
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
    }
}
