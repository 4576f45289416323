//! The zone's view of the cluster: the caches of Services, slices, namespaces and nodes. Single
//! objects of other kinds are watched without a cache.

use std::net::IpAddr;
use std::sync::Arc;

use super::zone::Objects;
use api::{Key, Kind, Object};
use client::backend::Scope;
use client::exposure::INGRESS_SERVICE;
use client::view::{EndpointSlice, Index, Namespace, Node, SERVICE_NAME_LABEL, Service, View as _};
use client::{Api, Cache, Context};

/// The caches that DNS records are derived from.
#[derive(Clone)]
pub(super) struct Caches {
    namespaces: Cache<Namespace>,
    nodes: Cache<Node>,
    services: Cache<Service>,
    slices: Cache<EndpointSlice>,
}

impl Caches {
    pub(super) fn of(context: &Context) -> Self {
        let caches = &context.caches;
        Self {
            namespaces: caches.get(),
            nodes: caches.summaries(),
            services: caches.get(),
            slices: caches.get(),
        }
    }

    /// Returns once all caches are synced.
    pub(super) async fn synced(&self) {
        self.namespaces.synced().await;
        self.nodes.synced().await;
        self.services.synced().await;
        self.slices.synced().await;
    }
}

impl Objects for Caches {
    fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.get(&Key::cluster(name)).is_some()
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.services.get(&Key::namespaced(namespace, name))
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        self.slices.by(Index::Service, &format!("{namespace}/{service}"))
    }

    fn service_at(&self, address: IpAddr) -> Option<(String, String)> {
        let found = self.services.by(Index::Address, &address.to_string());
        let meta = found.first()?.meta();
        Some((meta.namespace.clone(), meta.name.clone()))
    }

    fn slices_at(&self, address: IpAddr) -> Vec<(String, String, Arc<EndpointSlice>)> {
        let found = self.slices.by(Index::Address, &address.to_string()).into_iter();
        let named = found.filter_map(|slice| {
            let service = slice.meta().labels.get(SERVICE_NAME_LABEL)?.clone();
            (service != INGRESS_SERVICE).then(|| (slice.meta().namespace.clone(), service, slice))
        });
        named.collect()
    }

    fn node_addresses(&self, name: &str) -> Vec<IpAddr> {
        let Some(node) = self.nodes.get(&Key::cluster(name)) else { return Vec::new() };
        let internal = node.status.addresses.iter().filter(|one| one["type"] == "InternalIP");
        internal.filter_map(|one| one["address"].as_str()?.parse().ok()).collect()
    }
}

/// Calls `changed` with one object as it is now, and after each of its changes. Never returns.
pub(super) async fn on_change(
    api: &Api,
    kind: &Kind,
    key: &Key,
    mut changed: impl FnMut(Option<&Object>) + Send,
) {
    let mut reflector = api.context().backend().reflector(kind, Scope::Named(key.clone()));
    loop {
        // The reflector logs a failure, and pauses before it tries again.
        let Ok(update) = reflector.next(|record| record.object()?.ok()).await else { continue };
        if update.is_list || !update.items.is_empty() {
            changed(update.items.last().and_then(Option::as_ref));
        }
    }
}
