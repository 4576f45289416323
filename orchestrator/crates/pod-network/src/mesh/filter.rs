//! The table that guards the vxlan port, and marks what the host's firewall must let through.
//!
//! `VXLAN` stands for `udp dport 8472` with this cluster's network identifier:
//!
//! ```text
//! table ip peers-orch-… {
//!   set nodes { the addresses of the peers }
//!   chain received { hook prerouting priority raw
//!     VXLAN iifname orch-… drop                   a pod can forge a node's address
//!     VXLAN ip daddr OWN notrack }
//!   chain delivered { hook input priority mangle
//!     VXLAN ip saddr @nodes ip daddr OWN mark accept
//!     VXLAN drop
//!     iifname orch-…-v mark                       without vxlan: ip saddr 10.244.0.0/16
//!     ip saddr @nodes tcp dport 6443 mark         so for each port of the cluster, and for probes }
//!   chain routed { hook forward priority mangle
//!     VXLAN ip daddr @nodes ip saddr != @nodes drop      masquerading would make it a node's
//!     ct status dnat, from or to a pod or a node: mark }
//!   chain sent { hook output priority raw
//!     VXLAN notrack
//!     to a pod or a node: mark } }
//! ```
//!
//! vxlan has no authentication: whoever reaches the port can send as any pod. Its packets are not
//! tracked, which saves a look-up and an entry for each flow, and keeps them from being translated.
//!
//! Another table cannot name our set. With the mark, one rule in each of the firewall's chains
//! serves any number of nodes, and opens no port to others. All calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use super::{MeshOptions, Vxlan, device_name, probe};
use crate::expressions::{self as is, Address, TCP, UDP};
use crate::nftables::{self, Batch, FAMILY_IPV4};
use crate::ruleset::Side;
use crate::{Network, NetworkError, kernel};

pub(crate) const TABLE_PREFIX: &str = "peers-";
pub(super) const NODES: &str = "nodes";
pub(super) const RAW: i32 = -300;
pub(super) const MANGLE: i32 = -150;
/// The 24 bits of the identifier follow the UDP header and four bytes of flags.
const VNI_OFFSET: u32 = 12;

