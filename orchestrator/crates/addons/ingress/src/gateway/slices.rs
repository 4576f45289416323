//! The endpoints of the Services of Gateways. Each master writes one EndpointSlice for each
//! Service and IP family, with the ports of its own sockets. The elected master takes out those
//! that have died.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use api::kinds::ENDPOINT_SLICE;
use api::{HasFamily as _, IpFamily, Key, Object};
use controller_runtime::api::uid_precondition;
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Index, Node, SERVICE_NAME_LABEL, Service};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue, controller, exposure};
use master_runtime::{Api, Context};
use registry::Subresource;

use crate::gateway::Config;
use crate::gateway::plan::{Port, digest, gateway_of, service_key};

const MANAGED_BY: (&str, &str) =
    ("endpointslice.kubernetes.io/managed-by", "gateway.orchestrator.local");

pub(crate) struct Slices {
    node: String,
    /// Where the sockets listen. A port has the same number at each address.
    addresses: Mutex<Vec<IpAddr>>,
    is_on_pod_network: bool,
    services: Cache<Service>,
    slices: Cache<EndpointSlice>,
    nodes: Cache<Node>,
    /// The Services of Gateways, by the key of their Gateway.
    by_gateway: KeyIndex<Key>,
    /// For each Gateway, the port of this master's socket for each of its ports.
    bound: Mutex<BTreeMap<Key, BTreeMap<Port, u16>>>,
    work: WorkQueue<Key>,
}

pub(crate) fn is_ours(slice: &EndpointSlice) -> bool {
    slice.meta.labels.get(MANAGED_BY.0).is_some_and(|manager| manager == MANAGED_BY.1)
}

/// The slice of the API servers.
fn api_slice() -> Key {
    Key::namespaced("default", "kubernetes")
}

fn all_keys(by_gateway: &KeyIndex<Key>) -> Vec<Key> {
    let mut keys = Vec::new();
    by_gateway.walk(Key::cluster(""), |_, key| {
        keys.push(key.clone());
        true
    });
    keys
}

impl Slices {
    pub(crate) fn new(context: &Context, config: &Config) -> Self {
        let services = context.caches.get();
        Self {
            node: config.node_name.clone(),
            addresses: Mutex::new(config.addresses.clone()),
            is_on_pod_network: config.is_on_pod_network,
            by_gateway: KeyIndex::of(&services, |service| gateway_of(service).map(|(key, _)| key)),
            services,
            slices: context.caches.get(),
            nodes: context.caches.get(),
            bound: Mutex::default(),
            work: WorkQueue::default(),
        }
    }

    /// Keeps this master's slices until `stop`.
    pub(crate) async fn run(&self, api: &Api, stop: CancellationToken) {
        let [services, slices] = [(); 2].map(|()| self.work.clone());
        self.services.subscribe(move |change| {
            if change.sides().any(|service| gateway_of(service).is_some()) {
                services.add(change.key.clone());
            }
        });

        // A change in whether this master is up concerns all its slices.
        let work = self.work.clone();
        let index = self.by_gateway.clone();
        let add_all = move || all_keys(&index).into_iter().for_each(|key| work.add(key));
        let of_nodes = add_all.clone();
        let own = self.node.clone();
        let api_slice = api_slice();
        self.slices.subscribe(move |change| {
            let ours = change.sides().filter(|slice| is_ours(slice));
            ours.filter_map(|slice| slice.service()).for_each(|service| slices.add(service));
            if *change.key == api_slice {
                add_all();
            }
        });
        self.nodes.subscribe(move |change| {
            let [old, new] = [change.old, change.new].map(|node| Some(exposure::is_ready(node?)));
            if old != new && change.key.name == own {
                of_nodes();
            }
        });

        controller::run(self, &self.work, api, stop).await;
    }

