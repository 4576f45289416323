//! Reads from the store what there is to save, and what is saved.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use api::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD};
use api::{Key, Object};
use backup_state::catalog::{self, Entry, Files, Heartbeat, IMAGES, Stored};
use backup_state::records;
use controller_runtime::view::PersistentVolume;
use registry::key::BACKUP_REPORTS;
use registry::{ListOptions, Registry};
use store_client::{Store, Txn};

use crate::backup::damage::Vanished;
use crate::backup::images::Blobs;
use crate::backup::sets;
use crate::backup::volume::{self, Volume};

/// A cluster's data, and its catalog of one place.
#[derive(Debug, Default)]
pub struct Facts {
    /// The latest heartbeat of the cluster's timeline; `None` if no timeline was begun.
    pub heartbeat: Option<Heartbeat>,
    pub entries: Vec<Entry>,
    pub volumes: Vec<Volume>,
    /// The claims of each pod that may use more than one of the volumes.
    pub claims_of_pods: Vec<Vec<Key>>,
    pub blobs: Blobs,
    /// Set if the place was emptied before this catalog began.
    pub(crate) vanished: Option<Vanished>,
}

impl Facts {
    /// Reads the facts from the store. `place_id` is `None` if the place has never been reached.
    #[tasks::boxed]
    pub async fn read(registry: &Registry, place_id: Option<&str>) -> anyhow::Result<Self> {
        let mut facts = Self::default();
        if let Some(place_id) = place_id {
            let stored = Stored::new(registry.store(), place_id);
            facts.heartbeat = stored.heartbeat().await?;
            facts.entries = stored.entries().await?;
            facts.vanished = Vanished::read(registry.store(), place_id).await?;
        }

        // After the entries, so that a volume with a version is absent only if it was deleted.
        facts.volumes = volumes(registry).await?;
        facts.claims_of_pods = claims_of_pods(registry, &facts.volumes).await?;
        facts.blobs = Blobs::recorded(registry.store()).await?;
        facts.spread_transfers();
        Ok(facts)
    }

    /// Lets each set wait whole while one of its volumes is in transfer.
    fn spread_transfers(&mut self) {
        let mut sets = self.sets();
        sets.retain(|set| set.iter().any(|volume| volume.is_in_transfer));
        let waiting: BTreeSet<_> = sets.iter().flatten().map(|it| it.name.clone()).collect();
        for volume in &mut self.volumes {
            volume.is_in_transfer |= waiting.contains(&volume.name);
        }
    }

    /// The newest restorable version of each PersistentVolume, and of the images.
    pub fn newest(&self) -> BTreeMap<&str, (&Entry, &Files)> {
        let present = catalog::restorable(catalog::versions(&self.entries)).into_iter();
        present.map(|(entry, files)| (files.volume.as_str(), (entry, files))).collect()
    }

    /// The volumes whose last version has vanished from the place.
    pub(crate) fn volumes_with_lost_backup(&self) -> BTreeSet<&str> {
        let last = catalog::versions(&self.entries).map(|(entry, files)| (&*files.volume, entry));
        let mut last = BTreeMap::from_iter(last);
        last.retain(|_, entry| entry.missing_since.is_some());
        last.into_keys().collect()
    }

    /// The versions that a snapshot saved now names, by volume.
    pub fn versions_for_snapshot(&self) -> BTreeMap<String, String> {
        let newest = self.newest();
        let included = self.volumes.iter().filter(|volume| !volume.is_excluded);
        let names = included.map(|volume| volume.name.as_str()).chain([IMAGES]);
        names.filter_map(|name| Some((name.to_owned(), newest.get(name)?.1.id.clone()))).collect()
    }

    /// Whether the newest version of the images has all that is pushed.
    pub(crate) fn are_images_saved(&self) -> bool {
        self.blobs.is_empty()
            || self.newest().get(IMAGES).is_some_and(|(_, it)| it.source == self.blobs.digest())
    }
}

/// Lists the volumes of the built-in provisioner.
#[tasks::boxed]
pub async fn volumes(registry: &Registry) -> anyhow::Result<Vec<Volume>> {
    let mut volumes = Vec::new();
    for object in registry.list(&PERSISTENT_VOLUME, None, &ListOptions::default()).await?.items {
        volumes.extend(describe(registry, &object).await?);
    }
    Ok(volumes)
}

