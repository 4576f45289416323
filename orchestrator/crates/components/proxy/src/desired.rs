//! The desired state of the table, and the caches that it is computed from.
//!
//! Besides the Services, the plan holds the host ports of this node's pods, and on a node that is
//! no master the way to the ingress proxies. Both are planned like Services with node ports. Under
//! WireGuard it also holds the ports at machines' addresses that lead to or from the link.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;

use super::cluster_ports::{self, Conflicts, Owner};
use super::health::HealthChecks;
use super::host_ports::HostPorts;
use super::ingress_ports::{self, SHARE_PORTS, ServedPorts};
use super::local_pods::{LOCAL_PODS, LocalPods};
use super::neighbours::Neighbours;
use super::plan::{self, Changes, Flow, Frontend, LINK, Plan, Protocol};
use super::relay::Relays;
use super::reservations::{IngressPorts, Port, Reservations};
use super::to_ingress::{Proxies, entrances, runs_on};
use super::view::{self, Place};
use super::{COMPONENT, Config, DirtySet, conntrack, to_api};
use api::{HasFamily as _, IpFamily, Ips, Key, cluster_dns};
use controller_runtime::exposure::{self, IngressServer, ReservedPorts};
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Index, Node, ObjectRef, Service};
use controller_runtime::{Cache, Context, Severity};

/// The dirty-set name of the reserved ports, and the plan's name of the way to the ingress proxies.
/// A Service's name has a slash.
pub(super) const PORTS: &str = "ports";
/// The dirty-set name of the addresses of masters and nodes.
const ADDRESSES: &str = "addresses";
/// Marks a Service that another proxy implements.
const OTHER_PROXY: &str = "service.kubernetes.io/service-proxy-name";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

type Planned = (plan::Service, Vec<plan::Slice>);

pub(super) struct DesiredState {
    context: Context,
    config: Config,
    services: Cache<Service>,
    slices: Cache<EndpointSlice>,
    /// A cache with this node's whole object; `nodes` may have only summaries.
    pub(super) own_node: Cache<Node>,
    nodes: Cache<Node>,
    pub(super) host_ports: HostPorts,
    pub(super) local_pods: LocalPods,
    pub(super) health: HealthChecks,
    reservations: Reservations,
    conflicts: Conflicts,
    pub(super) reserved: watch::Sender<ReservedPorts>,
    to_ingress: Planned,
    over_link: Planned,
    relays: Relays,
    pub(super) plan: Arc<Plan>,
}

impl DesiredState {
    pub(super) fn new(context: Context, config: Config) -> Self {
        let slices = context.caches.get();
        let nodes = context.caches.summaries();
        let Config { cluster_ports, is_master, service_cidr, .. } = config;
        let has_ipv6 = service_cidr.get(IpFamily::V6).is_some();
        Self {
            conflicts: Conflicts::new(
                cluster_ports,
                is_master,
                service_cidr.primary(),
                slices.clone(),
                nodes.clone(),
            ),
            services: context.caches.get(),
            slices,
            own_node: context.caches.named(&Key::cluster(&config.node_name)),
            nodes,
            host_ports: HostPorts::default(),
            local_pods: LocalPods::new(config.cluster_cidr),
            health: HealthChecks::new(has_ipv6),
            reservations: Reservations::new(cluster_ports, has_ipv6),
            reserved: watch::Sender::default(),
            to_ingress: Planned::default(),
            over_link: Planned::default(),
            relays: Relays::default(),
            plan: Arc::default(),
            context,
            config,
        }
    }

