//! An index of the Nodes by their addresses, pod ranges and WireGuard keys, so that neither the check
//! of one node's write nor the join of a machine reads all others.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::CATCH_UP;
use super::node_traffic::{parse_ip, parse_public_key};
use api::kinds::NODE;
use api::validate::error::text;
use api::{HasFamily as _, IpRange, IpRanges, Key, Status, WIREGUARD_KEY};
use controller_runtime::Cache;
use controller_runtime::view::{Node, pod_cidrs};
use master_runtime::Context;

/// Follows the Nodes from the first time that a machine joins or declares an address.
pub(crate) struct NodeAddresses {
    context: Context,
    nodes: OnceLock<Cache<Node>>,
    index: Arc<Mutex<Index>>,
}

impl NodeAddresses {
    pub(super) fn new(context: &Context) -> Self {
        Self { context: context.separate(), nodes: OnceLock::new(), index: Arc::default() }
    }

    /// Whether the cache shows `ip` in a pod range of the node. A Node never loses a range.
    pub(super) fn is_in_pod_range(&self, node: &str, ip: IpAddr) -> bool {
        let node = self.nodes().get(&Key::cluster(node));
        node.and_then(|node| pod_cidrs(&node)).is_some_and(|ranges| ranges.contains(ip))
    }

    /// A node other than `except` that now has this WireGuard key.
    pub(super) async fn node_with_key(
        &self,
        key: [u8; 32],
        except: &str,
    ) -> Result<Option<String>, Status> {
        self.catch_up().await?;
        Ok(self.index.lock().with(Claim::PublicKey(key)).find(|name| *name != except).cloned())
    }

    /// A node that now has an address in `range`.
    pub(super) async fn node_within(&self, range: IpRange) -> Result<Option<String>, Status> {
        self.catch_up().await?;
        let [first, last] = [range.network(), range.last()].map(Claim::Address);
        Ok(self.index.lock().between(first, last).next().cloned())
    }

    /// At least the nodes that now have one of `ips`, as an address or in a pod range.
    pub(super) async fn candidates(&self, ips: &[IpAddr]) -> Result<BTreeSet<String>, Status> {
        self.catch_up().await?;
        let index = self.index.lock();
        Ok(ips.iter().flat_map(|ip| index.candidates(*ip)).cloned().collect())
    }

