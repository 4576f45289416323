//! An index of the nodes that load balancers may lead to, by the ports that they have reserved. With
//! it, a Service's addresses are chosen from a bounded number of nodes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::{HasFamily as _, IpFamily, Ips};
use controller_runtime::exposure::{self, ADDRESSES_MAX, PROVIDER, ReservedPorts};
use controller_runtime::view::{Node, Service, ServicePort, ip_families};
use controller_runtime::visits;

type Names = BTreeSet<Arc<str>>;

#[derive(Default)]
pub(super) struct ExposedNodes {
    by_name: BTreeMap<Arc<str>, ExposedNode>,
    groups: BTreeMap<Group, Names>,
}

struct ExposedNode {
    node: Arc<Node>,
    ports: ReservedPorts,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Address(IpAddr),
    /// Ready, with an address of this family.
    Ready(IpFamily),
    /// Ready, with an address of this family on the internet.
    Public(IpFamily),
    /// Ready, and has reserved this port.
    Holds(String),
    /// Ready, and cannot have this port.
    Refuses(String),
}

impl ExposedNode {
    fn groups(&self) -> BTreeSet<Group> {
        let Some(addresses) = exposure::addresses_of(&self.node) else { return BTreeSet::new() };
        let public = exposure::internet_addresses_of(&self.node).into_iter().flat_map(Ips::iter);
        let mut groups: BTreeSet<_> =
            addresses.iter().chain(public.clone()).map(Group::Address).collect();
        if exposure::is_ready(&self.node) {
            groups.extend(addresses.families().iter().map(Group::Ready));
            groups.extend(public.map(|address| Group::Public(address.family())));
            groups.extend(self.ports.load_balancers.iter().cloned().map(Group::Holds));
            groups.extend(self.ports.refused.keys().cloned().map(Group::Refuses));
        }
        groups
    }
}

impl ExposedNodes {
    /// Records the change of a node, and returns the ports that it affects.
    pub(super) fn update(&mut self, name: &str, node: Option<&Arc<Node>>) -> BTreeSet<String> {
        let (shared, old) = self.by_name.remove_entry(name).unzip();
        let name = shared.unwrap_or_else(|| name.into());
        let new = node.filter(|node| is_ours(node) && exposure::is_included(node));
        let new =
            new.map(|node| ExposedNode { node: Arc::clone(node), ports: ReservedPorts::of(node) });
        let [before, after] =
            [&old, &new].map(|side| side.as_ref().map(ExposedNode::groups).unwrap_or_default());
        for group in before.difference(&after) {
            let names = self.groups.get_mut(group).expect("the node is in its groups");
            names.remove(&name);
            if names.is_empty() {
                self.groups.remove(group);
            }
        }
        for group in after.difference(&before) {
            self.groups.entry(group.clone()).or_default().insert(Arc::clone(&name));
        }
        self.by_name.extend(new.map(|new| (name, new)));
        let mut changed = &before ^ &after;
        if changed.iter().any(|group| matches!(group, Group::Address(_) | Group::Public(_))) {
            changed.extend(after);
        }
        let port = |group| match group {
            Group::Holds(port) | Group::Refuses(port) => Some(port),
            Group::Address(_) | Group::Ready(_) | Group::Public(_) => None,
        };
        changed.into_iter().filter_map(port).collect()
    }

    /// What a node has reported. It is parsed only if the index has another version of the node.
    pub(super) fn reserved_ports(&self, node: &Node) -> Cow<'_, ReservedPorts> {
        match self.by_name.get(node.meta.name.as_str()) {
            Some(known) if !ReservedPorts::differ(&known.node, node) => Cow::Borrowed(&known.ports),
            _ => Cow::Owned(ReservedPorts::of(node)),
        }
    }

    /// The nodes whose addresses the Service has or asks for, and the first that hold its ports. If
    /// none holds them, some that tell why.
    pub(super) fn candidates(&self, service: &Service) -> Vec<Arc<Node>> {
        let requested = service.spec.load_balancer_ip.as_str();
        let published = service.status.load_balancer["ingress"].as_array().into_iter().flatten();
        let addresses = published.filter_map(|point| point["ip"].as_str()).chain([requested]);
        let addresses = addresses.filter_map(|text| text.parse().ok()).map(Group::Address);
        let mut names = BTreeSet::from_iter(addresses.flat_map(|group| self.members(&group)));
        names.extend(self.by_name.keys().next());
        if requested.is_empty() {
            let ports = service.spec.ports.iter().map(port_name);
            let families = ip_families(service).iter();
            let groups =
                families.clone().flat_map(|family| [Group::Public(family), Group::Ready(family)]);
            let holders: Vec<_> =
                groups.flat_map(|group| self.holders(group, ports.clone())).collect();
            if holders.is_empty() {
                let ready = families.flat_map(|family| self.members(&Group::Ready(family)));
                names.extend(ready.take(ADDRESSES_MAX));
                names.extend(ports.filter_map(|port| self.members(&Group::Refuses(port)).first()));
            }
            names.extend(holders);
        }
        visits::add(names.len());
        names.into_iter().map(|name| Arc::clone(&self.by_name[name].node)).collect()
    }

    /// The first nodes of the group that hold all these ports.
    fn holders(&self, group: Group, ports: impl Iterator<Item = String>) -> Vec<&Arc<str>> {
        let groups = ports.map(Group::Holds).chain([group]);
        let groups = Vec::from_iter(groups.map(|group| self.members(&group)));
        let smallest = groups.iter().copied().min_by_key(|names| names.len());
        let names = smallest.into_iter().flatten().inspect(|_| visits::add(1));
        let names = names.filter(|name| groups.iter().all(|group| group.contains(*name)));
        names.take(ADDRESSES_MAX).collect()
    }

    fn members(&self, group: &Group) -> &Names {
        static NONE: Names = Names::new();
        self.groups.get(group).unwrap_or(&NONE)
    }
}

pub(super) fn port_name(port: &ServicePort) -> String {
    ReservedPorts::name(&port.protocol, port.port)
}

/// Whether no other provider has claimed the node.
pub(super) fn is_ours(node: &Node) -> bool {
    exposure::provider_of(node).is_none_or(|provider| provider == PROVIDER)
}