    /// Marks changed Services dirty from now on, and returns once the caches are synced.
    pub(super) async fn follow(&self, dirty: &DirtySet) {
        let marks = dirty.clone();
        self.services.subscribe(move |change| marks.add(change.key.to_string()));

        let marks = dirty.clone();
        self.slices.subscribe(move |change| {
            if change.sides().any(|slice| IngressServer::depend_on(slice)) {
                marks.add(PORTS.to_owned());
            }
            // A slice that was moved from one Service to another concerns both.
            let services = change.sides().filter_map(|slice| slice.service());
            services.for_each(|service| marks.add(service.to_string()));
        });

        let marks = dirty.clone();
        let services = self.services.clone();
        let own = self.config.node_name.clone();
        self.own_node.subscribe(move |change| {
            if change.key.name != own {
                return;
            }
            marks.add(PORTS.to_owned());
            let [old, new] = [change.old, change.new].map(|node| {
                node.map(|node| (node.zone(), nat_of(node), exposure::public_addresses_of(node)))
            });
            if old != new {
                services.keys().iter().for_each(|key| marks.add(key.to_string()));
            }
        });

        let marks = dirty.clone();
        let slices = self.slices.clone();
        let nodes = self.nodes.clone();
        self.nodes.subscribe(move |change| {
            let servers = IngressServer::all(&slices, &nodes);
            if change.sides().any(|node| servers.iter().any(|server| runs_on(server, node))) {
                marks.add(PORTS.to_owned());
            }
            if change.sides().any(|node| cluster_ports::is_master(node)) {
                marks.add(to_api::SERVICE.to_owned());
            }
        });

        self.follow_cluster_ports(dirty);
        self.services.synced().await;
        self.slices.synced().await;
        self.own_node.synced().await;
        self.nodes.synced().await;
    }

    /// Marks the changes that decide which frontends the cluster itself needs.
    fn follow_cluster_ports(&self, dirty: &DirtySet) {
        let marks = dirty.clone();
        let services = self.services.clone();
        let api = cluster_ports::api_slice();
        let host_ports = self.host_ports.clone();
        self.slices.subscribe(move |change| {
            if change.sides().any(|slice| !cluster_ports::gateway_ports(slice).is_empty()) {
                marks.add(ADDRESSES.to_owned());
            }
            let mark_all = || {
                services.keys().iter().for_each(|key| marks.add(key.to_string()));
                host_ports.mark_all(&marks);
            };
            let [old, new] =
                [change.old, change.new].map(|slice| ingress_ports::announcement(slice?));
            if old != new {
                mark_all();
            }

            if *change.key != api {
                return;
            }
            marks.add(ADDRESSES.to_owned());
            let [old, new] = [change.old, change.new].map(|slice| cluster_ports::port_of(slice?));
            if old != new {
                mark_all();
            }
        });

        let marks = dirty.clone();
        self.nodes.subscribe(move |change| {
            let [old, new] = [change.old, change.new].map(|node| {
                node.map(|node| (cluster_ports::is_master(node), cluster_ports::addresses_of(node)))
            });
            if old != new {
                marks.add(ADDRESSES.to_owned());
            }
        });
    }

    /// Replans the dirty Services. Deleted Services come first, to free their addresses for the
    /// others.
    pub(super) fn update(&mut self, mut dirty: BTreeSet<String>) -> Changes {
        let node = self.own_node.get(&Key::cluster(&self.config.node_name));
        self.conflicts.ingress =
            ServedPorts::new(&self.slices, |server| self.is_here(server, node.as_deref()));
        if dirty.remove(ADDRESSES) {
            dirty.append(&mut self.conflicts.dependents);
        }

        let mut changes = Changes::default();
        if dirty.remove(LOCAL_PODS) {
            changes = Arc::make_mut(&mut self.plan).set_pods(self.local_pods.addresses());
        }

        let mut reserve = dirty.contains(PORTS);
        for name in &dirty {
            self.conflicts.dependents.remove(name);
            let service = self.services.get(&view::key(name));
            let ports = service.map(|service| balanced_ports(&service)).unwrap_or_default();
            reserve |= self.reservations.want(name, ports);
        }
        if reserve {
            dirty.extend(self.reserve(node.as_deref()));
            dirty.extend([PORTS, LINK].map(str::to_owned));
        }

        let mut present = Vec::new();
        let mut gone = Vec::new();
        let neighbours = Neighbours::of(&self.config.table);
        let mut neighbours = neighbours.unwrap_or_else(|error| {
            logging::warn!(%error, "cannot see which node ports other clusters forward");
            None
        });
        let nat = node.as_deref().and_then(nat_of);
        for name in dirty {
            let found = self.lookup(&name, node.as_deref());
            self.report_health(&name, found.as_ref().map_or(&[], |(_, slices)| slices));
            match found {
                Some(planned) if name == LINK => present.push((name, planned)),
                Some((mut service, slices)) => {
                    if let Some((external, private)) = nat {
                        service.serve_behind_nat(external, private);
                    }
                    // While dual stack is turned on, objects may have a family before this node.
                    service.retain_families(|family| self.has_family(family));
                    if let Some(others) = &mut neighbours {
                        self.yield_ports(&name, &mut service, others);
                    }
                    self.withhold_cluster_ports(&name, &mut service);
                    present.push((name, (service, slices)));
                }
                None => gone.push(name),
            }
        }

        let plan = Arc::make_mut(&mut self.plan);
        for name in gone {
            changes.append(plan.set(&name, None, &[]));
        }
        for (name, (service, slices)) in present {
            changes.append(plan.set(&name, Some(&service), &slices));
        }
        changes
    }

