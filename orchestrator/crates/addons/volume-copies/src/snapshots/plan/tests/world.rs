//! A cluster in memory that carries out plans one action at a time. It plans only the items that the
//! subscriptions name, and validates the written objects against their definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde_json::{Value, json};

use api::{Key, Kind, Object};
use controller_runtime::Cache;
use controller_runtime::local_path::trash;
use controller_runtime::view::{Meta, ObjectRef, View};
use registry::builtin_crds::VOLUME_SNAPSHOTS;

use crate::snapshots::directory::Directory;
use crate::snapshots::plan::{Action, Caches, Cluster, Item, Job, Outcome};

pub(super) const SNAPSHOT: &str = "VolumeSnapshot";
pub(super) const CONTENT: &str = "VolumeSnapshotContent";
pub(super) const CLASS: &str = "VolumeSnapshotClass";
pub(super) const CLAIM: &str = "PersistentVolumeClaim";
pub(super) const VOLUME: &str = "PersistentVolume";
pub(super) const NODE: &str = "Node";
/// What a directory holds while it is being filled.
const PARTIAL: &str = "a part";

static KINDS: LazyLock<Vec<Kind>> = LazyLock::new(|| {
    VOLUME_SNAPSHOTS.definitions().map(|it| api::kinds::custom::kinds_of(&it).remove(0)).collect()
});

pub(super) struct World {
    cluster: Arc<Cluster>,
    queue: Arc<Mutex<BTreeSet<Item>>>,
    rechecks: BTreeSet<Item>,
    objects: BTreeMap<(String, Key), Object>,
    revision: i64,
    now: Timestamp,
    /// What each directory holds, by `NODE/NAME`.
    pub(super) disks: BTreeMap<String, String>,
    /// Nodes that do not answer.
    pub(super) down: BTreeSet<String>,
    /// The reason and the message of each.
    pub(super) events: Vec<String>,
    /// The steps after which the controller is killed.
    steps_left: usize,
}

/// `NAME` or `NAMESPACE/NAME`.
fn key(text: &str) -> Key {
    text.split_once('/').map_or_else(|| Key::cluster(text), |(of, name)| Key::namespaced(of, name))
}

impl World {
    pub(super) fn new() -> Self {
        let cluster = Arc::new(Cluster::new(Caches::default()));
        let queue = Arc::<Mutex<BTreeSet<Item>>>::default();
        let add = Arc::clone(&queue);
        cluster.subscribe(&(Arc::new(move |item| _ = add.lock().insert(item)) as _));
        Self {
            cluster,
            queue,
            rechecks: BTreeSet::new(),
            objects: BTreeMap::new(),
            revision: 0,
            now: Timestamp::UNIX_EPOCH,
            disks: BTreeMap::new(),
            down: BTreeSet::new(),
            events: Vec::new(),
            steps_left: 0,
        }
    }

    pub(super) fn find(&self, kind: &str, name: &str) -> Option<&Object> {
        self.objects.get(&(kind.to_owned(), key(name)))
    }

    #[track_caller]
    pub(super) fn get(&self, kind: &str, name: &str) -> &Object {
        self.find(kind, name).expect("it exists")
    }

    pub(super) fn all(&self, kind: &str) -> Vec<&Object> {
        self.objects.values().filter(|object| object.kind() == kind).collect()
    }

    /// Its uid is its name, with a dash for the slash.
    pub(super) fn create(&mut self, kind: &str, name: &str, mut body: Value) {
        assert!(self.find(kind, name).is_none(), "{kind} {name} exists");
        self.now += SignedDuration::from_secs(1);
        let (key, meta) = (key(name), &mut body["metadata"]);
        meta["name"] = key.name.into();
        key.namespace.into_iter().for_each(|namespace| meta["namespace"] = namespace.into());
        meta["uid"] = name.replace('/', "-").into();
        meta["creationTimestamp"] = api::time::seconds(self.now).into();
        body["kind"] = kind.into();
        self.store(Object::from_value(body).expect("an object"));
    }

    pub(super) fn edit(&mut self, kind: &str, name: &str, change: impl FnOnce(&mut Object)) {
        let mut object = self.get(kind, name).clone();
        let finalizers = object.finalizers().count();
        change(&mut object);
        assert!(!object.is_deleting() || object.finalizers().count() <= finalizers, "{object:?}");
        self.store(object);
    }

    pub(super) fn delete(&mut self, kind: &str, name: &str) {
        let now = api::time::seconds(self.now);
        if self.find(kind, name).is_some_and(|object| !object.is_deleting()) {
            self.edit(kind, name, |object| object.set("/metadata/deletionTimestamp", now));
        }
    }

    fn store(&mut self, mut object: Object) {
        fn update<T: View>(cache: &Cache<T>, object: &Object, is_gone: bool) {
            if is_gone {
                return cache.delete(&object.key());
            }
            let mut view: T = object.typed().expect("a view");
            view.meta_mut().revision = object.resource_version().expect("it is stored");
            cache.put(view);
        }
        if let Some(kind) = KINDS.iter().find(|kind| kind.kind == object.kind()) {
            object.set("/apiVersion", kind.api_version());
            let mut new = object.clone();
            new.remove("/metadata/deletionTimestamp");
            new.remove("/metadata/resourceVersion");
            let causes = api::validate::create(kind, &new, Default::default());
            assert!(causes.is_empty(), "{object:?}: {causes:?}");
        }
        self.revision += 1;
        object.set_resource_version(self.revision);
        let is_gone = object.is_deleting() && object.finalizers().next().is_none();
        let caches = &self.cluster.caches;
        match object.kind() {
            SNAPSHOT => update(&caches.snapshots, &object, is_gone),
            CONTENT => update(&caches.contents, &object, is_gone),
            CLASS => update(&caches.classes, &object, is_gone),
            CLAIM => update(&caches.claims, &object, is_gone),
            VOLUME => update(&caches.volumes, &object, is_gone),
            NODE => update(&caches.nodes, &object, is_gone),
            _ => update(&caches.storage_classes, &object, is_gone),
        }
        let id = (object.kind().to_owned(), object.key());
        drop(if is_gone { self.objects.remove(&id) } else { self.objects.insert(id, object) });
    }

