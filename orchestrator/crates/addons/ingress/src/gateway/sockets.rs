//! The sockets that Gateways have to themselves on this master, one for each of their ports.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::ops::Range;

use api::Key;
use api::kinds::POD;
use controller_runtime::backend::{Record, Scope};
use controller_runtime::view::Pod;
use master_runtime::Context;
use reverse_proxy::Proxy;
use reverse_proxy::model::Listener;

use crate::gateway::Config;
use crate::gateway::objects::ObjectKind;
use crate::gateway::plan::{Gateway, PORTS_MAX, Plan, Port, digest};
use crate::gateway::slices::Slices;

/// A fixed range, which a firewall can open. It lies below the node ports.
const RANGE: Range<u16> = 29_000..29_000 + PORTS_MAX;

pub(crate) struct Sockets<'a> {
    proxy: Proxy,
    node_name: String,
    /// The host ports of this node's pods. A socket there would take the port from its pod.
    host_ports: BTreeSet<i32>,
    /// Knows the addresses, and the port of each open socket.
    slices: &'a Slices,
    /// The Gateways that lack a socket.
    failed: BTreeSet<Key>,
}

impl<'a> Sockets<'a> {
    pub(crate) fn new(proxy: Proxy, config: &Config, slices: &'a Slices) -> Self {
        Self {
            proxy,
            node_name: config.node_name.clone(),
            host_ports: BTreeSet::new(),
            slices,
            failed: BTreeSet::new(),
        }
    }

    /// Whether one of the `changed` Gateways has a port for which no number is announced yet.
    pub(crate) fn needs_new_port(&self, plan: &Plan, changed: &BTreeSet<Key>) -> bool {
        changed.iter().filter_map(|key| plan.gateway(key)).any(|gateway| {
            let mut ports = gateway.sockets().into_keys();
            ports.any(|port| self.slices.announced(gateway.key(), port).is_none())
        })
    }

    /// After a failure, which the reflector logs, the last list stays.
    pub(crate) async fn read_host_ports(&mut self, context: &Context) {
        let ports_of = |record: Record| {
            let pod: Pod = record.object()?.ok()?.typed().ok()?;
            Some(Vec::from_iter(pod.spec.host_ports.iter().map(|port| port.host_port)))
        };
        let mut pods = context.backend().reflector(&POD, Scope::Node(self.node_name.clone()));
        if let Ok(list) = pods.next(ports_of).await {
            self.host_ports = list.items.into_iter().flatten().flatten().collect();
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.failed.is_empty()
    }

    /// Closes the sockets at other addresses than these. The next [`Self::update`] of a Gateway opens
    /// its new ones.
    pub(crate) fn move_to(&self, addresses: Vec<IpAddr>, plan: &Plan) {
        let mut gone = self.slices.addresses();
        gone.retain(|address| !addresses.contains(address));
        for id in plan.ids(ObjectKind::Gateway) {
            for port in self.slices.bound(&id.key).into_keys() {
                let name = name(&id.key, port);
                gone.iter().for_each(|address| self.proxy.close(&socket_name(&name, *address)));
            }
        }
        self.slices.set_addresses(addresses);
    }

    /// Opens, updates and closes the sockets of the `changed` Gateways, and of those that lack one.
    pub(crate) fn update(&mut self, plan: &Plan, changed: &BTreeSet<Key>) {
        if self.slices.addresses().is_empty() {
            return;
        }

        let failed_before = std::mem::take(&mut self.failed);
        let mut wanted = Vec::new();
        let mut bound = BTreeMap::new();
        for key in changed.union(&failed_before) {
            let sockets = plan.gateway(key).map(Gateway::sockets).unwrap_or_default();
            let open = self.slices.bound(key);
            for port in open.keys().filter(|port| !sockets.contains_key(port)) {
                self.close(&name(key, *port));
            }
            wanted.extend(sockets.into_iter().map(|(port, listeners)| {
                let last = open.get(&port).copied().or_else(|| self.slices.announced(key, port));
                (last.filter(|last| RANGE.contains(last)), key, port, listeners)
            }));
            bound.insert(key, BTreeMap::new());
        }

        // After a restart, a new socket must not take the port to which another's Service leads.
        wanted.sort_by_key(|(last, ..)| last.is_none());
        for (last, key, port, listeners) in wanted {
            match self.listen(&name(key, port), last, &listeners) {
                Ok(number) => _ = bound.entry(key).or_default().insert(port, number),
                Err(error) => {
                    if !failed_before.contains(key) {
                        logging::warn!(%error, gateway = %key, port = port.number, "cannot listen");
                    }
                    self.close(&name(key, port));
                    self.failed.insert(key.clone());
                }
            }
        }
        bound.into_iter().for_each(|(key, ports)| self.slices.set_bound(key, ports));
    }

    /// Takes the first free port from `last` on. A new socket begins at a port that follows from
    /// its name, and not at the lowest, which a deleted Gateway may just have left.
    fn listen(&self, name: &str, last: Option<u16>, listeners: &[Listener]) -> io::Result<u16> {
        let by_name = || usize::try_from(digest(name) % u64::from(PORTS_MAX)).unwrap_or_default();
        let skipped = last.map_or_else(by_name, |last| usize::from(last - RANGE.start));
        let all = RANGE.cycle().skip(skipped).take(RANGE.len());

        // Host ports are tried last, so pods that hold the whole range stop no Gateway.
        let is_of_pod =
            |port: &u16| Some(*port) != last && self.host_ports.contains(&(*port).into());
        for port in all.clone().filter(|port| !is_of_pod(port)).chain(all.filter(is_of_pod)) {
            match self.listen_at(name, port, listeners) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                result => return result.map(|()| port),
            }
        }
        Err(io::Error::other(format!(
            "all ports from {} to {} are in use",
            RANGE.start,
            RANGE.end - 1
        )))
    }

    fn listen_at(&self, name: &str, port: u16, listeners: &[Listener]) -> io::Result<()> {
        for address in self.slices.addresses() {
            let socket = socket_name(name, address);
            self.proxy.listen(&socket, (address, port).into(), listeners.to_vec())?;
        }
        Ok(())
    }

    fn close(&self, name: &str) {
        self.slices
            .addresses()
            .iter()
            .for_each(|address| self.proxy.close(&socket_name(name, *address)));
    }
}

fn name(gateway: &Key, port: Port) -> String {
    format!("{gateway}/{}", port.name())
}

fn socket_name(port_name: &str, address: IpAddr) -> String {
    format!("{port_name} at {address}")
}
