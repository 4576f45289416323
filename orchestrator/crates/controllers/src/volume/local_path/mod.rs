//! The provisioner of the StorageClass `local-path`: a volume is a directory of one node.
//!
//! It has the provisioner name that k3s and kind use, so that their classes work as they are. Sizes
//! are recorded and not enforced. It writes the class and the volumes; the node's kubelet makes and
//! removes the directories on its orders ([`controller_runtime::local_path`]), in the sequence of [`mod@plan`].

mod objects;
mod plan;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;

use crate::write;
use api::kinds::{NODE, PERSISTENT_VOLUME, STORAGE_CLASS};
use api::quantity::Format;
use api::{Key, Object};
use controller_runtime::local_path::{Action, Order, ROOT_ANNOTATION};
use controller_runtime::view::{
    Index, Node, ObjectRef, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass,
};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::{Api, Context};
use objects::{CLASS, FINALIZER, PROVISIONER, VOLUME_PREFIX, place, unsupported};
use plan::{State, Step, plan};
use registry::Subresource;

/// How often a claim looks again at a node that offers no directory.
const RECHECK: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    /// Once for each start, when the first node offers volumes.
    Class,
    Claim(Key),
    Directory(Directory),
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
        let volume = format!("{VOLUME_PREFIX}{}", claim.meta.uid);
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
}

