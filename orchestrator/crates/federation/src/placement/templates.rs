//! The templates of a hub: a cache for each built-in kind, and for each CRD while it exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::plan::Template;
use crate::Api;
use crate::cache::{Cache, lock};
use crate::controller::WorkQueue;
use crate::names::CRD;
use crate::watches::{WatchGuard, Watches};
use crate::work::resource::{ObjectId, Resource, list_path};
use api::Key;

/// `None` for a kind that is defined and not served.
type Watched = Option<(Cache<Template>, WatchGuard)>;

pub(super) struct Templates {
    api: Api,
    changed: WorkQueue<ObjectId>,
    watches: Watches,
    by_resource: Mutex<BTreeMap<String, Watched>>,
    crds: Cache<Option<Resource>>,
    /// The UIDs of templates that were deleted with the policy `Orphan`, until their Works say so.
    orphaned: Arc<Mutex<BTreeMap<ObjectId, String>>>,
}

pub(super) enum Lookup {
    Found(Arc<Template>),
    Absent,
    /// Its kind has not been listed, so its absence means nothing.
    Unknown,
}

impl Templates {
    pub(super) fn new(api: &Api, changed: WorkQueue<ObjectId>) -> Arc<Self> {
        let templates = Arc::new(Self {
            api: api.clone(),
            changed,
            watches: Watches::default(),
            by_resource: Mutex::default(),
            orphaned: Arc::default(),
            crds: Cache::new(api, CRD.list_path(None), |crd| Some(Resource::of_crd(&crd))),
        });
        for resource in Resource::built_in() {
            templates.replace(&resource.name, Some(Some(templates.watch(&resource))));
        }
        let weak = Arc::downgrade(&templates);
        templates.crds.on_change(move |key, _, crd| {
            let Some(templates) = weak.upgrade() else { return };
            let watched = crd.map(|served| served.as_ref().map(|it| templates.watch(it)));
            templates.replace(&key.name, watched);
        });
        templates
    }

    pub(super) async fn run(&self) {
        tokio::join!(self.crds.run(), self.watches.run());
    }

    pub(super) fn get(&self, id: &ObjectId) -> Lookup {
        let namespace = Some(id.namespace.clone()).filter(|it| !it.is_empty());
        let key = Key { namespace, name: id.name.clone() };
        let (is_synced, template) = match lock(&self.by_resource).get(&id.resource) {
            Some(Some((cache, _))) => (cache.is_synced(), cache.get(&key)),
            Some(None) => (false, None),
            None => (self.crds.is_synced(), None),
        };
        template.map_or(if is_synced { Lookup::Absent } else { Lookup::Unknown }, Lookup::Found)
    }

    /// Call it after [`Self::get`], or a deletion may be seen without its policy.
    pub(super) fn orphaned(&self, id: &ObjectId) -> Option<String> {
        lock(&self.orphaned).get(id).cloned()
    }

    pub(super) fn forget_orphaned(&self, id: &ObjectId, uid: &str) {
        let mut orphaned = lock(&self.orphaned);
        if orphaned.get(id).is_some_and(|known| known == uid) {
            orphaned.remove(id);
        }
    }

    /// Enqueues the templates that a policy in `namespace` may select.
    pub(super) fn enqueue_for_policies(&self, namespace: &str) {
        for (cache, _) in lock(&self.by_resource).values().flatten() {
            let templates = cache.in_namespace(namespace).into_iter().chain(cache.cluster_scoped());
            templates.for_each(|(_, template)| self.changed.add(template.id.clone()));
        }
    }

    pub(super) fn enqueue_namespace(&self, namespace: &str) {
        for (cache, _) in lock(&self.by_resource).values().flatten() {
            cache
                .in_namespace(namespace)
                .iter()
                .for_each(|(_, it)| self.changed.add(it.id.clone()));
        }
    }

    fn watch(&self, resource: &Resource) -> (Cache<Template>, WatchGuard) {
        let (resource, changed) = (Arc::new(resource.clone()), self.changed.clone());
        let path = list_path(&resource.name, &resource.version, "");
        let (orphaned, queue) = (Arc::clone(&self.orphaned), changed.clone());
        let cache = Cache::new(&self.api, path, move |object| {
            if object.is_deleting() && object.has_finalizer("orphan") {
                let id = ObjectId::new(&resource.name, object.namespace(), object.name());
                lock(&orphaned).insert(id.clone(), object.uid().to_owned());
                queue.add(id);
            }
            Template::of(&resource, object)
        });
        cache.on_change(move |_, old, new| {
            new.or(old).into_iter().for_each(|template| changed.add(template.id.clone()));
        });
        (cache.clone(), self.watches.start(Box::pin(async move { cache.run().await })))
    }

    fn replace(&self, resource: &str, new: Option<Watched>) {
        let old = match new {
            Some(new) => lock(&self.by_resource).insert(resource.to_owned(), new),
            None => lock(&self.by_resource).remove(resource),
        };
        // The old watch may end before it has seen their deletion.
        for (_, template) in old.flatten().map(|(cache, _)| cache.all()).unwrap_or_default() {
            self.changed.add(template.id.clone());
        }
    }
}
