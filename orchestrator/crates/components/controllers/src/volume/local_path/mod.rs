//! The provisioner of the classes `local-path` and `local-path-sized`: a volume lies on one node.
//!
//! It writes the classes and the volumes; the node's kubelet makes, grows and removes their
//! directories on its orders ([`controller_runtime::local_path`]), in the sequence of [`mod@plan`].
//! [`directory`] takes these steps.

mod directory;
mod plan;

use std::sync::{Arc, Once};
use std::time::Duration;

use serde_json::{Value, json};

use api::kinds::storage::SELECTED_NODE;
use api::kinds::{NODE, STORAGE_CLASS};
use api::quantity::Format;
use api::{Key, Object};
use controller_runtime::api::uid_precondition;
use controller_runtime::local_path::trash::{self, DeletedClaim};
use controller_runtime::local_path::{
    CLASS, ENFORCE_SIZE, Order, PROVISIONER, ROOT_ANNOTATION, SIZED_CLASS, enforced_size, place,
    unsupported, volume_name,
};
use controller_runtime::view::{
    Node, ObjectRef, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass,
};
use controller_runtime::{Cache, Controller, Describe, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// How often a claim looks again for a node that offers a directory, or has its files in the trash.
const RECHECK: Duration = Duration::from_secs(10);
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    /// Once for each start, when the first node offers volumes.
    Class(&'static str),
    /// Lets this node know how long its trash keeps files.
    Retention(Key),
    Claim(Key),
    Directory(Directory),
}

impl Describe for Item {
    fn describe(&self) -> String {
        match self {
            Self::Class(name) => format!("StorageClass {name}"),
            Self::Retention(node) => format!("the trash of node {node}"),
            Self::Claim(key) => format!("PVC {key}"),
            Self::Directory(Directory { node, volume }) => {
                format!("volume {volume} on node {node}")
            }
        }
    }
}

/// The directory of a volume on a node, whether or not it exists.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Directory {
    node: String,
    volume: String,
}

impl Item {
    fn directory(node: &str, volume: &str) -> Self {
        Self::Directory(Directory { node: node.to_owned(), volume: volume.to_owned() })
    }

    fn of_claim(claim: &PersistentVolumeClaim) -> impl Iterator<Item = Self> + use<> {
        let volume = volume_name(claim);
        let directory = claim.selected_node().map(|node| Self::directory(node, &volume));
        directory.into_iter().chain([Self::Claim(claim.meta.key())])
    }

    fn of_volume(volume: &PersistentVolume) -> Option<Self> {
        place(volume).map(|(node, _)| Self::directory(node, &volume.meta.name))
    }

    fn of_orders(node: &Node) -> impl Iterator<Item = Self> {
        Order::volumes(&node.meta).map(|volume| Self::directory(&node.meta.name, volume))
    }
}

/// The node for a claim of this provisioner whose pod has one already, and so will not pass the
/// scheduler again: it named its node, or was scheduled for an earlier claim of the same name.
pub(super) fn node_of_consumer<'a>(
    class: Option<&StorageClass>,
    users: &'a [Arc<Pod>],
) -> Option<&'a str> {
    class.filter(|class| class.provisioner == PROVISIONER)?;
    let placed = users.iter().find(|pod| !pod.node.is_empty() && !pod.meta.is_deleting());
    placed.map(|pod| pod.node.as_str())
}

pub(crate) struct LocalPathProvisioner {
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
    nodes: Cache<Node>,
    /// How long files wait in the trash, which is as long as history lasts. Zero means no trash.
    retention: Duration,
    /// False leaves new claims to the real local-path-provisioner, which has the same name.
    is_enabled: bool,
    work: WorkQueue<Item>,
}

