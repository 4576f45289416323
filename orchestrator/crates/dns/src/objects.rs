//! The zone's view of the cluster: the caches of Services, slices, namespaces and nodes. Single
//! objects of other kinds are watched without a cache.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::zone::Objects;
use api::{Key, Kind, Object};
use client::view::{EndpointSlice, Index, Namespace, Node, SERVICE_NAME_LABEL, Service, View as _};
use client::{Api, Cache, Context};
use etcd::{Range, StoreError, WatchFrom};
use registry::codec;

/// Pause after a watch that failed.
const RETRY: Duration = Duration::from_secs(1);

/// The caches that DNS records are derived from.
#[derive(Clone)]
pub(super) struct Caches {
    namespaces: Cache<Namespace>,
    nodes: Cache<Node>,
    pub(super) services: Cache<Service>,
    pub(super) slices: Cache<EndpointSlice>,
}

impl Caches {
    pub(super) fn of(context: &Context) -> Self {
        let caches = &context.caches;
        Self {
            namespaces: caches.get(),
            nodes: caches.get(),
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
            Some((slice.meta().namespace.clone(), service, slice))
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
    let (store, path) = (api.context().registry.store(), registry::key::object(kind, key));
    loop {
        let followed = async {
            let now = store.range(&Range::key(path.clone())).await?;
            changed(now.entries.first().and_then(|entry| codec::decode(entry).ok()).as_ref());
            let (key, start_revision) = (path.clone().into(), now.revision + 1);
            let from = WatchFrom { key, start_revision, ..WatchFrom::default() };
            let mut batches = store.watch(from).await?;
            while let Some(batch) = batches.recv().await {
                if let Some(last) = batch?.events.last() {
                    let entry = Some(&last.entry).filter(|_| last.kind == etcd::EventKind::Put);
                    changed(entry.and_then(|entry| codec::decode(entry).ok()).as_ref());
                }
            }
            Ok::<(), StoreError>(())
        };
        if let Err(error) = followed.await {
            logging::debug!(path, %error, "a watch is lost, reading again");
        }
        tokio::time::sleep(RETRY).await;
    }
}
