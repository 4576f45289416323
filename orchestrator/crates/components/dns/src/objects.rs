//! The zone's view of the cluster: the caches of Services, their ranges and slices, namespaces and
//! nodes. Single objects of other kinds are watched without a cache.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::RwLock;

use super::zone::{Objects, parse_dashed};
use api::{Key, Kind, Object};
use controller_runtime::backend::Scope;
use controller_runtime::exposure::INGRESS_SERVICE;
use controller_runtime::view::discovery::{EndpointSlice, SliceIndex, hash};
use controller_runtime::view::{
    Index, Namespace, Node, SERVICE_NAME_LABEL, Service, ServiceCidr, View as _,
};
use controller_runtime::{Api, Cache, Context};

/// On the Service and the slices that stand for a ServiceImport: its name.
const IMPORT_LABEL: &str = "multicluster.kubernetes.io/service-name";

/// The caches that DNS records are derived from.
#[derive(Clone)]
pub(super) struct Caches {
    namespaces: Cache<Namespace>,
    nodes: Cache<Node>,
    pub(super) services: Cache<Service>,
    pub(super) slices: Cache<EndpointSlice>,
    pub(super) service_cidrs: Cache<ServiceCidr>,
    /// By [`addresses_and_hosts`].
    index: Arc<RwLock<SliceIndex>>,
}

impl Caches {
    pub(super) fn of(Context { caches, .. }: &Context) -> Self {
        Self::new(caches.get(), caches.summaries(), caches.get(), caches.get(), caches.get())
    }

    pub(super) fn new(
        namespaces: Cache<Namespace>,
        nodes: Cache<Node>,
        services: Cache<Service>,
        slices: Cache<EndpointSlice>,
        service_cidrs: Cache<ServiceCidr>,
    ) -> Self {
        let this =
            Self { namespaces, nodes, services, slices, service_cidrs, index: Arc::default() };
        let index = Arc::clone(&this.index);
        this.slices.subscribe(move |change| {
            let mut index = index.write();
            index.update(change.old, change.new, addresses_and_hosts);
        });
        this
    }

    fn find_slices(&self, terms: impl IntoIterator<Item = u64>) -> Vec<Arc<EndpointSlice>> {
        let index = self.index.read();
        let keys = BTreeSet::from_iter(terms.into_iter().flat_map(|term| index.find(term)));
        keys.into_iter().filter_map(|key| self.slices.get(key)).collect()
    }

    /// Returns once the caches that names come from are synced.
    pub(super) async fn synced(&self) {
        self.namespaces.synced().await;
        self.nodes.synced().await;
        self.services.synced().await;
        self.slices.synced().await;
    }
}

/// The hashes of a slice's addresses, and of its host names together with its Service.
fn addresses_and_hosts(slice: &EndpointSlice) -> BTreeSet<u64> {
    let service = slice.service();
    let mut terms = BTreeSet::new();
    for endpoint in slice.endpoints.iter() {
        terms.extend(endpoint.addresses.iter().flat_map(str::parse::<IpAddr>).map(hash));
        if !endpoint.hostname.is_empty() {
            terms.insert(hash((&service, endpoint.hostname)));
        }
    }
    terms
}

impl Objects for Caches {
    fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.get(&Key::cluster(name)).is_some()
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.services.get(&Key::namespaced(namespace, name))
    }

    fn imported_service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        let labels = [(IMPORT_LABEL.to_owned(), name.to_owned())].into();
        self.services.with_labels(namespace, &labels).pop()
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        self.slices.by(Index::Service, &format!("{namespace}/{service}"))
    }

    fn slices_with_host(
        &self,
        namespace: &str,
        service: &str,
        host: &str,
    ) -> Vec<Arc<EndpointSlice>> {
        let service = Some(Key::namespaced(namespace, service));
        let by_address = parse_dashed(host).map(hash);
        let mut found = self.find_slices(by_address.into_iter().chain([hash((&service, host))]));
        found.retain(|slice| slice.service() == service);
        found
    }

    fn service_at(&self, address: IpAddr) -> Option<(String, String)> {
        let found = self.services.by(Index::Address, &address.to_string());
        let meta = found.first()?.meta();
        Some((meta.namespace.clone(), meta.name.clone()))
    }

    fn slices_at(&self, address: IpAddr) -> Vec<(String, String, Arc<EndpointSlice>)> {
        let found = self.find_slices([hash(address)]).into_iter();
        // An export does not change the reverse name of a pod.
        let found = found.filter(|slice| !slice.meta().labels.contains_key(IMPORT_LABEL));
        let named = found.filter_map(|slice| {
            let service = slice.meta().labels.get(SERVICE_NAME_LABEL)?.clone();
            (service != INGRESS_SERVICE).then(|| (slice.meta().namespace.clone(), service, slice))
        });
        named.collect()
    }

    fn is_in_service_cidr(&self, address: IpAddr) -> bool {
        let all = self.service_cidrs.list();
        all.iter().flat_map(|cidr| cidr.ranges()).any(|range| range.contains(address))
    }

    fn node_addresses(&self, name: &str) -> Vec<IpAddr> {
        let Some(node) = self.nodes.get(&Key::cluster(name)) else { return Vec::new() };
        let internal = node.status.addresses.iter().filter(|entry| entry["type"] == "InternalIP");
        internal.filter_map(|entry| entry["address"].as_str()?.parse().ok()).collect()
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