impl LocalPathProvisioner {
    pub(crate) fn new(context: &Context, config: &crate::Config) -> (Self, WorkQueue<Item>) {
        let retention = config.history_retention;
        let is_enabled = config.provisions_volumes;
        let work = WorkQueue::default();
        let caches = &context.caches;
        let claims = caches.get();
        let volumes = caches.get();
        let classes = caches.get();
        let nodes = caches.get();
        let this =
            Self { claims, volumes, classes, nodes, retention, is_enabled, work: work.clone() };
        let queue = work.clone();
        this.claims.subscribe(move |change| {
            change.sides().flat_map(|claim| Item::of_claim(claim)).for_each(|item| queue.add(item));
        });
        let queue = work.clone();
        this.volumes.subscribe(move |change| {
            change
                .sides()
                .filter_map(|volume| Item::of_volume(volume))
                .for_each(|item| queue.add(item));
        });
        let queue = work.clone();
        let claims = this.claims.clone();
        this.classes.subscribe(move |_| {
            claims
                .list()
                .iter()
                .flat_map(|claim| Item::of_claim(claim))
                .for_each(|item| queue.add(item));
        });
        let queue = work.clone();
        let first_offer = Once::new();
        this.nodes.subscribe(move |change| {
            let node = &change.latest().meta;
            if node.annotation(ROOT_ANNOTATION).is_some() {
                let classes = [CLASS, SIZED_CLASS].map(Item::Class);
                first_offer.call_once(|| classes.into_iter().for_each(|item| queue.add(item)));
                if trash::retention(node).map(|kept| kept.as_secs()) != Some(retention.as_secs()) {
                    queue.add(Item::Retention(node.key()));
                }
            }
            change.sides().flat_map(|node| Item::of_orders(node)).for_each(|item| queue.add(item));
        });
        (this, work)
    }
}

impl Controller<Api> for LocalPathProvisioner {
    type Key = Item;
    const NAME: &'static str = "local-path-provisioner";

    fn keys(&self) -> Vec<Item> {
        let mut keys = Vec::new();
        keys.extend(self.claims.list().iter().flat_map(|claim| Item::of_claim(claim)));
        keys.extend(self.volumes.list().iter().filter_map(|volume| Item::of_volume(volume)));
        keys.extend(self.nodes.list().iter().flat_map(|node| Item::of_orders(node)));
        keys
    }

    async fn reconcile(&self, item: &Item, api: &Api) -> Result<Next, Error> {
        match item {
            Item::Class(name) if self.is_enabled => self.create_class(name, api).await?,
            // Its volumes need it in order to grow, and to return from the trash.
            Item::Class(name) if self.has_volumes(name) => {}
            Item::Class(name) => delete_class(name, api).await?,
            Item::Retention(node) if self.nodes.get(node).is_some() => {
                let write = |node: &mut Object| {
                    trash::set_retention(node, Duration::from_secs(self.retention.as_secs()));
                    Ok(())
                };
                api.modify(&NODE, node, Subresource::Main, write).await?;
            }
            Item::Retention(_) => {}
            Item::Claim(key) => return self.sync_claim(key, api).await,
            Item::Directory(directory) => return self.sync_directory(directory, api).await,
        }
        Ok(Next::Await)
    }
}

impl LocalPathProvisioner {
    /// The class of a claim that is this provisioner's to serve.
    fn class_of(&self, claim: &PersistentVolumeClaim) -> Option<Arc<StorageClass>> {
        let class = self.classes.get(&Key::cluster(claim.class()?))?;
        let is_live = !claim.meta.is_deleting() && claim.meta.malformed.is_none();
        (is_live && class.provisioner == PROVISIONER).then_some(class)
    }

    fn has_volumes(&self, class: &str) -> bool {
        let is_ours =
            |volume: &Arc<PersistentVolume>| volume.class() == class && place(volume).is_some();
        let has_trash = |node: &Arc<Node>| DeletedClaim::uids(&node.meta).next().is_some();
        self.volumes.list().iter().any(is_ours) || self.nodes.list().iter().any(has_trash)
    }

