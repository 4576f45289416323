//! The table that guards the vxlan port, and marks what the host's firewall must let through.
//!
//! `VXLAN` stands for `udp dport 8472` with this cluster's network identifier. A rule with an
//! address exists for each family, and the set of IPv6 is `nodes6`:
//!
//! ```text
//! table inet peers-orch-… {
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
//! With WireGuard, these rules take the place of those for vxlan. `CLEAR` stands for any link but
//! the bridge, the WireGuard link and loopback:
//!
//! ```text
//! received    ip saddr 10.244.0.0/16 iif CLEAR drop
//!             ip saddr 10.244.0.0/24 iifname orch-…-w drop       ours: two relays would pass it round
//! delivered   udp dport 51820 mark                 from anywhere: a NAT's address is not known
//!             iifname orch-…-w mark
//! routed      iifname orch-…-w oifname orch-…-w mark             a master relays
//! sent        udp sport 51820 mark
//!             oifname orch-…-w icmpv6 type nd-redirect drop
//! encrypted   ip daddr 10.244.0.0/16 oif CLEAR drop              after routing, whatever the routes
//! leaving     oifname orch-…-w ip saddr OWN masquerade           peers allow only our pod range
//! ```
//!
//! Another table cannot name our set. With the mark, one rule in each of the firewall's chains
//! serves any number of nodes, and opens no port to others. All calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use linux::nftables::Address::{self, Destination, Source};
use linux::nftables::Operator::{Is, IsNot};
use linux::nftables::Verdict::{Accept, Drop};
use linux::nftables::priority::{MANGLE, RAW, SOURCE_NAT};
use linux::nftables::{
    ChainType, DataType, Element, FAMILY_INET, Hook, Rule, SetKind, Side, TCP, UDP, name_for,
};

use object_model::ip::octets;
use object_model::{HasFamily as _, IpFamily};

use super::{MeshOptions, Vxlan, device_name, probe, wireguard};
use crate::ruleset::MARK;
use crate::tables::{self, rule};
use crate::{Network, NetworkConfig, NetworkError, kernel};

pub(crate) const TABLE_PREFIX: &str = "peers-";
pub(super) const NODES: &str = "nodes";
/// The 24 bits of the identifier follow the UDP header and four bytes of flags.
const VNI_OFFSET: u32 = 12;
const DNS_PORT: u16 = 53;
/// The type of ICMPv6.
const REDIRECT: u8 = 137;

#[derive(Debug, Clone)]
pub(super) struct Chain {
    name: &'static str,
    /// With the chain's type and priority.
    hook: Option<(ChainType, Hook, i32)>,
    rules: Vec<Rule>,
}

impl Chain {
    /// A chain without a hook. It must precede those that lead to it.
    pub(super) fn regular(name: &'static str, rules: Vec<Rule>) -> Self {
        Self { name, hook: None, rules }
    }

    /// A chain that filters at a hook.
    pub(super) fn base(name: &'static str, hook: Hook, priority: i32, rules: Vec<Rule>) -> Self {
        Self { name, hook: Some((ChainType::Filter, hook, priority)), rules }
    }

    /// A chain that translates sources before the proxy does.
    pub(super) fn source_nat(name: &'static str, rules: Vec<Rule>) -> Self {
        Self { name, hook: Some((ChainType::Nat, Hook::Postrouting, SOURCE_NAT - 1)), rules }
    }
}

/// The sets of a table, by name. The kernel has each once for every family of the table.
pub(super) type AddressSets = BTreeMap<String, BTreeSet<IpAddr>>;

pub(super) fn node_set(addresses: BTreeSet<IpAddr>) -> AddressSets {
    [(NODES.to_owned(), addresses)].into()
}

/// The table of one node.
#[derive(Debug, Clone)]
pub(super) struct Filter {
    pub(super) table: String,
    pub(super) families: BTreeSet<IpFamily>,
    pub(super) chains: Vec<Chain>,
}