pub(crate) async fn volume(registry: &Registry, name: &str) -> anyhow::Result<Option<Volume>> {
    match registry.find(&PERSISTENT_VOLUME, &Key::cluster(name)).await? {
        Some(object) => describe(registry, &object).await,
        None => Ok(None),
    }
}

/// Joins a PersistentVolume with its claim; `None` for a volume of another provisioner.
async fn describe(registry: &Registry, object: &Object) -> anyhow::Result<Option<Volume>> {
    let Ok(volume) = object.typed::<PersistentVolume>() else { return Ok(None) };
    let Some(without_claim) = Volume::new(&volume, None) else { return Ok(None) };
    let Some(key) = &without_claim.claim else { return Ok(Some(without_claim)) };
    let claim = registry.find_readable(&PERSISTENT_VOLUME_CLAIM, key).await?;
    let view = claim.as_ref().and_then(|claim| claim.typed().ok());
    let mut described = Volume::new(&volume, view.as_ref());
    if let Some(described) = described.as_mut().filter(|volume| volume.is_bound) {
        described.claim_object = claim.as_ref().and_then(volume::claim_object);
    }
    Ok(described)
}

/// Reads only the pods of the namespaces that have two volumes on one node.
async fn claims_of_pods(registry: &Registry, volumes: &[Volume]) -> anyhow::Result<Vec<Vec<Key>>> {
    let mut seen = BTreeSet::new();
    let mut namespaces = BTreeSet::new();
    for volume in volumes.iter().filter(|it| it.is_bound && !it.is_excluded) {
        let Some(namespace) = volume.namespace() else { continue };
        if !seen.insert((namespace, &volume.node)) {
            namespaces.insert(namespace);
        }
    }

    let mut claims = Vec::new();
    for namespace in namespaces {
        let pods = registry.list(&POD, Some(namespace), &ListOptions::default()).await?.items;
        claims.extend(pods.iter().map(sets::claims_of).filter(|claims| !claims.is_empty()));
    }
    Ok(claims)
}

/// How the backups go on one master. It is in the store, so that `status` on any master shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// The path or URL of the master's backup place; empty if backups are off.
    pub place: String,
    /// The id of that place; `None` until the master has opened the timeline there.
    pub place_id: Option<String>,
    /// Whether the place is a folder on the file system of the master's data directory.
    pub is_on_own_disk: bool,
    /// Whether the master saves scheduled snapshots.
    pub has_schedule: bool,
    /// The cause of each activity that fails, by words such as "save a snapshot".
    pub failures: BTreeMap<String, String>,
    /// Why the pushed images are not saved in time.
    pub images_failure: Option<String>,
    /// The master's flags that contradict the cluster's settings.
    pub overruled: Vec<String>,
}

impl Report {
    /// A warning if `master` has flags that the cluster overrules.
    pub fn overruled_warning(&self, master: &str) -> Option<String> {
        if self.overruled.is_empty() {
            return None;
        }
        Some(format!(
            "the cluster's backup settings overrule {} of {master}; remove that from its flags or \
             configuration. Only a flag that is new or changed at a start changes the cluster",
            self.overruled.join(" and ")
        ))
    }

    /// Writes the report of `master`, if it differs from the stored one. An empty one is deleted.
    #[tasks::boxed]
    pub async fn publish(&self, store: &Store, master: &str) -> anyhow::Result<()> {
        let key = format!("{BACKUP_REPORTS}{master}");
        if records::get::<Self>(store, &key).await?.0.unwrap_or_default() == *self {
            return Ok(());
        }

        if *self == Self::default() {
            store.txn(Txn::new().delete(key)).await?;
            return Ok(());
        }
        records::put(store, &key, self).await
    }

    /// All reports by the names of their masters.
    #[tasks::boxed]
    pub async fn read_all(store: &Store) -> anyhow::Result<BTreeMap<String, Self>> {
        records::list(store, BACKUP_REPORTS).await
    }
}
