//! The provisioner of the StorageClass `local-path`: a volume is a directory of this node.
//!
//! It has the provisioner name that k3s and kind use, so that their classes work as they are. Sizes
//! are recorded and not enforced. It removes nothing but direct children of its own directory.
//!
//! A PersistentVolume's path cannot be changed, but the data directory can be moved. So a volume is
//! known by the last part of its path ([`locate`]).

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;
use tokio_util::sync::CancellationToken;

use api::kinds::storage::PROVISIONED_BY;
use api::kinds::{PERSISTENT_VOLUME, STORAGE_CLASS};
use api::quantity::Format;
use api::{Key, Object, Status};
use client::api::uid_precondition;
use client::view::{ObjectRef, PersistentVolume, PersistentVolumeClaim, StorageClass};
use client::{Api, Cache, Context, Controller, Error, Next, Severity, WorkQueue, controller};
use registry::Part;

const PROVISIONER: &str = "rancher.io/local-path";
/// The directory of the volumes, below the data directory.
const ROOT: &str = "storage";
const CLASS: &str = "local-path";
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// The annotation that names the node on which a volume lies.
const NODE: &str = "local.path.provisioner/selected-node";
/// Holds a volume that is deleted before its claim until its directory is reclaimed.
const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    /// Once for each start.
    Class,
    Claim(Key),
    Volume(Key),
}

struct LocalPath {
    node: String,
    root: PathBuf,
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
}

/// The present place of a volume that was provisioned at `recorded`; `None` if it is not ours.
pub fn locate(data_dir: &Path, volume: &str, recorded: &Path) -> Option<PathBuf> {
    let name = recorded.file_name()?.to_str()?;
    let is_ours = name.split_once('_')?.0 == volume && recorded.parent()?.ends_with(ROOT);
    let present = data_dir.join(ROOT).join(name);
    // What is only at the recorded place belongs to another cluster, or to another provisioner.
    (is_ours && (present.exists() || !recorded.exists())).then_some(present)
}

/// Provisions volumes below `root` until `stop`.
pub(super) async fn run(context: Context, node: String, root: PathBuf, stop: CancellationToken) {
    let (work, caches) = (WorkQueue::default(), &context.caches);
    let this = LocalPath {
        node,
        root,
        claims: caches.get(),
        volumes: caches.get(),
        classes: caches.get(),
    };
    work.add(Item::Class);
    let queue = work.clone();
    this.claims.subscribe(move |change| queue.add(Item::Claim(change.key.clone())));
    let queue = work.clone();
    this.volumes.subscribe(move |change| queue.add(Item::Volume(change.key.clone())));
    let (queue, claims) = (work.clone(), this.claims.clone());
    this.classes
        .subscribe(move |_| claims.keys().into_iter().for_each(|key| queue.add(Item::Claim(key))));
    if stop.run_until_cancelled(caches.synced()).await.is_some() {
        controller::run(&this, &work, &context.api(LocalPath::NAME), stop).await;
    }
}

impl Controller for LocalPath {
    type Key = Item;
    const NAME: &'static str = "local-path-provisioner";

    fn keys(&self) -> Vec<Item> {
        let volumes = self.volumes.keys().into_iter().map(Item::Volume);
        volumes.chain(self.claims.keys().into_iter().map(Item::Claim)).collect()
    }

    async fn reconcile(&self, item: &Item, api: &Api) -> Result<Next, Error> {
        match item {
            Item::Class => self.publish_class(api).await?,
            Item::Claim(key) => self.serve(key, api).await?,
            Item::Volume(key) => self.reclaim(key, api).await?,
        }
        Ok(Next::Await)
    }
}

