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
//!     ip saddr @nodes tcp dport 6443 mark         so for each port of the cluster, and for probes
//!     ip saddr @nodes ip daddr OWN th dport 53 mark      with a CNI plugin }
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

use linux::nftables::Address::{Destination, Source};
use linux::nftables::Operator::Is;
use linux::nftables::Verdict::{Accept, Drop};
use linux::nftables::priority::{MANGLE, RAW};
use linux::nftables::{
    ChainType, DataType, Element, FAMILY_IPV4, Hook, Rule, SetKind, Side, TCP, UDP,
};

use super::{MeshOptions, Vxlan, device_name, probe};
use crate::ruleset::MARK;
use crate::tables::{self, rule};
use crate::{Network, NetworkError, kernel};

pub(crate) const TABLE_PREFIX: &str = "peers-";
pub(super) const NODES: &str = "nodes";
/// The 24 bits of the identifier follow the UDP header and four bytes of flags.
const VNI_OFFSET: u32 = 12;
const DNS_PORT: u16 = 53;

#[derive(Debug, Clone)]
pub(super) struct Chain {
    name: &'static str,
    /// With its priority.
    hook: Option<(Hook, i32)>,
    rules: Vec<Rule>,
}

impl Chain {
    /// A chain without a hook. It must precede those that lead to it.
    pub(super) fn regular(name: &'static str, rules: Vec<Rule>) -> Self {
        Self { name, hook: None, rules }
    }