    fn has_family(&self, family: IpFamily) -> bool {
        self.config.cluster_cidr.get(family).is_some()
    }

    /// Whether an ingress proxy runs on this machine, whose Node is `own`.
    fn is_here(&self, server: &IngressServer, own: Option<&Node>) -> bool {
        // Under WireGuard a master at another site may have this node's address.
        let address_tells = !self.config.has_wireguard || server.node.is_empty();
        server.node == self.config.node_name
            || address_tells && internal_ips(own).contains(&server.address)
    }

    /// Whether a port is in use. No event tells when it becomes free.
    pub(super) fn waits_for_port(&self) -> bool {
        !self.reserved.borrow().refused.is_empty()
    }

    /// Reserves the ports of load balancers and ingress proxies, and plans the way to the latter.
    /// Returns the Services whose reservations have changed.
    fn reserve(&mut self, node: Option<&Node>) -> Vec<String> {
        let mut servers = IngressServer::all(&self.slices, &self.nodes);
        let ports = |all: &[IngressServer]| -> BTreeSet<u16> {
            all.iter().flat_map(|server| server.ports.values().copied()).collect()
        };
        let taken = ports(&servers);

        let mut addresses = internal_ips(node);
        addresses.retain(|address| self.has_family(address.family()));
        let is_here = |server: &IngressServer| self.is_here(server, node);
        let forwards =
            !self.config.is_master && !addresses.is_empty() && !servers.iter().any(is_here);
        servers.retain(|server| server.is_shared);
        let targets = if forwards { &servers[..] } else { &[] };
        let mut forwarded = ports(targets);
        forwarded.retain(|port| !self.host_ports.has(*port, &self.conflicts.ingress));

        // Other cloud controllers use the same finalizer, and need none of the node's ports.
        let has_balancers = |node: &Node| {
            exposure::provider_of(node) == Some(exposure::PROVIDER) && exposure::is_included(node)
        };
        let balanced = if node.is_some_and(has_balancers) { &addresses[..] } else { &[] };
        let ingress = IngressPorts { taken, forwarded };
        let mut changed = Vec::new();
        self.reserved
            .send_modify(|report| changed = self.reservations.sync(balanced, &ingress, report));

        let has_wireguard = self.config.has_wireguard;
        let proxies = Proxies { servers: targets, nodes: &self.nodes, has_wireguard };
        let mut relayed = BTreeMap::new();
        if proxies.need_relay() {
            let ports = self.reservations.forwarded();
            relayed.extend(ports.map(|(port, socket)| (port, (socket, proxies.relayed(port)))));
        }
        self.relays.set(relayed);
        self.to_ingress = proxies.translated(addresses, &self.reserved.borrow());
        self.to_ingress.0.ports.retain(|port| !self.relays.has(port.port));

        self.over_link = match node {
            Some(node) if has_wireguard => self.plan_link(node, &servers),
            _ => Planned::default(),
        };
        changed
    }

    /// Plans the ports at machines' addresses that lead to or from the link.
    fn plan_link(&self, own: &Node, servers: &[IngressServer]) -> Planned {
        let proxies = Proxies { servers, nodes: &self.nodes, has_wireguard: true };
        let entrances = entrances(servers, &self.slices);
        let mut slices = proxies.published(own, &entrances, |port| self.relays.has(port));
        let bound_api = self.config.cluster_ports.bound_api;
        slices.extend(bound_api.and_then(|socket| to_api::to_bound_socket(own, socket)));

        let ports = slices.iter().flat_map(|slice| slice.ports.clone()).collect();
        let mut service = plan::Service { ports, ..plan::Service::default() };
        service.retain_families(|family| self.has_family(family));
        (service, slices)
    }

