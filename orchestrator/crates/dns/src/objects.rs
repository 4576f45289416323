//! The zone's view of the cluster: the caches of Services, slices and namespaces.

use std::net::IpAddr;
use std::sync::Arc;

use super::zone::Objects;
use api::Key;
use client::view::{EndpointSlice, Index, Namespace, SERVICE_NAME_LABEL, Service, View as _};
use client::{Cache, Context};

/// The caches that DNS records are derived from.
#[derive(Clone)]
pub(super) struct Caches {
    namespaces: Cache<Namespace>,
    pub(super) services: Cache<Service>,
    pub(super) slices: Cache<EndpointSlice>,
}

impl Caches {
    pub(super) fn of(context: &Context) -> Self {
        let caches = &context.caches;
        Self { namespaces: caches.get(), services: caches.get(), slices: caches.get() }
    }

    /// Returns once all three caches are synced.
    pub(super) async fn synced(&self) {
        self.namespaces.synced().await;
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
}