    pub(crate) fn services_of(&self, gateway: &Key) -> Vec<Arc<Service>> {
        self.by_gateway.get(gateway).iter().filter_map(|key| self.services.get(key)).collect()
    }

    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        self.addresses.lock().clone()
    }

    /// The slices follow at the next [`Self::set_bound`].
    pub(crate) fn set_addresses(&self, addresses: Vec<IpAddr>) {
        *self.addresses.lock() = addresses;
    }

    pub(crate) fn bound(&self, gateway: &Key) -> BTreeMap<Port, u16> {
        self.bound.lock().get(gateway).cloned().unwrap_or_default()
    }

    pub(crate) fn set_bound(&self, gateway: &Key, ports: BTreeMap<Port, u16>) {
        if ports.is_empty() {
            self.bound.lock().remove(gateway);
        } else {
            self.bound.lock().insert(gateway.clone(), ports);
        }
        self.by_gateway.get(gateway).into_iter().for_each(|service| self.work.add(service));
    }

    /// The socket's port as this master's slice names it, perhaps from before a restart.
    pub(crate) fn announced(&self, gateway: &Key, port: Port) -> Option<u16> {
        let family = self.addresses().first()?.family();
        let slice = self.slices.get(&self.key(&service_key(gateway, None), family))?;
        let entry = slice.ports.iter().find(|entry| entry["name"] == port.name())?;
        u16::try_from(entry["port"].as_u64()?).ok()
    }

    /// The names of the ports for which a master has a socket. One that restarts keeps its sockets.
    pub(crate) fn listening(&self, service: &Key) -> BTreeSet<String> {
        let slices = self.of(service);
        let ports = slices.iter().flat_map(|slice| &slice.ports);
        ports.filter_map(|port| port["name"].as_str().map(str::to_owned)).collect()
    }

    /// Whether a master has sockets of this family behind a Service.
    pub(crate) fn has_family(&self, service: &Key, family: IpFamily) -> bool {
        self.of(service).iter().any(|slice| slice.address_type == family.name())
    }

    /// This master stops: the nodes are to send new connections to the others.
    pub(crate) async fn leave(&self, api: &Api) {
        let keys_of = |service: Key| IpFamily::ALL.map(|family| self.key(&service, family));
        let keys = Vec::from_iter(self.keys().into_iter().flat_map(keys_of));
        let own = Vec::from_iter(keys.iter().filter_map(|key| self.slices.get(key)));
        join_all(own.iter().map(|slice| set_unready(slice, api))).await;
    }

    /// Takes the masters that are down out of a Service, and deletes the slices of removed ones.
    pub(crate) async fn retire_masters(&self, service: &Key, api: &Api) -> Result<(), Error> {
        let slices = self.of(service);
        for slice in &slices {
            let Some(master) = slice.endpoints.iter().next() else { continue };
            match self.is_up(master.node_name, master.address(), &slices) {
                Some(false) if master.conditions.ready => set_unready(slice, api).await?,
                Some(_) => {}
                None => delete(slice, api).await?,
            }
        }
        Ok(())
    }

    /// `None` for a master without a Node. A dead one leaves the API's endpoints within seconds,
    /// long before its Node is not ready. That tells nothing if API servers have other addresses.
    fn is_up(&self, node: &str, address: &str, peers: &[Arc<EndpointSlice>]) -> Option<bool> {
        let node = self.nodes.get(&Key::cluster(node))?;
        let serves_api = |address: &str| self.serves_api(address);
        // Sockets may be on the pod network, while the API is at the Node's own address.
        let node_serves_api = |name: &str| {
            let own = self.nodes.get(&Key::cluster(name));
            let own = own.as_deref().and_then(exposure::addresses_of);
            own.is_some_and(|own| own.iter().any(|address| serves_api(&address.to_string())))
        };
        let peers = peers.iter().flat_map(|slice| slice.endpoints.iter());
        let serving: Vec<_> = peers
            .filter(|peer| serves_api(peer.address()) || node_serves_api(peer.node_name))
            .collect();

        // The API's endpoints have one family, so a master's second slice follows its first.
        let is_serving = serves_api(address)
            || node_serves_api(&node.meta.name)
            || serving.iter().any(|peer| peer.node_name == node.meta.name);
        Some(is_serving || serving.is_empty() && exposure::is_ready(&node))
    }

    fn serves_api(&self, address: &str) -> bool {
        let api = self.slices.get(&api_slice());
        api.is_some_and(|api| api.endpoints.iter().any(|server| server.address() == address))
    }

    /// The addresses of this master's slice, each with whether it is ready.
    ///
    /// A master of 0.3.0 takes another for dead unless that one's slice has an API server's address.
    /// So while there is one, a slice on the pod network names the Node's own address too.
    fn endpoints(&self, address: IpAddr, peers: &[Arc<EndpointSlice>]) -> Vec<(String, bool)> {
        let mut masters = peers.iter().filter_map(|slice| slice.endpoints.iter().next());
        let has_old_master =
            masters.any(|peer| peer.node_name != self.node && self.serves_api(peer.address()));
        let node = self.nodes.get(&Key::cluster(&self.node));
        let own = node.as_deref().and_then(exposure::addresses_of);

        let mut endpoints = vec![(address.to_string(), true)];
        if self.is_on_pod_network
            && has_old_master
            && let Some(own) = own.and_then(|own| own.get(address.family()))
        {
            endpoints.push((own.to_string(), false));
        }
        endpoints
    }

    /// The slices that the masters have written for a Service.
    fn of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        let mut slices = self.slices.by(Index::Service, &service.to_string());
        slices.retain(|slice| is_ours(slice));
        slices
    }

    fn key(&self, service: &Key, family: IpFamily) -> Key {
        let suffix = if family == IpFamily::V6 { "-ipv6" } else { "" };
        let name = format!("{}-{:010x}{suffix}", service.name, digest(&self.node));
        Key { namespace: service.namespace.clone(), name }
    }

    /// Writes the slice for one address of this master, unless the master counts as down.
    async fn write(
        &self,
        service: &Service,
        address: IpAddr,
        ports: &[Value],
        api: &Api,
    ) -> Result<(), Error> {
        let key = service.meta.key();
        let family = address.family();
        let peers = self.of(&key);
        if self.is_up(&self.node, &address.to_string(), &peers) != Some(true) {
            return Ok(());
        }
        let endpoints = self.endpoints(address, &peers);

        let write = |slice: &mut Object| {
            slice.set_label(SERVICE_NAME_LABEL, &key.name);
            slice.set_label(MANAGED_BY.0, MANAGED_BY.1);
            let owner = json!({
                "apiVersion": "v1", "kind": "Service", "name": key.name, "uid": service.meta.uid,
                "controller": true,
            });
            slice.set("/metadata/ownerReferences", vec![owner]);
            slice.set("/addressType", family.name());
            let endpoint = |(address, ready): &(String, bool)| {
                let conditions = match ready {
                    true => json!({"ready": true}),
                    false => json!({"ready": false, "serving": false}),
                };
                json!({"addresses": [address], "nodeName": self.node, "conditions": conditions})
            };
            slice.set("/endpoints", endpoints.iter().map(endpoint).collect::<Vec<_>>());
            slice.set("/ports", ports.to_vec());
        };

        let name = self.key(&key, family);
        match self.slices.get(&name) {
            Some(slice) if is_current(&slice, service, &endpoints, ports) => Ok(()),
            Some(slice) => api.update(&*slice, Subresource::Main, write).await,
            None => {
                let mut slice = Object::new(&ENDPOINT_SLICE, &name);
                write(&mut slice);
                api.create(&ENDPOINT_SLICE, slice.into_value()).await.map(drop)
            }
        }
    }
}

