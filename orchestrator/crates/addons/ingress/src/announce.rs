//! Tells the cluster where this proxy listens, in an EndpointSlice that only this process writes.
//! From it the nodes learn where to forward, and the elected publisher which addresses to name.

use serde_json::json;

use super::Config;
use api::kinds::ENDPOINT_SLICE;
use api::{Key, Object};
use controller_runtime::exposure::IngressServer;
use controller_runtime::view::Node;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::{Cache, Error};
use master_runtime::Api;
use registry::{DeleteOptions, Subresource};

pub(super) struct Announcer {
    api: Api,
    key: Key,
    slices: Cache<EndpointSlice>,
    nodes: Cache<Node>,
    /// This proxy, without ports.
    pub(super) server: IngressServer,
}

impl Announcer {
    pub(super) fn new(api: Api, config: &Config) -> Self {
        let lone = || format!("{}-{}", config.advertise, config.http_port).replace(':', "-");
        let node = config.node_name.as_deref();
        Self {
            key: IngressServer::key(&node.map_or_else(lone, str::to_owned)),
            server: IngressServer::new(
                node.unwrap_or_default(),
                config.advertise,
                config.listen.is_unspecified(),
            ),
            slices: api.context().caches.get(),
            nodes: api.context().caches.get(),
            api,
        }
    }

    /// Writes the slice, or deletes it if the proxy has no port. Returns once the cache shows it.
    pub(super) async fn announce(&self, server: &IngressServer) -> Result<(), Error> {
        let stored = self.slices.get(&self.key);
        let wanted = Some(server).filter(|server| !server.ports.is_empty());
        // The slice of a master that is removed goes with its Node, which may come after the slice.
        let node = self.nodes.get(&Key::cluster(&server.node));
        let lacks_owner =
            wanted.and(node.as_ref()).zip(stored.as_ref()).is_some_and(|(node, slice)| {
                slice.meta.owners.iter().all(|owner| owner.uid != node.meta.uid)
            });
        if stored.as_deref().and_then(IngressServer::of).as_ref() == wanted && !lacks_owner {
            return Ok(());
        }
        if wanted.is_none() {
            return self.api.delete(&ENDPOINT_SLICE, &self.key, &DeleteOptions::default()).await;
        }
        let owner = node.map(|node| {
            json!([{"apiVersion": "v1", "kind": "Node", "name": node.meta.name, "uid": node.meta.uid}])
        });
        let write = |slice: &mut Object| {
            server.write(slice);
            if let Some(owner) = &owner {
                slice.set("/metadata/ownerReferences", owner.clone());
            }
            Ok(())
        };
        let written = if stored.is_some() {
            self.api.modify(&ENDPOINT_SLICE, &self.key, Subresource::Main, write).await?
        } else {
            let mut slice = Object::new(&ENDPOINT_SLICE, &self.key);
            write(&mut slice)?;
            self.api.create(&ENDPOINT_SLICE, slice.into_value()).await?
        };
        self.slices.wait_for(written.resource_version().unwrap_or(0)).await;
        Ok(())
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
