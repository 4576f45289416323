//! Follows the ranges that ServiceCIDRs add to the configured ones.
//!
//! A Service is translated whichever range its address is in. An added range only needs its route,
//! and the rules that reject its unused addresses. So nothing waits for the ServiceCIDRs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::conntrack;
use super::ruleset::Ranges;
use api::kinds::{SERVICE_CIDR, service_cidr};
use api::{HasFamily as _, IpRange};
use controller_runtime::Context;
use controller_runtime::backend::{Record, Scope};

/// Each range costs every forwarded packet two rules.
const ADDED_MAX: usize = 256;
const FORBIDDEN_RETRY: Duration = Duration::from_secs(30);

pub(super) type AddedRanges = BTreeSet<IpRange>;

/// Keeps `added` up to date.
pub(super) async fn follow(
    context: &Context,
    configured: Ranges,
    added: &watch::Sender<AddedRanges>,
) -> ! {
    let new_reflector = || context.backend().reflector(&SERVICE_CIDR, Scope::All);
    let parse = |record: Record| {
        let object = record.object().and_then(Result::ok);
        (record.key, Vec::from_iter(object.iter().flat_map(service_cidr::ranges)))
    };

    let mut reflector = new_reflector();
    let mut by_key = BTreeMap::new();
    loop {
        let update = match reflector.next(parse).await {
            Ok(update) => update,
            // A master of release 0.2.0 refuses nodes, and allocates from no added range. That is
            // no outage, which a reflector would report after its second failure.
            Err(failure) if failure.status.code == 403 => {
                tokio::time::sleep(FORBIDDEN_RETRY).await;
                reflector = new_reflector();
                continue;
            }
            Err(_) => continue,
        };

        if update.is_list {
            by_key.clear();
        } else if update.items.is_empty() {
            continue;
        }
        by_key.extend(update.items);
        by_key.retain(|_, ranges| !ranges.is_empty());

        let local = conntrack::local_addresses().unwrap_or_default();
        let selected = select(by_key.values().flatten().copied(), configured, &local);
        if selected != *added.borrow() {
            added.send_replace(selected);
        }
    }
}

/// The ranges to route, on a node with these `local` addresses.
fn select(
    declared: impl Iterator<Item = IpRange>,
    configured: Ranges,
    local: &BTreeSet<IpAddr>,
) -> AddedRanges {
    let mut selected = AddedRanges::new();
    for range in declared {
        if configured.service.get(range.family()).is_none_or(|own| own.covers(range)) {
            continue;
        }

        // Earlier releases stored any range, and the API server knows only some local addresses.
        if configured.cluster.overlaps(range) || local.iter().any(|own| range.contains(*own)) {
            logging::warn!(%range, "a ServiceCIDR overlaps this node's networks, and gets no route");
        } else if selected.len() == ADDED_MAX {
            logging::warn!(%range, "too many ServiceCIDRs: this and further ones get no route");
            break;
        } else {
            selected.insert(range);
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_ranges_that_hide_no_network_are_routed() {
        let range = |text: &str| text.parse::<IpRange>().expect("a range");
        let configured = Ranges {
            cluster: range("10.244.0.0/16").into(),
            service: range("10.96.0.0/12").into(),
        };
        let declared =
            ["10.96.0.0/12", "10.7.0.0/24", "10.244.9.0/24", "192.0.2.0/24", "fd00::/108"];
        let local = BTreeSet::from([IpAddr::from([192, 0, 2, 1])]);

        let selected = select(declared.into_iter().map(range), configured, &local);
        assert_eq!(Vec::from_iter(selected), [range("10.7.0.0/24")]);
    }
}