    /// After routing it is of the type `nat`.
    pub(super) fn base(name: &'static str, hook: Hook, priority: i32, rules: Vec<Rule>) -> Self {
        Self { name, hook: Some((hook, priority)), rules }
    }
}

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
        let bridge = &network.config.bridge;
        let [mut received, mut delivered, mut routed, mut sent] = [const { Vec::<Rule>::new() }; 4];
        let marking = |packets: &Rule| packets.clone().set_mark(MARK);
        let from_node = &rule().in_set(&[Source], NODES);
        let to_node = &rule().in_set(&[Destination], NODES);
        let from_pod = &rule().range(Source, Is, network.config.cluster_cidr);
        let to_pod = &rule().range(Destination, Is, network.config.cluster_cidr);
        if let Some(settings) = options.vxlan {
            let vxlan = || is_vxlan(settings);
            let to_own = &rule().address(Destination, options.address);
            received.push(vxlan().link(Side::In, Is, bridge).counted(Drop));
            received.push(vxlan().and(to_own).notrack());
            delivered.push(vxlan().and(from_node).and(to_own).set_mark(MARK).counted(Accept));
            delivered.push(vxlan().counted(Drop));
            delivered.push(rule().link(Side::In, Is, &device_name(bridge)).set_mark(MARK));
            routed.push(vxlan().and(to_node).not_in_set(Source, NODES).counted(Drop));
            sent.push(vxlan().notrack());
        } else {
            delivered.push(marking(from_pod));
        }
        let ports = options.tcp_ports.iter().map(|port| (TCP, *port)).chain([(UDP, probe::PORT)]);
        for (protocol, port) in ports {
            delivered.push(rule().destination_port(protocol, port).and(from_node).set_mark(MARK));
        }
        for end in [from_pod, to_pod, from_node, to_node] {
            routed.push(rule().translated(Is).and(end).set_mark(MARK));
        }
        // The firewall has no rules for the links of a plugin.
        if network.has_plugin() {
            routed.extend([from_pod, to_pod].map(marking));
            // Cilium sends the queries of all pods to the DNS server in the slice of `kube-dns`, from
            // their nodes' addresses. The proxy's table, which guards that server, goes by the mark.
            let to_own = rule().address(Destination, options.address).and(from_node);
            let to_dns = |protocol| to_own.clone().destination_port(protocol, DNS_PORT);
            delivered.extend([UDP, TCP].map(|protocol| to_dns(protocol).set_mark(MARK)));
        }
        sent.extend([to_pod, to_node].map(marking));
        let chains = vec![
            Chain::base("received", Hook::Prerouting, RAW, received),
            Chain::base("delivered", Hook::Input, MANGLE, delivered),
            Chain::base("routed", Hook::Forward, MANGLE, routed),
            Chain::base("sent", Hook::Output, RAW, sent),
        ];
        Self { table: format!("{TABLE_PREFIX}{bridge}"), chains }
    }

    /// Fills the `sets`. Replaces the whole table, in one step, if it lacks a rule or `afresh` is set.
    pub(super) fn ensure(&self, sets: &AddressSets, afresh: bool) -> Result<(), NetworkError> {
        let mut batch = tables::batch(FAMILY_IPV4, &self.table);
        if afresh || !self.is_whole().map_err(kernel(&self.table))? {
            batch.reset_table();
            sets.keys().for_each(|name| batch.add_set(name, &[DataType::Ipv4], SetKind::Plain));
            for Chain { name, hook, rules } in &self.chains {
                match *hook {
                    Some((hook @ Hook::Postrouting, priority)) => {
                        batch.add_base_chain(name, ChainType::Nat, hook, priority)
                    }
                    Some((hook, priority)) => {
                        batch.add_base_chain(name, ChainType::Filter, hook, priority)
                    }
                    None => batch.add_chain(name),
                }
                rules.iter().for_each(|rule| batch.add_rule(name, rule.clone()));
            }
        }
        sets.iter().for_each(|(name, addresses)| batch.add_elements(name, elements(addresses)));
        batch.commit().map_err(kernel(&self.table))
    }

    fn is_whole(&self) -> io::Result<bool> {
        let table = tables::read(|name| name == self.table)?.pop().unwrap_or_default();
        let count = |name| table.chain(name).map(|chain| chain.rules.len());
        Ok(self.chains.iter().all(|chain| count(chain.name) == Some(chain.rules.len())))
    }

    /// Changes the set of nodes.
    pub(super) fn update(
        &self,
        gone: &BTreeSet<Ipv4Addr>,
        new: &BTreeSet<Ipv4Addr>,
    ) -> Result<(), NetworkError> {
        let mut batch = tables::batch(FAMILY_IPV4, &self.table);
        // Adding them first makes the deletion succeed whether or not they are in the set.
        batch.add_elements(NODES, elements(gone));
        batch.delete_elements(NODES, elements(gone));
        batch.add_elements(NODES, elements(new));
        batch.commit().map_err(kernel(&self.table))
    }
}

fn elements(addresses: &BTreeSet<Ipv4Addr>) -> impl Iterator<Item = Element> {
    addresses.iter().map(|address| Element::key(&address.octets()))
}

/// Whether a packet is for the vxlan device with these settings.
pub(super) fn is_vxlan(Vxlan { port, vni }: Vxlan) -> Rule {
    rule().destination_port(UDP, port).transport_bytes(VNI_OFFSET, &vni.to_be_bytes()[1..])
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
    let marking =
        |master| vec![rule().destination_port(TCP, port).in_set(&[master], NODES).set_mark(MARK)];
    let chains = vec![
        Chain::base("delivered", Hook::Input, MANGLE, marking(Source)),
        Chain::base("sent", Hook::Output, MANGLE, marking(Destination)),
    ];
    Filter { table: name, chains }.ensure(&[(NODES.to_owned(), masters.clone())].into(), true)
}

/// Removes the table that is named after a link, if there is one.
pub(crate) fn remove(link: &str) -> Result<(), NetworkError> {
    remove_table(&format!("{TABLE_PREFIX}{link}"))
}

fn remove_table(name: &str) -> Result<(), NetworkError> {
    if !linux::nftables::dump::has_table(|found| found == name) {
        return Ok(());
    }
    let mut batch = tables::batch(FAMILY_IPV4, name);
    batch.delete_table();
    batch.commit().map_err(kernel(name))
}