    /// Gives a Service's health check node port the number of ready endpoints on this node.
    fn report_health(&mut self, name: &str, slices: &[plan::Slice]) {
        // Another proxy listens at these ports itself.
        if !self.config.serves_services {
            return;
        }
        let key = view::key(name);
        let port = self.services.get(&key).map_or(0, |service| service.spec.health_check_node_port);
        let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
        let here = endpoints.filter(|endpoint| port != 0 && endpoint.local && endpoint.ready);
        let here: BTreeSet<_> = here.map(|endpoint| endpoint.address).collect();

        // A pod with two addresses is an endpoint in each family, and counts once.
        let ipv4 = here.iter().filter(|address| address.is_ipv4()).count();
        self.health.set(key, u16::try_from(port).unwrap_or(0), ipv4.max(here.len() - ipv4));
    }

    /// Drops the node ports that another cluster already forwards, and records an event for each.
    fn yield_ports(&self, name: &str, service: &mut plan::Service, others: &mut Neighbours) {
        for port in &mut service.ports {
            // Keep ports that we already forward, and ports on a single address, which cannot
            // conflict.
            let taken =
                Vec::from_iter(port.node_frontends().filter(|at| {
                    at.is_node_port() && !self.plan.forwards(*at) && others.forward(*at)
                }));
            let Some(&Frontend { port: number, .. }) = taken.first() else { continue };

            port.node_addresses.retain(|address| taken.iter().all(|at| at.address != *address));
            logging::warn!(name, number, "another cluster of this machine forwards this port");
            if let Some(service) = self.services.get(&view::key(name)) {
                let about = ObjectRef::to(&*service);
                let text = format!(
                    "Port {number} of this node is used by another cluster on the same machine"
                );
                let events = &self.context.events;
                events.report(COMPONENT, &about, Severity::Warning, "NodePortInUse", text);
            }
        }
    }

    /// Withholds the frontends that the cluster itself needs, and records an event for the first.
    fn withhold_cluster_ports(&mut self, name: &str, service: &mut plan::Service) {
        let conflicts = self.conflicts.of(name, service);
        service.withheld.extend(conflicts.iter().map(|(frontend, _)| *frontend));
        let Some((Frontend { address, protocol, port, .. }, owner)) = conflicts.first() else {
            return;
        };

        // All nodes find the same conflicts for a Service, so they leave its event to the masters
        // that are nodes.
        let has_master = || self.nodes.list().iter().any(|node| cluster_ports::is_master(node));
        let service = || {
            let service = self.services.get(&view::key(name))?;
            let reports = self.config.is_master || !has_master();
            if reports { Some(ObjectRef::to(&*service)) } else { None }
        };
        let Some(about) = self.host_ports.reference(name).or_else(service) else { return };

        let mut remedy = "choose another port or address".to_owned();
        if *owner == Owner::Ingress {
            remedy += ", or have this namespace listed in an IngressClass's annotation ";
            remedy += SHARE_PORTS;
        }
        let protocol = protocol.name();
        let owner = owner.name();
        let kind = &about.kind.kind;
        let place = if address.is_unspecified() {
            format!("node {}", self.config.node_name)
        } else {
            address.to_string()
        };
        let text = format!(
            "{protocol} port {port} of {place} belongs to {owner}, and does not lead to this {kind}; \
             {remedy}"
        );
        self.context.events.report(COMPONENT, &about, Severity::Warning, "PortInUse", text);
    }

