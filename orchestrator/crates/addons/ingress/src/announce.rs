//! Tells the cluster where this proxy listens, in an EndpointSlice that only this process writes.
//! From it the nodes learn where to forward, and the elected publisher which addresses to name.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use parking_lot::Mutex;
use serde_json::json;

use super::Config;
use super::addresses::Addresses;
use super::classes::Classified;
use super::port_users::{self, EARLIER_USERS, Namespaces, SHARE_PORTS};
use api::ip::is_public;
use api::kinds::ENDPOINT_SLICE;
use api::{HasFamily as _, Key, Object};
use controller_runtime::exposure::{INGRESS_SERVICE, IngressServer};
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Index, Node};
use controller_runtime::{Cache, Error};
use master_runtime::Api;
use registry::{DeleteOptions, Subresource};
use reverse_proxy::{Scheme, Warning};

/// Lists the public addresses of Ingresses, with their ports. Under WireGuard the nodes lead what
/// their pods send there over the link.
const ENTRANCES: &str = "orchestrator.local/entrances";

pub(super) struct Announcer {
    api: Api,
    key: Key,
    slices: Cache<EndpointSlice>,
    nodes: Cache<Node>,
    objects: Classified,
    configured_ports: [u16; 2],
    /// The earlier users of the ports, as this process last saved them.
    saved_port_users: Mutex<Option<Namespaces>>,
    /// The source of [`ENTRANCES`]; `None` without WireGuard.
    pub(super) addresses: Option<Addresses>,
    /// This proxy, without ports.
    pub(super) server: IngressServer,
}

impl Announcer {
    pub(super) fn new(api: Api, config: &Config) -> Self {
        let address = config.advertise.primary();
        let lone = || format!("{}-{}", address, config.http_port).replace(':', "-");
        let node = config.node_name.as_deref();
        let caches = &api.context().caches;
        let addresses =
            config.pod_network_addresses.map(|_| Addresses::new(caches.get(), caches.get()));
        Self {
            addresses,
            key: IngressServer::key(&node.map_or_else(lone, str::to_owned)),
            server: IngressServer::new(
                node.unwrap_or_default(),
                address,
                config.listen.is_unspecified(),
            ),
            slices: api.context().caches.get(),
            nodes: api.context().caches.get(),
            objects: Classified::new(api.context()),
            configured_ports: [config.http_port, config.https_port],
            saved_port_users: Mutex::default(),
            api,
        }
    }

    /// Writes the slice, or deletes it if the proxy has no port. Returns once the cache shows it.
    pub(super) async fn announce(&self, server: &IngressServer) -> Result<(), Error> {
        let stored = self.slices.get(&self.key);
        if server.ports.is_empty() {
            if stored.is_some() {
                self.api.delete(&ENDPOINT_SLICE, &self.key, &DeleteOptions::default()).await?;
            }
            return Ok(());
        }

        let earlier = self.earlier_port_users().await?;
        self.save_port_users(&earlier).await?;
        let all = &earlier | &port_users::chosen(&self.objects);
        let mut annotations = vec![
            (EARLIER_USERS, port_users::join(&earlier)),
            (SHARE_PORTS, port_users::join(&all)),
        ];
        annotations.extend(self.entrances(server).map(|list| (ENTRANCES, list)));

        // The slice of a master that is removed goes with its Node, which may come after the slice.
        let node = self.nodes.get(&Key::cluster(&server.node));
        let is_current = |slice: &EndpointSlice| {
            let is_owner = |node: &Node| slice.meta.owners.iter().any(|it| it.uid == node.meta.uid);
            IngressServer::of(slice).as_ref() == Some(server)
                && node.as_deref().is_none_or(is_owner)
                && annotations
                    .iter()
                    .all(|(name, value)| slice.meta.annotation(name) == Some(value))
        };
        if stored.as_deref().is_some_and(is_current) {
            return Ok(());
        }

        let owner = node.map(|node| {
            json!([{"apiVersion": "v1", "kind": "Node", "name": node.meta.name, "uid": node.meta.uid}])
        });
        let write = |slice: &mut Object| {
            server.write(slice);
            for (name, value) in &annotations {
                slice.set_annotation(name, value);
            }
            if let Some(owner) = &owner {
                slice.set("/metadata/ownerReferences", owner.clone());
            }
            Ok(())
        };

        // The `addressType` of a slice cannot be changed.
        let family = server.address.family();
        let is_reusable = stored.as_ref().is_some_and(|slice| slice.address_type == family.name());
        if stored.is_some() && !is_reusable {
            self.api.delete(&ENDPOINT_SLICE, &self.key, &DeleteOptions::default()).await?;
        }

        let written = if is_reusable {
            self.api.modify(&ENDPOINT_SLICE, &self.key, Subresource::Main, write).await?
        } else {
            let mut slice = Object::new(&ENDPOINT_SLICE, &self.key);
            write(&mut slice)?;
            self.api.create(&ENDPOINT_SLICE, slice.into_value()).await?
        };
        self.slices.wait_for(written.resource_version().unwrap_or(0)).await;
        Ok(())
    }