impl LocalPath {
    /// Creates the StorageClass, as the default class unless there is one already.
    async fn publish_class(&self, api: &Api) -> Result<(), Error> {
        if self.classes.get(&Key::cluster(CLASS)).is_some() {
            return Ok(());
        }
        let default = self
            .classes
            .list()
            .iter()
            .all(|class| class.meta.annotation(DEFAULT_CLASS) != Some("true"));
        let class = json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
            "metadata": {"name": CLASS, "annotations": {DEFAULT_CLASS: default.to_string()}},
            "provisioner": PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer",
            "allowVolumeExpansion": true,
        });
        api.create(&STORAGE_CLASS, class).await.map(drop)
    }

    async fn serve(&self, key: &Key, api: &Api) -> Result<(), Error> {
        let Some(claim) =
            self.claims.get_well_formed(key).filter(|claim| !claim.meta.is_deleting())
        else {
            return Ok(());
        };
        let class = claim.class().and_then(|name| self.classes.get(&Key::cluster(name)));
        let Some(class) = class.filter(|class| class.provisioner == PROVISIONER) else {
            return Ok(());
        };
        let name = match claim.spec.volume_name.as_str() {
            "" => format!("pvc-{}", claim.meta.uid),
            bound => bound.to_owned(),
        };
        let report = |severity, reason, message| {
            api.report(&ObjectRef::to(&*claim), severity, reason, message)
        };
        let failed = |why: &str| {
            let message = format!(
                "failed to provision volume with StorageClass {:?}: {why}",
                class.meta.name
            );
            report(Severity::Warning, "ProvisioningFailed", message);
        };
        match (self.volumes.get(&Key::cluster(&name)), unsupported(&claim, &class)) {
            (Some(volume), _)
                if claim.is_growing()
                    && volume.is_for(&claim)
                    && class.allow_volume_expansion
                    && self.directory(&volume).is_some() =>
            {
                let size = claim.size().to_text(Format::Binary);
                api.update(&*volume, Part::Main, |stored| {
                    stored.set("/spec/capacity/storage", size.as_str())
                })
                .await?;
                api.update(&*claim, Part::Status, |stored| {
                    stored.set("/status/capacity/storage", size.as_str())
                })
                .await?;
            }
            _ if !claim.spec.volume_name.is_empty() => {}
            (None, Some(why)) => failed(why),
            (None, None) if claim.selected_node() == Some(&self.node) => {
                self.provision(&name, &claim, &class, api)
                    .await
                    .inspect_err(|error| failed(&error.to_string()))?;
                report(
                    Severity::Normal,
                    "ProvisioningSucceeded",
                    format!("Successfully provisioned volume {name}"),
                );
            }
            _ => {}
        }
        Ok(())
    }

    async fn provision(
        &self,
        name: &str,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        api: &Api,
    ) -> Result<(), Error> {
        // A file's name has 255 bytes.
        let path =
            self.root.join(format!("{name}_{}_{:.128}", claim.meta.namespace, claim.meta.name));
        let made = async {
            tokio::fs::create_dir_all(&path).await?;
            tokio::fs::set_permissions(&path, Permissions::from_mode(0o777)).await?;
            tokio::fs::File::open(&self.root).await?.sync_all().await
        };
        made.await.map_err(|error| disk(&path, &error))?;
        let here =
            json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [self.node]});
        let mut volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {
                "name": name, "finalizers": [FINALIZER],
                "annotations": {PROVISIONED_BY: PROVISIONER, NODE: self.node},
            },
            "spec": {
                "local": {"path": path.to_string_lossy()},
                "capacity": {"storage": claim.size().to_text(Format::Binary)},
                "accessModes": claim.spec.access_modes,
                "claimRef": claim.reference(),
                "storageClassName": class.meta.name,
                "persistentVolumeReclaimPolicy": class.reclaim_policy,
            },
        });
        volume["spec"]["nodeAffinity"] =
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}});
        api.create(&PERSISTENT_VOLUME, volume).await.map(drop)
    }

    /// The directory of a volume that was provisioned here.
    fn directory(&self, volume: &PersistentVolume) -> Option<PathBuf> {
        let recorded = Path::new(volume.spec.local["path"].as_str()?);
        volume.meta.annotation(NODE).filter(|node| *node == self.node)?;
        locate(self.root.parent()?, &volume.meta.name, recorded)
    }

    async fn reclaim(&self, key: &Key, api: &Api) -> Result<(), Error> {
        let Some(volume) = self.volumes.get_well_formed(key) else { return Ok(()) };
        let Some(path) = self.directory(&volume) else { return Ok(()) };
        let phase = volume.status.phase.as_str();
        // The phase lags behind an edit that gives the volume to a new claim.
        self.claims.wait_for(volume.meta.revision).await;
        let claim = volume.claim().and_then(|key| self.claims.get(&key));
        let destroy = phase == "Released"
            && volume.is_released(claim.as_deref())
            && volume.spec.persistent_volume_reclaim_policy == "Delete";
        if volume.meta.is_deleting() && phase != "Bound" {
            if destroy
                && let Err(error) = tokio::fs::remove_dir_all(&path).await
                && error.kind() != io::ErrorKind::NotFound
            {
                let error = disk(&path, &error);
                api.report(
                    &ObjectRef::to(&*volume),
                    Severity::Warning,
                    "VolumeFailedDelete",
                    error.to_string(),
                );
                return Err(error);
            }
            api.update(&*volume, Part::Main, |stored: &mut Object| {
                _ = stored.remove_finalizer(FINALIZER)
            })
            .await?;
        } else if destroy {
            let mut unchanged = uid_precondition(&volume.meta.uid);
            unchanged.preconditions.resource_version = Some(volume.meta.revision.to_string());
            api.delete(&PERSISTENT_VOLUME, key, &unchanged).await?;
        }
        Ok(())
    }
}

/// Why the claim cannot be served by a directory, if it cannot.
fn unsupported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let checks = [
        (!class.waits_for_consumer(), "volumeBindingMode must be WaitForFirstConsumer"),
        (!class.parameters.is_empty(), "parameters are not supported"),
        (!class.mount_options.is_empty(), "mountOptions are not supported"),
        (claim.spec.selector.is_some(), "spec.selector is not supported"),
        (claim.spec.data_source_ref.is_some(), "spec.dataSource is not supported"),
        (
            !claim.spec.volume_attributes_class_name.is_empty(),
            "volume attributes are not supported",
        ),
        (claim.spec.volume_mode == "Block", "block volumes are not supported"),
    ];
    checks.into_iter().find_map(|(found, why)| found.then_some(why))
}

fn disk(path: &Path, error: &io::Error) -> Error {
    Status::internal(format!("{}: {error}", path.display())).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_found_in_the_present_data_directory() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let at = |path: &str| dir.path().join(path);
        for made in ["new/storage/copied_n_c", "old/storage/copied_n_c", "old/storage/left_n_c"] {
            std::fs::create_dir_all(at(made)).expect("is new");
        }
        for (volume, recorded, expected) in [
            ("copied", "old/storage/copied_n_c", Some("new/storage/copied_n_c")),
            ("copied", "new/storage/copied_n_c", Some("new/storage/copied_n_c")),
            ("lost", "old/storage/lost_n_c", Some("new/storage/lost_n_c")),
            ("left", "old/storage/left_n_c", None),
            ("other", "old/storage/copied_n_c", None),
            ("copied", "opt/copied_n_c", None),
        ] {
            assert_eq!(locate(&at("new"), volume, &at(recorded)), expected.map(at), "{recorded}");
        }
    }
}
