//! The templates of a hub: a cache for each built-in kind, and for each CRD while it exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::plan::Template;
use super::policies::Due;
use crate::Api;
use crate::names::CRD;
use crate::work::resource::{ObjectId, Resource, list_path};
use api::Key;
use controller_runtime::WorkQueue;
use controller_runtime::projection::{Projection, ProjectionSet, Started};

/// `None` for a kind that is defined and not served.
type Watched = Option<Started<Template>>;

pub(super) struct Templates {
    api: Api,
    changed: WorkQueue<ObjectId>,
    reviews: Due,
    watches: ProjectionSet,
    by_resource: Mutex<BTreeMap<String, Watched>>,
    crds: Projection<Option<Resource>>,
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
    pub(super) fn new(api: &Api, changed: WorkQueue<ObjectId>, reviews: Due) -> Arc<Self> {
        let templates = Arc::new(Self {
            api: api.clone(),
            changed,
            reviews,
            watches: ProjectionSet::default(),
            by_resource: Mutex::default(),
            orphaned: Arc::default(),
            crds: api.project(CRD.list_path(None), |crd| Some(Resource::of_crd(&crd))),
        });
        for resource in Resource::built_in() {
            templates.replace(&resource.name, Some(Some(templates.watch(&resource))));
        }
        let weak = Arc::downgrade(&templates);
        templates.crds.on_change(move |key, _, crd| {
            let Some(templates) = weak.upgrade() else { return };
            let watched =
                crd.map(|served| served.as_ref().map(|resource| templates.watch(resource)));
            templates.replace(&key.name, watched);
            templates.reviews.all();
        });
        templates
    }

    pub(super) async fn run(&self) {
        tokio::join!(self.crds.run(), self.watches.run());
    }

    pub(super) fn get(&self, id: &ObjectId) -> Lookup {
        let namespace = Some(id.namespace.clone()).filter(|name| !name.is_empty());
        let key = Key { namespace, name: id.name.clone() };
        let (is_synced, template) = match self.by_resource.lock().get(&id.resource) {
            Some(Some(cache)) => (cache.is_synced(), cache.get(&key)),
            Some(None) => (false, None),
            None => (self.crds.is_synced(), None),
        };
        template.map_or(if is_synced { Lookup::Absent } else { Lookup::Unknown }, Lookup::Found)
    }

    /// Whether every kind has been listed.
    pub(super) fn is_synced(&self) -> bool {
        self.crds.is_synced() && self.by_resource.lock().values().flatten().all(|it| it.is_synced())
    }

    /// The kinds whose objects can be placed.
    pub(super) fn kinds(&self) -> Vec<Resource> {
        let custom = self.crds.all().into_iter().filter_map(|(_, served)| (*served).clone());
        Resource::built_in().chain(custom).collect()
    }

    /// Call it after [`Self::get`], or a deletion may be seen without its policy.
    pub(super) fn orphaned(&self, id: &ObjectId) -> Option<String> {
        self.orphaned.lock().get(id).cloned()
    }

    pub(super) fn forget_orphaned(&self, id: &ObjectId, uid: &str) {
        let mut orphaned = self.orphaned.lock();
        if orphaned.get(id).is_some_and(|known| known == uid) {
            orphaned.remove(id);
        }
    }

    /// The templates that a policy in `namespace` may select.
    pub(super) fn selectable_from(&self, namespace: &str) -> Vec<Arc<Template>> {
        let mut templates = Vec::new();
        for cache in self.by_resource.lock().values().flatten() {
            let near = cache.in_namespace(namespace).into_iter().chain(cache.cluster_scoped());
            templates.extend(near.map(|(_, template)| template));
        }
        templates.retain(|template| template.policy_namespaces().any(|name| name == namespace));
        templates
    }

    pub(super) fn enqueue_for_policies(&self, namespace: &str) {
        for template in self.selectable_from(namespace) {
            self.changed.add(template.id.clone());
        }
    }

    pub(super) fn enqueue_namespace(&self, namespace: &str) {
        for cache in self.by_resource.lock().values().flatten() {
            cache
                .in_namespace(namespace)
                .iter()
                .for_each(|(_, template)| self.changed.add(template.id.clone()));
        }
    }

    fn watch(&self, resource: &Resource) -> Started<Template> {
        let resource = Arc::new(resource.clone());
        let changed = self.changed.clone();
        let path = list_path(&resource.name, &resource.version, "");
        let orphaned = Arc::clone(&self.orphaned);
        let queue = changed.clone();
        let cache = self.api.project(path, move |object| {
            if object.is_deleting() && object.has_finalizer("orphan") {
                let id = ObjectId::new(&resource.name, object.namespace(), object.name());
                orphaned.lock().insert(id.clone(), object.uid().to_owned());
                queue.add(id);
            }
            Template::of(&resource, object)
        });
        let reviews = self.reviews.clone();
        cache.on_change(move |_, old, new| {
            new.or(old).into_iter().for_each(|template| changed.add(template.id.clone()));
            if !old.zip(new).is_some_and(|(old, new)| old.is_selected_like(new)) {
                let namespaces = old.into_iter().chain(new).flat_map(Template::policy_namespaces);
                namespaces.for_each(|namespace| reviews.namespace(namespace));
            }
        });
        self.watches.start(cache)
    }

    fn replace(&self, resource: &str, new: Option<Watched>) {
        let old = match new {
            Some(new) => self.by_resource.lock().insert(resource.to_owned(), new),
            None => self.by_resource.lock().remove(resource),
        };
        // The old watch may end before it has seen their deletion.
        for (_, template) in old.flatten().map(|cache| cache.all()).unwrap_or_default() {
            self.changed.add(template.id.clone());
        }
    }
}
