//! Claims: as the source of a snapshot or a clone, and as the target of a data source.

use std::sync::Arc;

use api::quantity::Format;
use api::{Key, Quantity};
use controller_runtime::local_path::{PROVISIONER, place};
use controller_runtime::view::{
    Meta, ObjectRef, PersistentVolume, PersistentVolumeClaim, StorageClass,
};
use registry::builtin_crds::VOLUME_SNAPSHOTS;

use super::{Action, Cluster, Edit};
use crate::snapshots::directory::Directory;
use crate::snapshots::objects::{CLAIM_AS_SOURCE, CLONING, SNAPSHOT_AS_SOURCE};

/// The data source of a claim. It is always in the claim's own namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Snapshot(Key),
    Claim(Key),
}

impl Source {
    /// The source of a claim that still waits for a volume, if it is of one of these kinds.
    pub(crate) fn of_unbound(claim: &PersistentVolumeClaim) -> Option<Self> {
        if !claim.spec.volume_name.is_empty() || claim.meta.is_deleting() {
            return None;
        }

        let source = claim.spec.data_source_ref.as_ref()?;
        let text = |field: &str| source[field].as_str().unwrap_or_default();
        let key = Key::namespaced(&claim.meta.namespace, text("name"));
        match (text("apiGroup"), text("kind")) {
            ("", "PersistentVolumeClaim") => Some(Self::Claim(key)),
            (group, "VolumeSnapshot") if group == VOLUME_SNAPSHOTS.group => {
                Some(Self::Snapshot(key))
            }
            _ => None,
        }
    }
}

/// A claim with a volume of our provisioner.
pub(super) struct Bound {
    pub(super) claim: Arc<PersistentVolumeClaim>,
    pub(super) volume: Arc<PersistentVolume>,
    pub(super) directory: Directory,
}

impl Bound {
    /// The step that protects the claim from deletion, unless it has the finalizer.
    pub(super) fn protect(&self, finalizer: &'static str) -> Result<Option<Action>, String> {
        let meta = &self.claim.meta;
        match (meta.has_finalizer(finalizer), meta.is_deleting()) {
            (true, _) => Ok(None),
            (false, true) => Err(format!("the PVC {} is currently being deleted", meta.name)),
            (false, false) => Ok(Some(Action::update(&*self.claim, Edit::AddFinalizer(finalizer)))),
        }
    }
}

impl Cluster {
    /// Finds a claim's volume and directory. The volume must name the claim too, since a user can
    /// write any `volumeName`.
    pub(super) fn bound(&self, key: &Key) -> Result<Bound, String> {
        let name = &key.name;
        let claim = self.caches.claims.get_well_formed(key);
        let claim = claim.ok_or_else(|| format!("persistentvolumeclaim {name:?} not found"))?;
        if claim.status.phase != "Bound" {
            return Err(format!("the PVC {name} is not yet bound to a PV"));
        }

        let volume = self.caches.volumes.get_well_formed(&Key::cluster(&claim.spec.volume_name));
        let volume = volume.filter(|volume| volume.is_for(&claim));
        let volume = volume.ok_or("claim in dataSource not bound or invalid")?;

        let directory = place(&volume).and_then(|(node, path)| Directory::at(node, path));
        let directory = directory
            .ok_or_else(|| format!("the volume of the PVC {name} was not made by {PROVISIONER}"))?;
        Ok(Bound { claim, volume, directory })
    }

    /// The StorageClass of a claim, if it has our provisioner.
    pub(super) fn our_class(&self, claim: &PersistentVolumeClaim) -> Option<Arc<StorageClass>> {
        let class = self.caches.storage_classes.get(&Key::cluster(claim.class()?));
        class.filter(|class| class.provisioner == PROVISIONER)
    }

    /// Whether a claim has a volume of our provisioner, or is to get one.
    pub(super) fn is_ours(&self, claim: &PersistentVolumeClaim) -> bool {
        match self.caches.volumes.get(&Key::cluster(&claim.spec.volume_name)) {
            Some(volume) => place(&volume).is_some(),
            None => self.our_class(claim).is_some(),
        }
    }

    /// The claims that are still to be filled from a source, and so delay its deletion.
    pub(super) fn dependents(
        &self,
        source: &Source,
        meta: &Meta,
    ) -> Vec<Arc<PersistentVolumeClaim>> {
        let mut claims = self.unbound_claims_of(source);
        claims.retain(|claim| predates_deletion(claim, meta) && self.our_class(claim).is_some());
        claims
    }