fn is_current(
    slice: &EndpointSlice,
    service: &Service,
    endpoints: &[(String, bool)],
    ports: &[Value],
) -> bool {
    let stored = slice.endpoints.iter().map(|one| (one.address(), one.conditions.ready));
    slice.meta.is_controlled_by(&service.meta.uid)
        && slice.ports == ports
        && stored.eq(endpoints.iter().map(|(address, ready)| (address.as_str(), *ready)))
}

impl Controller<Api> for Slices {
    type Key = Key;
    const NAME: &'static str = "gateway-endpoints";

    fn keys(&self) -> Vec<Key> {
        all_keys(&self.by_gateway)
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        // The garbage collector deletes the slices of a Service that is gone.
        let Some(service) = self.services.get(key) else { return Ok(Next::Await) };
        let Some((gateway, _)) = gateway_of(&service) else { return Ok(Next::Await) };

        let mut bound = self.bound(&gateway);
        bound.retain(|port, _| service.spec.ports.iter().any(|named| named.name == port.name()));
        let port = |(port, socket): (Port, u16)| {
            json!({
                "name": port.name(), "port": socket, "protocol": port.protocol(),
            })
        };
        let ports = Vec::from_iter(bound.into_iter().map(port));

        if !ports.is_empty() {
            for address in self.addresses() {
                self.write(&service, address, &ports, api).await?;
            }
        }
        for family in IpFamily::ALL {
            let has_address = self.addresses().iter().any(|address| address.family() == family);
            if (ports.is_empty() || !has_address)
                && let Some(slice) = self.slices.get(&self.key(key, family))
            {
                delete(&slice, api).await?;
            }
        }
        Ok(Next::Await)
    }
}

async fn set_unready(slice: &EndpointSlice, api: &Api) -> Result<(), Error> {
    let unready = |slice: &mut Object| {
        if let Some(conditions) = slice.get_mut("/endpoints/0/conditions") {
            *conditions = json!({"ready": false, "serving": false});
        }
    };
    api.update(slice, Subresource::Main, unready).await
}

async fn delete(slice: &EndpointSlice, api: &Api) -> Result<(), Error> {
    api.delete(&ENDPOINT_SLICE, &slice.meta.key(), &uid_precondition(&slice.meta.uid)).await
}