    /// A test for the pod ranges that Nodes declare. It knows at least the Nodes that exist now.
    pub(crate) async fn declared_ranges(&self) -> Result<join::IsDeclared<'static>, Status> {
        self.catch_up().await?;
        let index = Arc::clone(&self.index);
        let mut others = Vec::new();
        let unknown = Vec::from_iter(index.lock().with(Claim::Unknown).cloned());
        for name in unknown {
            let node = self.context.registry.find_readable(&NODE, &Key::cluster(name)).await?;
            others.extend(node.iter().flat_map(join::declared_ranges));
        }
        Ok(Box::new(move |range| {
            index.lock().overlaps(range) || others.iter().any(|other| other.overlaps(range))
        }))
    }

    async fn catch_up(&self) -> Result<(), Status> {
        let newest = self.context.registry.newest_revision().await?;
        let caught_up = tokio::time::timeout(CATCH_UP, self.nodes().wait_for(newest)).await;
        caught_up.map_err(|_| Status::unavailable("the nodes cannot be read"))
    }

    fn nodes(&self) -> &Cache<Node> {
        self.nodes.get_or_init(|| {
            let nodes = self.context.caches.get::<Node>();
            let index = Arc::clone(&self.index);
            nodes.subscribe(move |change| {
                index.lock().replace(change.old.map(AsRef::as_ref), change.new.map(AsRef::as_ref));
            });
            nodes
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Address(IpAddr),
    Range {
        length: u8,
        network: IpAddr,
    },
    PublicKey([u8; 32]),
    /// The view of the Node may lack something, because a field could not be read.
    Unknown,
}

impl Claim {
    fn range(ip: IpAddr, length: u8) -> Self {
        Self::Range { length, network: IpRange::around(ip, length).map_or(ip, IpRange::network) }
    }

    fn all_of(node: &Node) -> impl Iterator<Item = (Self, String)> {
        let ips = node.status.addresses.iter().filter_map(|entry| parse_ip(text(entry, "address")));
        let mut claims = Vec::from_iter(ips.map(Self::Address));

        let ranges = pod_cidrs(node);
        for range in ranges.into_iter().flat_map(IpRanges::iter) {
            claims.push(Self::range(range.network(), range.prefix_length()));
        }
        if node.meta.malformed.is_some() || (ranges.is_none() && !node.spec.pod_cidr.is_empty()) {
            claims.push(Self::Unknown);
        }

        let key = node.meta.annotations.get(WIREGUARD_KEY);
        claims.extend(key.and_then(|text| parse_public_key(text)).map(Self::PublicKey));
        claims.into_iter().map(|claim| (claim, node.meta.name.clone()))
    }
}

/// Each claim with the name of its node.
#[derive(Default)]
struct Index(BTreeSet<(Claim, String)>);

impl Index {
    fn replace(&mut self, old: Option<&Node>, new: Option<&Node>) {
        for entry in old.into_iter().flat_map(Claim::all_of) {
            self.0.remove(&entry);
        }
        self.0.extend(new.into_iter().flat_map(Claim::all_of));
    }

    fn candidates(&self, ip: IpAddr) -> impl Iterator<Item = &String> {
        let ranges = (0..=ip.family().bits()).map(move |length| Claim::range(ip, length));
        ranges.chain([Claim::Address(ip), Claim::Unknown]).flat_map(|claim| self.with(claim))
    }

    fn with(&self, claim: Claim) -> impl Iterator<Item = &String> {
        self.between(claim, claim)
    }

    fn between(&self, first: Claim, last: Claim) -> impl Iterator<Item = &String> {
        let entries = self.0.range((first, String::new())..);
        entries.take_while(move |(claim, _)| *claim <= last).map(|(_, name)| name)
    }

    /// Whether a node's pod range has an address of `range`: one lookup for each prefix length.
    fn overlaps(&self, range: IpRange) -> bool {
        (0..=range.family().bits()).any(|length| {
            let [first, last] = [range.network(), range.last()].map(|ip| Claim::range(ip, length));
            self.between(first, last).next().is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use serde_json::json;

    use super::*;

    #[test]
    fn the_index_finds_the_nodes_that_a_scan_finds() {
        let mut rng = StdRng::seed_from_u64(1);
        let (mut index, mut nodes) = (Index::default(), BTreeMap::<String, Node>::new());
        for _ in 0..500 {
            let family = api::IpFamily::ALL[rng.random_range(0..2)];
            let [own, pods, asked] = [(); 3].map(|()| family.address(rng.random_range(64..128)));
            let spelled = |ip| match ip {
                IpAddr::V4(ip) => ip.to_ipv6_mapped().to_string(),
                IpAddr::V6(ip) => ip.to_string(),
            };
            let around = |ip, host_bits: u8| {
                IpRange::around(ip, family.bits() - host_bits).expect("a range")
            };
            let mut node = Node::default();
            node.meta.name = rng.random_range(0..20).to_string();
            node.status.addresses = vec![json!({"address": spelled(own)})];
            node.spec.pod_cidr = match rng.random_range(0..=6) {
                6 => String::new(),
                5 => "unreadable".to_owned(),
                host_bits => around(pods, host_bits).to_string(),
            };
            let (old, new) = (nodes.remove(&node.meta.name), rng.random_bool(0.8).then_some(node));
            index.replace(old.as_ref(), new.as_ref());
            nodes.extend(new.map(|node| (node.meta.name.clone(), node)));
            let scanned = nodes.values().filter(|node| {
                node.status.addresses[0]["address"] == spelled(asked)
                    || node.spec.pod_cidr == "unreadable"
                    || IpRange::lenient(&node.spec.pod_cidr)
                        .is_some_and(|range| range.contains(asked))
            });
            let scanned = BTreeSet::from_iter(scanned.map(|node| &node.meta.name));
            assert_eq!(BTreeSet::from_iter(index.candidates(asked)), scanned);
            let asked = around(asked, 2);
            let mut ranges =
                nodes.values().filter_map(|node| IpRange::lenient(&node.spec.pod_cidr));
            assert_eq!(index.overlaps(asked), ranges.any(|range| range.overlaps(asked)));
        }
    }
}