impl Filter {
    pub(super) fn new(network: &Network, options: &MeshOptions) -> Self {
        let config = &network.config;
        let mut families = BTreeSet::from_iter(config.families().iter());
        families.extend(options.address.families().iter());

        let mut rules = Rules::default();
        match (options.wireguard_port, options.vxlan) {
            (Some(port), _) => rules.guard_wireguard(config, options, port),
            (None, Some(vxlan)) => rules.guard_vxlan(config, options.address.primary(), vxlan),
            (None, None) => rules.delivered.extend(mark_pods(config, Source)),
        }
        rules.mark_pod_traffic(network);
        for family in &families {
            rules.mark_node_traffic(network, options, *family);
        }

        let mut chains = vec![
            Chain::base("received", Hook::Prerouting, RAW, rules.received),
            Chain::base("delivered", Hook::Input, MANGLE, rules.delivered),
            Chain::base("routed", Hook::Forward, MANGLE, rules.routed),
            Chain::base("sent", Hook::Output, RAW, rules.sent),
        ];
        if options.wireguard_port.is_some() {
            chains.push(Chain::base("encrypted", Hook::Postrouting, MANGLE, rules.encrypted));
            chains.push(Chain::source_nat("leaving", rules.leaving));
        }
        Self { table: format!("{TABLE_PREFIX}{}", config.bridge), families, chains }
    }

    /// Fills the `sets`. Replaces the whole table, in one step, if it lacks a rule or `afresh` is set.
    pub(super) fn ensure(&self, sets: &AddressSets, afresh: bool) -> Result<(), NetworkError> {
        let mut batch = tables::batch(FAMILY_INET, &self.table);
        if afresh || !self.is_whole().map_err(kernel(&self.table))? {
            batch.reset_table();
            for &family in &self.families {
                for name in sets.keys() {
                    batch.add_set(
                        &name_for(family, name),
                        &[DataType::address(family)],
                        SetKind::Plain,
                    );
                }
            }
            for Chain { name, hook, rules } in &self.chains {
                match *hook {
                    Some((kind, hook, priority)) => {
                        batch.add_base_chain(name, kind, hook, priority)
                    }
                    None => batch.add_chain(name),
                }
                rules.iter().for_each(|rule| batch.add_rule(name, rule.clone()));
            }
        }

        for &family in &self.families {
            for (name, addresses) in sets {
                batch.add_elements(&name_for(family, name), elements(family, addresses));
            }
        }
        batch.commit().map_err(kernel(&self.table))
    }

    fn is_whole(&self) -> io::Result<bool> {
        let mut tables = tables::read(|name| name == self.table)?.into_iter();
        let table = tables.find(|table| table.family == FAMILY_INET).unwrap_or_default();
        let count = |name| table.chain(name).map(|chain| chain.rules.len());
        Ok(self.chains.iter().all(|chain| count(chain.name) == Some(chain.rules.len())))
    }

    /// Changes the set of nodes.
    pub(super) fn update(
        &self,
        gone: &BTreeSet<IpAddr>,
        new: &BTreeSet<IpAddr>,
    ) -> Result<(), NetworkError> {
        let mut batch = tables::batch(FAMILY_INET, &self.table);
        for &family in &self.families {
            let set = name_for(family, NODES);
            // Adding them first makes the deletion succeed whether or not they are in the set.
            batch.add_elements(&set, elements(family, gone));
            batch.delete_elements(&set, elements(family, gone));
            batch.add_elements(&set, elements(family, new));
        }
        batch.commit().map_err(kernel(&self.table))
    }
}

fn elements(family: IpFamily, addresses: &BTreeSet<IpAddr>) -> impl Iterator<Item = Element> {
    let of_family = addresses.iter().filter(move |address| address.family() == family);
    of_family.map(|address| Element::key(&octets(*address)))
}

/// The rules of a node's table, by chain.
#[derive(Default)]
struct Rules {
    received: Vec<Rule>,
    delivered: Vec<Rule>,
    routed: Vec<Rule>,
    sent: Vec<Rule>,
    encrypted: Vec<Rule>,
    leaving: Vec<Rule>,
}

impl Rules {
    fn guard_vxlan(&mut self, config: &NetworkConfig, own: IpAddr, settings: Vxlan) {
        let family = own.family();
        let vxlan = || is_vxlan(settings);
        let to_own = || vxlan().address(Destination, own);
        self.received.push(vxlan().link(Side::In, Is, &config.bridge).counted(Drop));
        self.received.push(to_own().notrack());

        self.delivered.push(to_own().and(&is_node(family, Source)).set_mark(MARK).counted(Accept));
        self.delivered.push(vxlan().counted(Drop));
        self.delivered.push(rule().link(Side::In, Is, &device_name(&config.bridge)).set_mark(MARK));

        let to_node = vxlan().and(&is_node(family, Destination));
        self.routed
            .push(to_node.not_in_set(family, Source, &name_for(family, NODES)).counted(Drop));
        self.sent.push(vxlan().notrack());
    }