    /// The value of [`ENTRANCES`]. A private address may be another device's at another site.
    fn entrances(&self, server: &IngressServer) -> Option<String> {
        let addresses = self.addresses.as_ref()?;
        let mut sockets = Vec::new();
        for scheme in [Scheme::Http, Scheme::Https] {
            let Some(&port) = server.ports.get(scheme.name()) else { continue };
            let public = addresses.of(scheme).into_iter().filter(|address| is_public(*address));
            sockets.extend(public.map(|address| SocketAddr::new(address, port).to_string()));
        }
        Some(sockets.join(","))
    }

    /// Only the first proxy looks for them. A later search would also find the pods and Services
    /// from which the ports have been withheld since.
    async fn earlier_port_users(&self) -> Result<Namespaces, Error> {
        if let Some(recorded) = self.recorded_port_users() {
            return Ok(recorded);
        }
        let registry = &self.api.context().registry;
        if let Some(saved) = port_users::saved(registry).await? {
            return Ok(saved);
        }

        let mut addresses = BTreeSet::from([self.server.address.to_string()]);
        for node in self.nodes.list() {
            let own = node.status.addresses.iter().filter_map(|entry| entry["address"].as_str());
            addresses.extend(own.map(str::to_owned));
        }
        Ok(port_users::current(registry, self.configured_ports, &addresses).await?)
    }

    /// Saves each change. A master whose cache lags saves again once it has caught up.
    async fn save_port_users(&self, earlier: &Namespaces) -> Result<(), Error> {
        let is_saved = self.saved_port_users.lock().as_ref() == Some(earlier);
        if !is_saved {
            port_users::save(&self.api.context().registry, earlier).await?;
            *self.saved_port_users.lock() = Some(earlier.clone());
        }
        Ok(())
    }

    fn recorded_port_users(&self) -> Option<Namespaces> {
        let slices = self.slices.by(Index::Service, &format!("kube-system/{INGRESS_SERVICE}"));
        port_users::recorded(slices.iter().filter_map(|it| it.meta.annotation(EARLIER_USERS)))
    }

    /// Names the namespaces that may take the ports only because they used them first.
    pub(super) fn shared_ports_warning(&self) -> Option<Warning> {
        port_users::warning(&self.recorded_port_users()?, &port_users::chosen(&self.objects))
    }

    /// Whether any proxy of the cluster has this port, also while it restarts.
    pub(super) fn is_announced(&self, port: u16) -> bool {
        let servers = IngressServer::all(&self.slices, &self.nodes);
        servers.iter().any(|server| server.ports.values().any(|own| *own == port))
    }

    /// The proxy stops. A master's ports stay its own, since it may only restart.
    pub(super) async fn leave(&self) -> Result<(), Error> {
        if self.slices.get(&self.key).is_none() {
            return Ok(());
        }
        if self.server.node.is_empty() {
            return self.announce(&self.server).await;
        }

        let unready = |slice: &mut Object| {
            let mut endpoints = slice.items("/endpoints").to_vec();
            endpoints
                .iter_mut()
                .for_each(|endpoint| endpoint["conditions"] = json!({"ready": false}));
            slice.set("/endpoints", endpoints);
            Ok(())
        };
        self.api.modify(&ENDPOINT_SLICE, &self.key, Subresource::Main, unready).await.map(drop)
    }

    /// Whether any other proxy listens.
    pub(super) fn has_others(&self) -> bool {
        let servers = IngressServer::all(&self.slices, &self.nodes);
        servers
            .iter()
            .any(|server| server.node != self.server.node && server.address != self.server.address)
    }
}
