//! The table that admits the vxlan of other clusters, and keeps the addresses of pods as they are.
//!
//! `VXLAN` stands for `udp dport 8472` with the identifier of the device `orch-…-c`. On a node with
//! the pods 10.244.0.0/24, and for one other cluster with the pods 10.245.0.0/16:
//!
//! ```text
//! table inet peers-orch-…-c {
//!   set nodes { the nodes of all other clusters }
//!   set nodes-0 { those of one }
//!   chain received { hook prerouting priority raw
//!     VXLAN iifname orch-… drop                   a pod can forge a node's address
//!     VXLAN ip daddr OWN notrack }
//!   chain delivered { hook input priority mangle
//!     VXLAN ip daddr OWN, that carries IPv4 to 10.244.0.0/24: goto senders
//!     VXLAN drop
//!     probes of other clusters: mark }
//!   chain senders {
//!     ip saddr @nodes-0, that carries a packet from 10.245.0.0/16: mark accept
//!     drop }
//!   chain routed { hook forward priority mangle
//!     ip daddr @nodes iifname orch-… goto forged }
//!   chain forged { that cluster's VXLAN drop }    masquerading would make it a node's
//!   chain sent { hook output priority raw
//!     probes, and oifname orch-…-c: mark
//!     ip daddr @nodes goto wrapped }
//!   chain wrapped { that cluster's VXLAN notrack mark accept }
//!   chain leaving { type nat hook postrouting priority srcnat - 1
//!     ip saddr 10.244.0.0/16 ip daddr 10.245.0.0/16 snat to ip saddr
//!     ip saddr 10.244.0.0/16 ip daddr 10.244.0.0/16 snat to ip saddr } }
//! ```
//!
//! So a cluster sends only as its own pods, and only into this node's pod range.
//!
//! A source is translated once, so `leaving` keeps the proxy from masquerading. The rule for our own
//! range does the same to the proxy of another cluster on this machine, which would take our pods
//! for outside clients of the endpoints that it has imported from us.

use std::net::IpAddr;

use linux::nftables::Address::{self, Destination, Source};
use linux::nftables::Operator::Is;
use linux::nftables::Verdict::{Accept, Drop, Goto};
use linux::nftables::priority::{MANGLE, RAW};
use linux::nftables::{Hook, Rule, Side, UDP};

use object_model::IpFamily::V4;
use object_model::IpRange;

use super::device_name;
use super::plan::ClusterSet;
use crate::mesh::filter::{AddressSets, Chain, Filter, NODES, TABLE_PREFIX, is_vxlan};
use crate::mesh::{MeshOptions, Vxlan, probe};
use crate::ruleset::MARK;
use crate::tables::rule;
use crate::{Network, NetworkConfig};

/// After the headers of UDP, vxlan and Ethernet, which ends with the type.
const INNER_PACKET_OFFSET: u32 = 8 + 8 + 14;
const ETHER_TYPE_IPV4: [u8; 2] = [8, 0];

/// The table of one node, and the contents of its sets.
pub(super) fn table(
    network: &Network,
    options: &MeshOptions,
    set: &ClusterSet,
) -> (Filter, AddressSets) {
    let NetworkConfig { bridge, cluster_cidr, .. } = &network.config;
    let mut chains = Vec::new();
    let mut sets = AddressSets::new();
    if let Some(vxlan) = options.vxlan {
        let [mut senders, mut forged, mut wrapped] = [const { Vec::<Rule>::new() }; 3];
        for (nth, (_, cluster, theirs)) in set.encapsulated().enumerate() {
            let name = format!("{NODES}-{nth}");
            let from_node = rule().in_set(V4, &[Source], &name);
            let from_pod = carries(Source, cluster.cluster_cidr.into());
            senders.push(from_node.and(&from_pod).set_mark(MARK).counted(Accept));
            forged.push(is_vxlan(theirs).counted(Drop));
            wrapped.push(is_vxlan(theirs).notrack().set_mark(MARK).counted(Accept));
            let nodes = cluster.nodes.values().copied().map(IpAddr::from);
            sets.entry(NODES.to_owned()).or_default().extend(nodes.clone());
            sets.entry(name).or_default().extend(nodes);
        }
        senders.push(rule().counted(Drop));
        chains.push(Chain::regular("senders", senders));
        chains.push(Chain::regular("forged", forged));
        chains.push(Chain::regular("wrapped", wrapped));
        chains.extend(inbound(&network.config, options.address.primary(), vxlan));
        chains.extend(outbound(bridge));
    }
    // A plugin may have reasons to masquerade between its own pods.
    let own = (!network.has_plugin()).then_some(cluster_cidr.primary());
    let ranges =
        own.into_iter().chain(set.clusters.values().map(|cluster| cluster.cluster_cidr.into()));
    let keep = |to| {
        rule().range(Source, Is, cluster_cidr.primary()).range(Destination, Is, to).keep_source(V4)
    };
    chains.push(Chain::source_nat("leaving", ranges.map(keep).collect()));

    let table = format!("{TABLE_PREFIX}{}", device_name(bridge));
    (Filter { table, families: [V4].into(), chains }, sets)
}

fn inbound(config: &NetworkConfig, own: IpAddr, vxlan: Vxlan) -> [Chain; 2] {
    let to_own = || is_vxlan(vxlan).address(Destination, own);
    let from_bridge = is_vxlan(vxlan).link(Side::In, Is, &config.bridge);
    let received = vec![from_bridge.counted(Drop), to_own().notrack()];
    let delivered = vec![
        to_own()
            .and(&carries(Destination, config.pod_cidr.primary()))
            .counted(Goto("senders".into())),
        is_vxlan(vxlan).counted(Drop),
        is_probe().link(Side::In, Is, &device_name(&config.bridge)).set_mark(MARK),
        is_probe().in_set(V4, &[Source], NODES).set_mark(MARK),
    ];
    [
        Chain::base("received", Hook::Prerouting, RAW, received),
        Chain::base("delivered", Hook::Input, MANGLE, delivered),
    ]
}

fn outbound(bridge: &str) -> [Chain; 2] {
    let to_node = || rule().in_set(V4, &[Destination], NODES);
    let routed = vec![to_node().link(Side::In, Is, bridge).counted(Goto("forged".into()))];
    let sent = vec![
        rule().link(Side::Out, Is, &device_name(bridge)).set_mark(MARK),
        is_probe().and(&to_node()).set_mark(MARK),
        to_node().counted(Goto("wrapped".into())),
    ];
    [
        Chain::base("routed", Hook::Forward, MANGLE, routed),
        Chain::base("sent", Hook::Output, RAW, sent),
    ]
}

fn is_probe() -> Rule {
    rule().destination_port(UDP, probe::PORT)
}

/// Whether a vxlan packet carries an IPv4 packet with an address in the range.
fn carries(which: Address, range: IpRange) -> Rule {
    let offset = match which {
        Source => 12,
        Destination => 16,
    };
    rule()
        .transport_bytes(INNER_PACKET_OFFSET - 2, &ETHER_TYPE_IPV4)
        .transport_range(INNER_PACKET_OFFSET + offset, range)
}