    /// The current state of a dirty Service or pod; `None` if it is gone.
    fn lookup(&self, name: &str, own: Option<&Node>) -> Option<Planned> {
        if name == PORTS {
            return Some(self.to_ingress.clone());
        }
        if name == LINK {
            return Some(self.over_link.clone());
        }
        if let Some(pod) = self.host_ports.get(name) {
            return pod.map(|(service, slice)| (service, vec![slice]));
        }

        let service = self.services.get(&view::key(name))?;
        if !self.config.serves_services || service.meta.labels.contains_key(OTHER_PROXY) {
            return None;
        }

        let here = Place { node: &self.config.node_name, zone: own.and_then(Node::zone) };
        let slices = self.slices.by(Index::Service, name);
        let read = |stored: &Arc<EndpointSlice>| {
            let slice = view::slice(stored, here)?;
            Some(match self.config.dns_server {
                Some(socket) if leads_to_dns_server(stored) => view::redirected(slice, socket),
                _ => slice,
            })
        };
        let mut slices: Vec<_> = slices.iter().filter_map(read).collect();
        if let Some(socket) = self.config.dns_server
            && is_built_in_dns(&service)
        {
            // Queries stay on this node; only the port of the metrics follows its slice.
            slices.retain(|slice| slice.ports.iter().all(|port| port.name == "metrics"));
            slices.push(view::dns_server(socket));
        }
        if name == to_api::SERVICE && self.config.has_wireguard && !self.config.is_master {
            let nodes = self.nodes.list();
            slices.iter_mut().for_each(|slice| to_api::lead_over_link(slice, &nodes));
        }

        let mut planned = view::service(&service);
        let requested = &service.spec.load_balancer_ip;
        let mut public =
            own.and_then(exposure::public_addresses_of).into_iter().flat_map(Ips::iter);
        if requested.is_empty() || public.any(|address| requested.parse() == Ok(address)) {
            planned.balance_also_at(self.reservations.addresses_of(name));
        }
        Some((planned, slices))
    }

    /// Deletes the conntrack entries of UDP flows to removed endpoints.
    pub(super) async fn clear_stale_flows(&self) {
        let plan = Arc::clone(&self.plan);
        let Config { cluster_cidr: pods, service_cidr, serves_services, .. } = self.config;
        let cleaned = tokio::task::spawn_blocking(move || {
            let local = conntrack::local_addresses()?;
            let is_local = |address| local.contains(&address);
            let is_stale = |flow: &Flow| {
                // A ClusterIP also leads to other nodes' pods outside the range.
                let is_pod = |address| {
                    pods.contains(address)
                        || plan.has_pod(address)
                        || service_cidr.contains(flow.to.address)
                };
                // The flows that another proxy has translated are not in the plan, and must stay.
                plan.is_stale(flow, is_local, |address| serves_services && is_pod(address))
            };
            conntrack::clean(pods.families(), is_stale)
        });
        match cleaned.await.map_err(io::Error::other).flatten() {
            Ok(count) => logging::debug!(count, "ended UDP flows to endpoints that are gone"),
            Err(error) => logging::warn!(%error, "UDP flows may lead to endpoints that are gone"),
        }
    }
}

/// Whether this is `kube-dns` without a selector. With one, it leads to a user's own DNS pods.
fn is_built_in_dns(service: &Service) -> bool {
    service.meta.name == cluster_dns::NAME
        && service.meta.namespace == cluster_dns::NAMESPACE
        && service.spec.selector.is_empty()
}

/// Whether a slice leads queries to a master's DNS server, for which this node's own can answer.
fn leads_to_dns_server(slice: &EndpointSlice) -> bool {
    slice.meta.namespace == cluster_dns::NAMESPACE
        && slice.meta.labels.get(MANAGED_BY).is_some_and(|name| name == cluster_dns::MANAGER)
        && !slice.meta.name.ends_with(cluster_dns::METRICS_SUFFIX)
}

/// The ports that a Service needs of this node.
fn balanced_ports(service: &Service) -> Vec<Port> {
    if !service.wants_load_balancer() || !exposure::is_managed(service) {
        return Vec::new();
    }
    let port = |port: &controller_runtime::view::ServicePort| {
        Some((Protocol::parse(Some(&port.protocol))?, u16::try_from(port.port).ok()?))
    };
    service.spec.ports.iter().filter_map(port).collect()
}

/// A node's external addresses, and the private ones to which a NAT translates them.
fn nat_of(node: &Node) -> Option<(Ips, Ips)> {
    exposure::external_addresses_of(node).zip(exposure::addresses_of(node))
}

/// A node's first InternalIP of each family.
fn internal_ips(node: Option<&Node>) -> Vec<IpAddr> {
    node.and_then(exposure::addresses_of).into_iter().flat_map(Ips::iter).collect()
}