/// The expressions of one rule.
pub(super) type Rule = Vec<u8>;
/// A name, a hook with its priority, and rules. A chain without a hook precedes those that use it.
type Chain = (&'static str, Option<(u32, i32)>, Vec<Rule>);
/// The sets of a table, by name.
pub(super) type AddressSets = BTreeMap<String, BTreeSet<Ipv4Addr>>;

/// The table of one node.
#[derive(Debug, Clone)]
pub(super) struct Filter {
    pub(super) table: String,
    pub(super) chains: Vec<Chain>,
}

impl Filter {
    pub(super) fn new(network: &Network, options: &MeshOptions) -> Self {
        let (bridge, cluster) = (&network.config.bridge, network.config.cluster_cidr);
        let [mut received, mut delivered, mut routed, mut sent] = [const { Vec::<Rule>::new() }; 4];
        let rule = |parts: &[&[u8]]| parts.concat();
        let (mark, drop, notrack) = (&is::set_mark(), &is::drop(), &is::notrack());
        let from_node = &is::in_set(Address::Source, NODES, true);
        let to_node = &is::in_set(Address::Destination, NODES, true);
        let from_pod = &is::in_range(Address::Source, cluster);
        let to_pod = &is::in_range(Address::Destination, cluster);
        if let Some(vxlan) = &options.vxlan.map(is_vxlan) {
            let to_own = &is::address(Address::Destination, options.address);
            let from_stranger = &is::in_set(Address::Source, NODES, false);
            received.push(rule(&[vxlan, &is::link(Side::In, bridge, true), drop]));
            received.push(rule(&[vxlan, to_own, notrack]));
            delivered.push(rule(&[vxlan, from_node, to_own, mark, &is::accept()]));
            delivered.push(rule(&[vxlan, drop]));
            delivered.push(rule(&[&is::link(Side::In, &device_name(bridge), true), mark]));
            routed.push(rule(&[vxlan, to_node, from_stranger, drop]));
            sent.push(rule(&[vxlan, notrack]));
        } else {
            delivered.push(rule(&[from_pod, mark]));
        }
        let ports = options.tcp_ports.iter().map(|port| (TCP, *port)).chain([(UDP, probe::PORT)]);
        for (protocol, port) in ports {
            delivered.push(rule(&[&is::to_port(protocol, port), from_node, mark]));
        }
        for end in [from_pod, to_pod, from_node, to_node] {
            routed.push(rule(&[&is::translated(), end, mark]));
        }
        // The firewall has no rules for the links of a plugin.
        if network.has_plugin() {
            routed.extend([from_pod, to_pod].map(|end| rule(&[end, mark])));
        }
        sent.extend([to_pod, to_node].map(|end| rule(&[end, mark])));
        let chains = vec![
            ("received", Some((nftables::HOOK_PREROUTING, RAW)), received),
            ("delivered", Some((nftables::HOOK_INPUT, MANGLE)), delivered),
            ("routed", Some((nftables::HOOK_FORWARD, MANGLE)), routed),
            ("sent", Some((nftables::HOOK_OUTPUT, RAW)), sent),
        ];
        Self { table: format!("{TABLE_PREFIX}{bridge}"), chains }
    }

    /// Fills the `sets`. Replaces the whole table, in one step, if it lacks a rule or `afresh` is set.
    pub(super) fn ensure(&self, sets: &AddressSets, afresh: bool) -> Result<(), NetworkError> {
        let mut batch = Batch::new(FAMILY_IPV4, &self.table);
        if afresh || !self.is_whole().map_err(kernel(&self.table))? {
            batch.delete_table();
            batch.add_table();
            sets.keys().for_each(|name| batch.add_address_set(name));
            for (name, hook, rules) in &self.chains {
                match *hook {
                    Some((hook, priority)) => batch.add_base_chain(name, hook, priority),
                    None => batch.add_chain(name),
                }
                rules.iter().for_each(|rule| batch.add_rule(name, None, rule));
            }
        }
        sets.iter().for_each(|(name, addresses)| batch.add_addresses(name, addresses));
        batch.commit().map_err(kernel(&self.table))
    }

    fn is_whole(&self) -> io::Result<bool> {
        let table = nftables::tables(|name| name == self.table)?.pop().unwrap_or_default();
        let count = |name| table.chain(name).map(|chain| chain.rules.len());
        Ok(self.chains.iter().all(|(name, .., rules)| count(name) == Some(rules.len())))
    }

    /// Changes the set of nodes.
    pub(super) fn update(
        &self,
        gone: &BTreeSet<Ipv4Addr>,
        new: &BTreeSet<Ipv4Addr>,
    ) -> Result<(), NetworkError> {
        let mut batch = Batch::new(FAMILY_IPV4, &self.table);
        batch.delete_addresses(NODES, gone);
        batch.add_addresses(NODES, new);
        batch.commit().map_err(kernel(&self.table))
    }
}

/// Whether a packet is for the vxlan device with these settings.
pub(super) fn is_vxlan(Vxlan { port, vni }: Vxlan) -> Vec<u8> {
    [is::to_port(UDP, port), is::transport_bytes(VNI_OFFSET, &vni.to_be_bytes()[1..])].concat()
}

/// Makes a further table that marks TCP from and to `port` of these masters, or removes it if there
/// are none. Members of the store must reach each other before their nodes can know of each other.
pub(crate) fn mark_masters(
    bridge: &str,
    port: u16,
    masters: &BTreeSet<Ipv4Addr>,
) -> Result<(), NetworkError> {
    let name = format!("{TABLE_PREFIX}{bridge}-store");
    if masters.is_empty() {
        return remove_table(&name);
    }
    let mut batch = Batch::new(FAMILY_IPV4, &name);
    batch.delete_table();
    batch.add_table();
    batch.add_address_set(NODES);
    batch.add_addresses(NODES, masters);
    for (chain, hook, other) in [
        ("delivered", nftables::HOOK_INPUT, Address::Source),
        ("sent", nftables::HOOK_OUTPUT, Address::Destination),
    ] {
        batch.add_base_chain(chain, hook, MANGLE);
        let rule = [is::to_port(TCP, port), is::in_set(other, NODES, true), is::set_mark()];
        batch.add_rule(chain, None, &rule.concat());
    }
    batch.commit().map_err(kernel(&name))
}

/// Removes the table that is named after a link, if there is one.
pub(crate) fn remove(link: &str) -> Result<(), NetworkError> {
    remove_table(&format!("{TABLE_PREFIX}{link}"))
}

fn remove_table(name: &str) -> Result<(), NetworkError> {
    if !nftables::has_table(|found| found == name) {
        return Ok(());
    }
    let mut batch = Batch::new(FAMILY_IPV4, name);
    batch.delete_table();
    batch.commit().map_err(kernel(name))
}