    /// The directory from which a claim is filled, and the step that must first protect it.
    pub(super) fn resolve(
        &self,
        claim: &PersistentVolumeClaim,
        source: &Source,
    ) -> Result<(Directory, Option<Action>), String> {
        let (kind, key, resolved) = match source {
            Source::Snapshot(key) => {
                ("VolumeSnapshot", key, self.resolve_snapshot(claim, key).map(|it| (it, None)))
            }
            Source::Claim(key) => ("PersistentVolumeClaim", key, self.resolve_claim(claim, key)),
        };
        resolved.map_err(|why| {
            format!("error getting handle for DataSource Type {kind} by Name {}: {why}", key.name)
        })
    }

    fn resolve_snapshot(
        &self,
        claim: &PersistentVolumeClaim,
        key: &Key,
    ) -> Result<Directory, String> {
        let name = &key.name;
        let snapshot = self.caches.snapshots.get_well_formed(key);
        let snapshot = snapshot.ok_or_else(|| format!("volumesnapshot {name:?} not found"))?;
        let meta = &snapshot.meta;
        if meta.is_deleting()
            && !(predates_deletion(claim, meta) && meta.has_finalizer(SNAPSHOT_AS_SOURCE))
        {
            return Err(format!("snapshot {name} is currently being deleted"));
        }
        if !snapshot.is_ready() {
            return Err(format!("snapshot {name} is not Ready"));
        }

        let content = self.caches.contents.get(&snapshot.content());
        let content = content.filter(|content| content.is_bound_to(&snapshot));
        let content = content.ok_or("snapshot in dataSource not bound or invalid")?;
        if !content.is_ours() {
            return Err(format!("snapshot {name} was not taken by the driver {PROVISIONER}"));
        }

        let size = claim.size();
        let needed = content.status["restoreSize"].as_i64().unwrap_or(0);
        if size < Quantity::from_units(needed) {
            return Err(format!(
                "requested volume size {} is less than the size {needed} for the source snapshot \
                 {name}",
                size.units()
            ));
        }

        Directory::of_handle(
            content.handle().ok_or_else(|| format!("snapshot {name} is not Ready"))?,
        )
    }

    fn resolve_claim(
        &self,
        claim: &PersistentVolumeClaim,
        key: &Key,
    ) -> Result<(Directory, Option<Action>), String> {
        let source = self.bound(key)?;
        if !predates_deletion(claim, &source.claim.meta) {
            return Err(format!("the PVC {} is currently being deleted", key.name));
        }
        if claim.size() < source.claim.size() {
            let [size, needed] = [claim, &source.claim].map(|it| it.size().to_text(Format::Binary));
            return Err(format!(
                "new PVC request must be greater than or equal in size to the specified PVC data \
                 source, requested {size} but source is {needed}"
            ));
        }

        let protect = source.protect(CLONING)?;
        Ok((source.directory, protect))
    }
}

/// Whether a claim was created before the deletion of its source was asked for.
fn predates_deletion(claim: &PersistentVolumeClaim, source: &Meta) -> bool {
    source.deleted.is_none_or(|deleted| claim.meta.created <= Some(deleted))
}

/// Removes the finalizers of a claim that is no longer copied.
pub(super) fn release(cluster: &Cluster, claim: &PersistentVolumeClaim) -> Vec<Action> {
    let meta = &claim.meta;
    let key = claim.meta.key();
    let snapshots = cluster.snapshots_of(&key);
    let clones = cluster.dependents(&Source::Claim(key), meta);
    let needs = [
        (CLAIM_AS_SOURCE, snapshots.iter().any(|it| !it.was_taken() && !it.meta.is_deleting())),
        (CLONING, clones.iter().any(|clone| clone.selected_node().is_some())),
    ];

    let unneeded = needs.iter().filter(|(name, is_needed)| !is_needed && meta.has_finalizer(name));
    let edits = Vec::from_iter(unneeded.map(|(name, _)| Edit::RemoveFinalizer(name)));
    if edits.is_empty() || !cluster.is_ours(claim) {
        return Vec::new();
    }
    vec![Action::Update(ObjectRef::to(claim), edits)]
}