impl LocalPathProvisioner {
    pub(crate) fn new(context: &Context) -> (Self, WorkQueue<Item>) {
        let work = WorkQueue::default();
        let caches = &context.caches;
        let claims = caches.get();
        let volumes = caches.get();
        let this = Self { claims, volumes, classes: caches.get(), nodes: caches.get() };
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
            if change.latest().meta.annotation(ROOT_ANNOTATION).is_some() {
                first_offer.call_once(|| queue.add(Item::Class));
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
            Item::Class if self.classes.get(&Key::cluster(CLASS)).is_none() => {
                api.create(&STORAGE_CLASS, objects::class(&self.classes.list())).await?;
            }
            Item::Class => {}
            Item::Claim(key) => self.sync_claim(key, api).await?,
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

    /// Reports a claim that cannot be served, and records the new size of one that has grown.
    async fn sync_claim(&self, key: &Key, api: &Api) -> Result<(), Error> {
        let Some(claim) = self.claims.get(key) else { return Ok(()) };
        let Some(class) = self.class_of(&claim) else { return Ok(()) };
        if claim.spec.volume_name.is_empty() {
            if let Some(why) = unsupported(&claim, &class) {
                report_failure(&claim, why, api);
            }
            return Ok(());
        }
        let volume = self.volumes.get(&Key::cluster(&claim.spec.volume_name));
        let volume = volume.filter(|volume| volume.is_for(&claim) && place(volume).is_some());
        if let Some(volume) = volume.filter(|_| claim.is_growing() && class.allow_volume_expansion)
        {
            let size = claim.size().to_text(Format::Binary);
            let set = |field| {
                let size = size.as_str();
                move |stored: &mut Object| stored.set(field, size)
            };
            api.update(&*volume, Subresource::Main, set("/spec/capacity/storage")).await?;
            api.update(&*claim, Subresource::Status, set("/status/capacity/storage")).await?;
        }
        Ok(())
    }

    async fn sync_directory(&self, directory: &Directory, api: &Api) -> Result<Next, Error> {
        let node = self.nodes.get(&Key::cluster(&directory.node));
        let order = node.as_ref().and_then(|node| Order::cached(&node.meta, &directory.volume));
        if let Some(node) = node.as_ref().filter(|_| order.is_some()) {
            // An order must not look abandoned because its claim or volume has not arrived yet.
            self.claims.wait_for(node.meta.revision).await;
        }
        let node = node.as_deref();
        let order = order.as_ref();
        let uid = directory.volume.strip_prefix(VOLUME_PREFIX);
        let claim = uid.and_then(|uid| self.claims.by(Index::Uid, uid).pop());
        if order.is_some() {
            self.volumes.wait_for(self.claims.revision()).await;
        }
        let volume = self.volumes.get(&Key::cluster(&directory.volume));
        if let Some(volume) = &volume
            && let Some((_, path)) = place(volume).filter(|(on, _)| *on == directory.node)
        {
            self.reclaim(directory, volume, path, node.is_some(), order, api).await?;
            return Ok(Next::Await);
        }
        let waits = |claim: &Arc<PersistentVolumeClaim>| {
            let is_here = claim.selected_node() == Some(&directory.node);
            is_here && volume.is_none() && claim.spec.volume_name.is_empty()
        };
        if let Some(claim) = claim.filter(waits)
            && let Some(class) = self.class_of(&claim)
            && unsupported(&claim, &class).is_none()
        {
            return provision(directory, &claim, &class, node, order, api).await;
        }
        match (plan(State::Absent, order), order) {
            (Step::Order(action), Some(made)) => {
                directory.order(action, made.path.clone(), api).await?;
            }
            (Step::Withdraw, _) => directory.write(None, api).await?,
            _ => {}
        }
        Ok(Next::Await)
    }

    async fn reclaim(
        &self,
        directory: &Directory,
        volume: &PersistentVolume,
        path: &Path,
        node_exists: bool,
        order: Option<&Order>,
        api: &Api,
    ) -> Result<(), Error> {
        if volume.meta.malformed.is_some() {
            return Ok(());
        }
        if volume.status.phase == "Released" {
            // The phase lags behind an edit that gives the volume to a new claim.
            self.claims.wait_for(volume.meta.revision).await;
        }
        let warn = |message| {
            api.report(&ObjectRef::to(volume), Severity::Warning, "VolumeFailedDelete", message);
        };
        let claim = volume.claim().and_then(|key| self.claims.get(&key));
        let mut state = State::of(volume, claim.as_deref());
        if state == State::Destroyed && !node_exists {
            let node = &directory.node;
            let path = path.display();
            warn(format!("node {node} does not exist, so {path} is left on its disk"));
            state = State::Abandoned;
        }
        match plan(state, order) {
            Step::Order(action) => directory.order(action, path.to_owned(), api).await,
            Step::Withdraw => directory.write(None, api).await,
            Step::DeleteVolume => {
                let unchanged = write::if_unchanged(&volume.meta);
                api.delete(&PERSISTENT_VOLUME, &volume.meta.key(), &unchanged).await
            }
            Step::RemoveFinalizer => {
                api.update(volume, Subresource::Main, |stored| {
                    _ = stored.remove_finalizer(FINALIZER)
                })
                .await
            }
            Step::Wait | Step::CreateVolume => {
                order.and_then(|order| order.error.clone()).into_iter().for_each(warn);
                Ok(())
            }
        }
    }
}

async fn provision(
    directory: &Directory,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
    order: Option<&Order>,
    api: &Api,
) -> Result<Next, Error> {
    let Directory { node: node_name, volume } = directory;
    let Some(root) = node.and_then(|node| node.meta.annotation(ROOT_ANNOTATION)) else {
        report_failure(claim, &format!("node {node_name} offers no directory for volumes"), api);
        return Ok(Next::After(RECHECK));
    };
    match (plan(State::Wanted, order), order) {
        (Step::Order(action), _) => {
            directory.order(action, objects::path(root, volume, claim), api).await?;
        }
        (Step::CreateVolume, Some(made)) => {
            let object = objects::volume(volume, node_name, &made.path, claim, class);
            let created = api.create(&PERSISTENT_VOLUME, object).await;
            created.inspect_err(|error| report_failure(claim, &error.to_string(), api))?;
            let message = format!("Successfully provisioned volume {volume}");
            api.report(&ObjectRef::to(claim), Severity::Normal, "ProvisioningSucceeded", message);
        }
        (_, Some(Order { error: Some(why), .. })) => report_failure(claim, why, api),
        _ => {}
    }
    Ok(Next::Await)
}

impl Directory {
    async fn order(&self, action: Action, path: PathBuf, api: &Api) -> Result<(), Error> {
        self.write(Some(&Order::new(action, path)), api).await
    }

    async fn write(&self, order: Option<&Order>, api: &Api) -> Result<(), Error> {
        let write = |node: &mut Object| {
            Order::write(order, node, &self.volume);
            Ok(())
        };
        api.modify(&NODE, &Key::cluster(&self.node), Subresource::Main, write).await.map(drop)
    }
}

fn report_failure(claim: &PersistentVolumeClaim, why: &str, api: &Api) {
    let class = claim.class().unwrap_or_default();
    let message = format!("failed to provision volume with StorageClass {class:?}: {why}");
    api.report(&ObjectRef::to(claim), Severity::Warning, "ProvisioningFailed", message);
}