    /// Runs until nothing is left to do, and checks that no change has gone unnoticed.
    pub(super) fn settle(&mut self) {
        assert!(self.run(500), "the plans never end");
        for item in self.cluster.items().iter().filter(|item| !self.rechecks.contains(item)) {
            let plan = self.cluster.plan(item, None, self.now);
            assert!(plan.iter().all(|it| matches!(it, Action::Event(..))), "{item:?}: {plan:?}");
        }
    }

    /// Lets a minute pass.
    pub(super) fn wait(&mut self) {
        self.now += SignedDuration::from_mins(1);
        self.queue.lock().append(&mut self.rechecks);
        self.settle();
    }

    /// Whether it ends within so many steps. If not, the controller is killed and starts anew.
    pub(super) fn run(&mut self, steps: usize) -> bool {
        self.steps_left = steps;
        loop {
            self.answer();
            let Some(item) = self.queue.lock().pop_first() else { return true };
            self.rechecks.remove(&item);
            if self.execute(&item, None).is_none() {
                *self.queue.lock() = self.cluster.items().into_iter().collect();
                return false;
            }
        }
    }

    fn step(&mut self) -> Option<()> {
        self.steps_left = self.steps_left.checked_sub(1)?;
        Some(())
    }

    fn execute(&mut self, item: &Item, copied: Option<&Outcome>) -> Option<()> {
        for action in self.cluster.plan(item, copied, self.now) {
            self.step()?;
            let name = |ObjectRef { key, .. }: &ObjectRef| key.to_string();
            match action {
                Action::Create(kind, object) => {
                    let name = object["metadata"]["name"].as_str().expect("a name").to_owned();
                    self.create(&kind.kind, &name, object);
                }
                Action::Update(object, edits) => {
                    self.edit(&object.kind.kind, &name(&object), |it| {
                        assert_eq!(it.resource_version(), Some(object.revision));
                        edits.iter().for_each(|edit| edit.apply(it));
                    })
                }
                Action::Delete(object) => self.delete(&object.kind.kind, &name(&object)),
                Action::Event(_, _, reason, text) => self.events.push(format!("{reason}: {text}")),
                Action::Recheck => drop(self.rechecks.insert(item.clone())),
                Action::Require(directory) if self.disks.contains_key(&directory.handle()) => {}
                Action::Require(_) => {
                    self.rechecks.insert(item.clone());
                    break;
                }
                Action::Copy(job) => {
                    let result = self.copy(&job)?;
                    self.step()?;
                    self.execute(item, Some(&Outcome { job, result }))?;
                }
            }
        }
        Some(())
    }

    fn copy(&mut self, Job { source, target, .. }: &Job) -> Option<Result<Timestamp, String>> {
        if let Some(node) =
            [&source.node, &target.node].into_iter().find(|it| self.down.contains(*it))
        {
            return Some(Err(format!("node {node} does not answer")));
        }
        let files = self.disks.get(&source.handle()).expect("the source is there").clone();
        assert_ne!(files, PARTIAL);
        self.disks.insert(target.handle(), PARTIAL.to_owned());
        self.step()?;
        self.disks.insert(target.handle(), files);
        Some(Ok(self.now))
    }

    /// Does what the kubelets and the binder do.
    fn answer(&mut self) {
        for node in self.cluster.caches.nodes.list() {
            let Meta { name, .. } = &node.meta;
            for path in trash::retiring(&node.meta)
                .filter(|_| !self.down.contains(name))
                .collect::<Vec<_>>()
            {
                self.disks.remove(&Directory::at(name, &path).expect("a name").handle());
                self.edit(NODE, name, |node| trash::set_retired(node, &path));
            }
        }
        for volume in self.cluster.caches.volumes.list() {
            let claim = volume.claim().expect("it is made for a claim").to_string();
            if self.find(CLAIM, &claim).is_some_and(|it| it.get("/spec/volumeName").is_none()) {
                assert_ne!(self.files_of_volume(&volume.meta.name), PARTIAL);
                self.edit(CLAIM, &claim, |claim| {
                    claim.set("/spec/volumeName", volume.meta.name.as_str());
                    claim.set("/status", json!({"phase": "Bound"}));
                });
            }
        }
    }

    /// `NODE/NAME` of a volume's directory.
    pub(super) fn directory_of(&self, volume: &str) -> String {
        let volume = self.cluster.caches.volumes.get(&Key::cluster(volume)).expect("it exists");
        let (node, path) = controller_runtime::local_path::place(&volume).expect("it is ours");
        Directory::at(node, path).expect("a name").handle()
    }

    pub(super) fn files_of_volume(&self, volume: &str) -> &str {
        &self.disks[&self.directory_of(volume)]
    }

    #[track_caller]
    pub(super) fn expect_event(&self, text: &str) {
        assert!(self.events.iter().any(|event| event.contains(text)), "{:#?}", self.events);
    }
}
