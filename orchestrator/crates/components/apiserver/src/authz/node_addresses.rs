//! An index of the Nodes by their addresses and pod ranges, so that neither the check of one node's
//! write nor the join of a machine reads all others.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::CATCH_UP;
use super::node_traffic::{as_v4, parse_ip};
use api::kinds::NODE;
use api::validate::error::text;
use api::{Cidr, Key, Status};
use controller_runtime::Cache;
use controller_runtime::view::Node;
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

    /// Whether the cache shows `ip` in the node's pod range. A Node's range never changes.
    pub(super) fn is_in_pod_range(&self, node: &str, ip: IpAddr) -> bool {
        let node = self.nodes().get(&Key::cluster(node));
        let range = node.and_then(|node| Cidr::lenient(&node.spec.pod_cidr));
        range.zip(as_v4(ip)).is_some_and(|(range, ip)| range.contains(ip))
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
        prefix: u64,
    },
    /// The view of the Node may lack something, such as an IPv4 range after an IPv6 one.
    Unknown,
}

impl Claim {
    fn range(ip: Ipv4Addr, length: u8) -> Self {
        Self::Range { length, prefix: u64::from(ip.to_bits()) >> (32 - length) }
    }

    fn all_of(node: &Node) -> impl Iterator<Item = (Self, String)> {
        let range = match Cidr::lenient(&node.spec.pod_cidr) {
            _ if node.meta.malformed.is_some() => Some(Self::Unknown),
            Some(range) => Some(Self::range(range.network(), range.prefix_length())),
            None => (!node.spec.pod_cidr.is_empty()).then_some(Self::Unknown),
        };
        let ips = node.status.addresses.iter().filter_map(|entry| parse_ip(text(entry, "address")));
        ips.map(Self::Address).chain(range).map(|claim| (claim, node.meta.name.clone()))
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
        let ranges = (0..=32).filter_map(move |length| Some(Claim::range(as_v4(ip)?, length)));
        ranges.chain([Claim::Address(ip), Claim::Unknown]).flat_map(|claim| self.with(claim))
    }

    fn with(&self, claim: Claim) -> impl Iterator<Item = &String> {
        let entries = self.0.range((claim, String::new())..);
        entries.take_while(move |(other, _)| *other == claim).map(|(_, name)| name)
    }

    /// Whether a node's pod range has an address of `range`: one lookup for each prefix length.
    fn overlaps(&self, range: Cidr) -> bool {
        (0..=32).any(|length| {
            let [first, last] = [range.network(), range.last()].map(|ip| Claim::range(ip, length));
            self.0.range((first, String::new())..).next().is_some_and(|(found, _)| *found <= last)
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
            let [own, pods, asked] =
                [(); 3].map(|()| Ipv4Addr::new(10, 0, 0, rng.random_range(0..64)));
            let mut node = Node::default();
            node.meta.name = rng.random_range(0..20).to_string();
            node.status.addresses = vec![json!({"address": own.to_ipv6_mapped()})];
            node.spec.pod_cidr = match rng.random_range(26..=32) {
                26 => String::new(),
                27 => "fd00::/64".to_owned(),
                length => format!("{pods}/{length}"),
            };
            let (old, new) = (nodes.remove(&node.meta.name), rng.random_bool(0.8).then_some(node));
            index.replace(old.as_ref(), new.as_ref());
            nodes.extend(new.map(|node| (node.meta.name.clone(), node)));
            let scanned = nodes.values().filter(|node| {
                node.status.addresses[0]["address"] == asked.to_ipv6_mapped().to_string()
                    || node.spec.pod_cidr.contains(':')
                    || Cidr::lenient(&node.spec.pod_cidr).is_some_and(|range| range.contains(asked))
            });
            let scanned = BTreeSet::from_iter(scanned.map(|node| &node.meta.name));
            assert_eq!(BTreeSet::from_iter(index.candidates(asked.into())), scanned);
            let asked = Cidr::lenient(&format!("{asked}/30")).expect("a range");
            let mut ranges = nodes.values().filter_map(|node| Cidr::lenient(&node.spec.pod_cidr));
            assert_eq!(index.overlaps(asked), ranges.any(|range| range.overlaps(asked)));
        }
    }
}
