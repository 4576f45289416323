//! The member's own Services and endpoints. They are watched from the first export on, so a cluster
//! that exports nothing pays nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Api;
use crate::names::Kind;
use crate::services::plan::export::{Service, subset};
use crate::services::plan::import::IMPORT_LABEL;
use crate::services::plan::model::Subset;
use crate::services::{ENDPOINT_SLICE, SERVICE};
use api::{Key, Object};
use controller_runtime::projection::Projection;
use controller_runtime::view::SERVICE_NAME_LABEL;
use user_client::with_query;

pub(super) struct LocalServices {
    services: Projection<Service>,
    slices: Grouped<Subset>,
    needed: Notify,
}

impl LocalServices {
    pub(super) fn new(api: &Api) -> Self {
        let own = |kind| selected(kind, None, &format!("!{IMPORT_LABEL}"));
        Self {
            services: api.project(own(SERVICE), |service| Some(Service::of(&service))),
            slices: Grouped::new(api, own(ENDPOINT_SLICE), SERVICE_NAME_LABEL, |slice| {
                subset(&slice)
            }),
            needed: Notify::new(),
        }
    }

    pub(super) async fn run(&self) {
        self.needed.notified().await;
        tokio::join!(self.services.run(), self.slices.cache.run());
    }

    /// A Service and its slices.
    pub(super) async fn get(&self, key: &Key) -> (Option<Arc<Service>>, Vec<Arc<Subset>>) {
        self.needed.notify_one();
        tokio::join!(self.services.synced(), self.slices.cache.synced());
        (self.services.get(key), self.slices.of(key).into_values().collect())
    }

    /// Calls `handler` with a Service whenever it or its endpoints have changed.
    pub(super) fn on_change(&self, handler: impl Fn(&Key) + Clone + Send + Sync + 'static) {
        self.slices.on_change(handler.clone());
        self.services.on_change(move |key, _, _| handler(key));
    }
}

/// The objects of one Service, by their names.
pub(super) type Group<T> = BTreeMap<String, Arc<T>>;

/// A cache of objects that name their Service in a label.
pub(super) struct Grouped<T> {
    pub(super) cache: Projection<(Key, Arc<T>)>,
    groups: Arc<Mutex<BTreeMap<Key, Group<T>>>>,
}

impl<T: PartialEq + Send + Sync + 'static> Grouped<T> {
    pub(super) fn new(
        api: &Api,
        path: String,
        label: &'static str,
        project: fn(Object) -> T,
    ) -> Self {
        let cache = api.project(path, move |object| {
            let service = Key::namespaced(object.namespace()?, object.label(label)?);
            Some((service, Arc::new(project(object))))
        });
        let this = Self { cache, groups: Arc::default() };
        let groups = Arc::clone(&this.groups);
        this.cache.on_change(move |key, old, new| {
            let mut groups = groups.lock();
            if let Some((service, mut group)) =
                old.and_then(|(service, _)| groups.remove_entry(service))
            {
                group.remove(&key.name);
                groups.extend((!group.is_empty()).then_some((service, group)));
            }
            if let Some((service, object)) = new {
                let group = groups.entry(service.clone()).or_default();
                group.insert(key.name.clone(), Arc::clone(object));
            }
        });
        this
    }

    pub(super) fn of(&self, service: &Key) -> Group<T> {
        self.groups.lock().get(service).cloned().unwrap_or_default()
    }

    pub(super) fn services(&self) -> Vec<Key> {
        self.groups.lock().keys().cloned().collect()
    }

    /// Calls `handler` with the Service of each changed object.
    pub(super) fn on_change(&self, handler: impl Fn(&Key) + Send + Sync + 'static) {
        self.cache.on_change(move |_, old, new| {
            old.into_iter().chain(new).for_each(|(service, _)| handler(service));
        });
    }
}

/// The path of a list with a label selector.
pub(super) fn selected(kind: Kind, namespace: Option<&str>, selector: &str) -> String {
    with_query(&kind.list_path(namespace), &[("labelSelector", selector)])
}