    fn guard_wireguard(&mut self, config: &NetworkConfig, options: &MeshOptions, port: u16) {
        let link = wireguard::device_name(&config.bridge);
        let drop_clear = |side| {
            let other_link = rule().link(side, IsNot, &link).link(side, IsNot, &config.bridge);
            other_link.loopback(side, IsNot).counted(Drop)
        };
        for pods in config.cluster_cidr.iter() {
            self.received.push(rule().range(Source, Is, pods).and(&drop_clear(Side::In)));
            self.encrypted.push(rule().range(Destination, Is, pods).and(&drop_clear(Side::Out)));
        }

        let by_link = |side| rule().link(side, Is, &link);
        let from_port = rule().protocol(UDP).transport_bytes(0, &port.to_be_bytes());
        self.delivered.push(rule().destination_port(UDP, port).set_mark(MARK));
        self.delivered.push(by_link(Side::In).set_mark(MARK));
        self.routed.push(by_link(Side::In).and(&by_link(Side::Out)).set_mark(MARK));
        self.sent.push(from_port.set_mark(MARK));
        self.sent.push(by_link(Side::Out).icmpv6(REDIRECT..=REDIRECT).counted(Drop));
        for own in config.pod_cidr.iter() {
            self.received.push(by_link(Side::In).range(Source, Is, own).counted(Drop));
        }

        for own in options.address.iter() {
            self.leaving.push(by_link(Side::Out).address(Source, own).masquerade());
        }
    }

    fn mark_pod_traffic(&mut self, network: &Network) {
        for end in [Source, Destination] {
            // The firewall has no rules for the links of a plugin.
            let packets = if network.has_plugin() { rule() } else { rule().translated(Is) };
            let marks = mark_pods(&network.config, end);
            self.routed.extend(marks.map(|mark| packets.clone().and(&mark)));
        }
        self.sent.extend(mark_pods(&network.config, Destination));
    }

    fn mark_node_traffic(&mut self, network: &Network, options: &MeshOptions, family: IpFamily) {
        let mark = |end| is_node(family, end).set_mark(MARK);
        let ports = options.tcp_ports.iter().map(|port| (TCP, *port)).chain([(UDP, probe::PORT)]);
        for (protocol, port) in ports {
            self.delivered.push(rule().destination_port(protocol, port).and(&mark(Source)));
        }
        self.routed.extend([Source, Destination].map(|end| rule().translated(Is).and(&mark(end))));
        self.sent.push(mark(Destination));

        // Cilium sends the queries of all pods to the DNS server in the slice of `kube-dns`, from
        // their nodes' addresses. The proxy's table, which guards that server, goes by the mark.
        if network.has_plugin()
            && let Some(own) = options.address.get(family)
        {
            for protocol in [UDP, TCP] {
                let to_dns = rule().address(Destination, own).destination_port(protocol, DNS_PORT);
                self.delivered.push(to_dns.and(&mark(Source)));
            }
        }
    }
}

/// For each family, a rule that marks the packets with a pod at this end.
fn mark_pods(config: &NetworkConfig, end: Address) -> impl Iterator<Item = Rule> {
    config.cluster_cidr.iter().map(move |pods| rule().range(end, Is, pods).set_mark(MARK))
}

/// Whether this end of a packet is in the set of nodes.
fn is_node(family: IpFamily, end: Address) -> Rule {
    rule().in_set(family, &[end], &name_for(family, NODES))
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
    masters: &BTreeSet<IpAddr>,
) -> Result<(), NetworkError> {
    let name = format!("{TABLE_PREFIX}{bridge}-store");
    if masters.is_empty() {
        return remove_table(&name);
    }

    let families = BTreeSet::from_iter(masters.iter().map(|master| master.family()));
    let marking = |end| {
        let packets = families.iter().map(|family| is_node(*family, end));
        packets.map(|packets| packets.destination_port(TCP, port).set_mark(MARK)).collect()
    };
    let chains = vec![
        Chain::base("delivered", Hook::Input, MANGLE, marking(Source)),
        Chain::base("sent", Hook::Output, MANGLE, marking(Destination)),
    ];
    Filter { table: name, families, chains }.ensure(&node_set(masters.clone()), true)
}

/// Removes the table that is named after a link, if there is one.
pub(crate) fn remove(link: &str) -> Result<(), NetworkError> {
    remove_table(&format!("{TABLE_PREFIX}{link}"))
}

fn remove_table(name: &str) -> Result<(), NetworkError> {
    if !linux::nftables::dump::has_table(|found| found == name) {
        return Ok(());
    }
    let mut batch = tables::batch(FAMILY_INET, name);
    batch.delete_table();
    batch.commit().map_err(kernel(name))
}