    /// [`CLASS`] is the default one, unless another is.
    async fn create_class(&self, name: &str, api: &Api) -> Result<(), Error> {
        if self.classes.get(&Key::cluster(name)).is_some() {
            return Ok(());
        }
        let mut class = json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
            "provisioner": PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer",
            "allowVolumeExpansion": true,
        });
        if name == SIZED_CLASS {
            class["parameters"] = json!({ENFORCE_SIZE: "true"});
        } else {
            let mut others = self.classes.list().into_iter();
            let default = others.all(|class| class.meta.annotation(DEFAULT_CLASS) != Some("true"));
            class["metadata"]["annotations"] = json!({DEFAULT_CLASS: default.to_string()});
        }
        api.create(&STORAGE_CLASS, class).await.map(drop)
    }

    /// Reports a claim that cannot be served, finds the node for one that asks for files from the
    /// trash, and lets one grow.
    async fn sync_claim(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(claim) = self.claims.get(key) else { return Ok(Next::Await) };
        let Some(class) = self.class_of(&claim) else { return Ok(Next::Await) };
        if claim.spec.volume_name.is_empty() {
            match (Source::of(&claim), unsupported(&claim, &class)) {
                (Source::Empty | Source::Unknown, _) if !self.is_enabled => {}
                (Source::Copy, _) | (Source::Empty, None) => {}
                (_, Some(why)) => report_failure(&claim, why, api),
                (Source::Unknown, _) => {
                    report_failure(&claim, "this kind of spec.dataSource is not supported", api);
                }
                (Source::Trash(uid), _) => return self.select_trash(&claim, uid, api).await,
            }
            return Ok(Next::Await);
        }
        let volume = self.volumes.get(&Key::cluster(&claim.spec.volume_name));
        let Some(volume) = volume.filter(|volume| volume.is_for(&claim)) else {
            return Ok(Next::Await);
        };
        match Item::of_volume(&volume) {
            Some(directory) if enforced_size(&volume).is_some() => self.work.add(directory),
            Some(_) if self.may_grow(&claim) => record_size(&volume, &claim, api).await?,
            _ => {}
        }
        Ok(Next::Await)
    }

    fn may_grow(&self, claim: &PersistentVolumeClaim) -> bool {
        claim.is_growing() && self.class_of(claim).is_some_and(|class| class.allow_volume_expansion)
    }

    /// Gives a claim the node whose trash has its files. It waits for no pod, since they would expire.
    async fn select_trash(
        &self,
        claim: &PersistentVolumeClaim,
        uid: &str,
        api: &Api,
    ) -> Result<Next, Error> {
        let volume = volume_name(claim);
        let nodes = self.nodes.list();
        let is_taking = |node: &Arc<Node>| {
            Order::cached(&node.meta, &volume).is_some_and(|order| order.from_trash.is_some())
        };
        if nodes.iter().any(is_taking) || self.volumes.get(&Key::cluster(&volume)).is_some() {
            return Ok(Next::After(RECHECK));
        }
        let holder = nodes.iter().find(|node| DeletedClaim::cached(&node.meta, uid).is_some());
        match holder.map(|node| node.meta.name.as_str()) {
            None => {
                report_failure(claim, "no node's trash has the files of the deleted claim", api)
            }
            Some(node) if claim.selected_node() == Some(node) => {
                self.work.add(Item::directory(node, &volume));
            }
            Some(node) => {
                let select = |stored: &mut Object| stored.set_annotation(SELECTED_NODE, node);
                api.update(claim, Subresource::Main, select).await?;
            }
        }
        Ok(Next::After(RECHECK))
    }
}

/// Deletes a class that this provisioner has created. The real one has a class of the same name.
async fn delete_class(name: &str, api: &Api) -> Result<(), Error> {
    let key = Key::cluster(name);
    let Some(class) = api.get(&STORAGE_CLASS, &key).await? else { return Ok(()) };
    let sets_provisioner = |entry: &&Value| entry["fieldsV1"].get("f:provisioner").is_some();
    let mut authors = class.items("/metadata/managedFields").iter().filter(sets_provisioner);
    if authors.all(|entry| entry["manager"] == LocalPathProvisioner::NAME) {
        api.delete(&STORAGE_CLASS, &key, &uid_precondition(class.uid())).await?;
    }
    Ok(())
}

/// What a new volume is filled from.
enum Source<'a> {
    Empty,
    /// The deleted claim with this uid.
    Trash(&'a str),
    /// A claim or a snapshot, whose own controller makes the volume.
    Copy,
    Unknown,
}

impl<'a> Source<'a> {
    fn of(claim: &'a PersistentVolumeClaim) -> Self {
        let Some(source) = &claim.spec.data_source_ref else { return Self::Empty };
        match (source["apiGroup"].as_str().unwrap_or_default(), source["kind"].as_str()) {
            ("", Some("PersistentVolumeClaim"))
            | ("snapshot.storage.k8s.io", Some("VolumeSnapshot")) => Self::Copy,
            _ => trash::source(claim).map_or(Self::Unknown, Self::Trash),
        }
    }
}

async fn record_size(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    api: &Api,
) -> Result<(), Error> {
    let size = claim.size().to_text(Format::Binary);
    let set = |fields: &'static [&'static str]| {
        let size = size.as_str();
        move |stored: &mut Object| fields.iter().for_each(|field| stored.set(field, size))
    };
    api.update(volume, Subresource::Main, set(&["/spec/capacity/storage"])).await?;
    let of_claim = &["/status/capacity/storage", "/status/allocatedResources/storage"];
    api.update(claim, Subresource::Status, set(of_claim)).await
}

fn report_failure(claim: &PersistentVolumeClaim, why: &str, api: &Api) {
    let class = claim.class().unwrap_or_default();
    let message = format!("failed to provision volume with StorageClass {class:?}: {why}");
    api.report(&ObjectRef::to(claim), Severity::Warning, "ProvisioningFailed", message);
}
