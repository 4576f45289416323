//! The table that admits the vxlan of other clusters, and keeps the addresses of pods as they are.
//!
//! `VXLAN` stands for `udp dport 8472` with the identifier of the device `orch-…-c`. On a node with
//! the pods 10.244.0.0/24, and for one other cluster with the pods 10.245.0.0/16:
//!
//! ```text
//! table ip peers-orch-…-c {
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

use std::net::Ipv4Addr;

use super::device_name;
use super::plan::ClusterSet;
use crate::expressions::{self as is, Address, UDP};
use crate::mesh::filter::{AddressSets, Filter, MANGLE, NODES, RAW, Rule, TABLE_PREFIX, is_vxlan};
use crate::mesh::{MeshOptions, probe};
use crate::nftables::{self, PRIORITY_SOURCE_NAT};
use crate::ruleset::Side;
use crate::{Network, NetworkConfig};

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
            let from_node = is::in_set(Address::Source, &name, true);
            let from_pod = is::carries(Address::Source, cluster.cluster_cidr);
            senders.push([from_node, from_pod, is::set_mark(), is::accept()].concat());
            forged.push([is_vxlan(theirs), is::drop()].concat());
            wrapped.push([is_vxlan(theirs), is::notrack(), is::set_mark(), is::accept()].concat());
            sets.entry(NODES.to_owned()).or_default().extend(cluster.nodes.values());
            sets.entry(name).or_default().extend(cluster.nodes.values());
        }
        senders.push(is::drop());
        let [received, delivered] = inbound(&network.config, options.address, &is_vxlan(vxlan));
        let [routed, sent] = outbound(bridge);
        chains.extend([
            ("senders", None, senders),
            ("forged", None, forged),
            ("wrapped", None, wrapped),
            ("received", Some((nftables::HOOK_PREROUTING, RAW)), received),
            ("delivered", Some((nftables::HOOK_INPUT, MANGLE)), delivered),
            ("routed", Some((nftables::HOOK_FORWARD, MANGLE)), routed),
            ("sent", Some((nftables::HOOK_OUTPUT, RAW)), sent),
        ]);
    }
    // A plugin may have reasons to masquerade between its own pods.
    let own = (!network.has_plugin()).then_some(*cluster_cidr);
    let leaving =
        own.into_iter().chain(set.clusters.values().map(|it| it.cluster_cidr)).map(|to| {
            let from_pod = is::in_range(Address::Source, *cluster_cidr);
            [from_pod, is::in_range(Address::Destination, to), is::keep_source()].concat()
        });
    let before_proxy = (nftables::HOOK_POSTROUTING, PRIORITY_SOURCE_NAT - 1);
    chains.push(("leaving", Some(before_proxy), leaving.collect()));
    (Filter { table: format!("{TABLE_PREFIX}{}", device_name(bridge)), chains }, sets)
}

/// The rules of `received` and `delivered`.
fn inbound(config: &NetworkConfig, own: Ipv4Addr, vxlan: &[u8]) -> [Vec<Rule>; 2] {
    let rule = |parts: &[&[u8]]| parts.concat();
    let (to_own, mark) = (&is::address(Address::Destination, own), &is::set_mark());
    let to_pod = &is::carries(Address::Destination, config.pod_cidr);
    let is_probe = &is::to_port(UDP, probe::PORT);
    let received = vec![
        rule(&[vxlan, &is::link(Side::In, &config.bridge, true), &is::drop()]),
        rule(&[vxlan, to_own, &is::notrack()]),
    ];
    let delivered = vec![
        rule(&[vxlan, to_own, to_pod, &is::goto("senders")]),
        rule(&[vxlan, &is::drop()]),
        rule(&[is_probe, &is::link(Side::In, &device_name(&config.bridge), true), mark]),
        rule(&[is_probe, &is::in_set(Address::Source, NODES, true), mark]),
    ];
    [received, delivered]
}

/// The rules of `routed` and `sent`.
fn outbound(bridge: &str) -> [Vec<Rule>; 2] {
    let to_node = || is::in_set(Address::Destination, NODES, true);
    let routed = vec![[to_node(), is::link(Side::In, bridge, true), is::goto("forged")].concat()];
    let sent = vec![
        [is::link(Side::Out, &device_name(bridge), true), is::set_mark()].concat(),
        [is::to_port(UDP, probe::PORT), to_node(), is::set_mark()].concat(),
        [to_node(), is::goto("wrapped")].concat(),
    ];
    [routed, sent]
}
