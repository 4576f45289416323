//! Volume binding: which nodes a pod's claims allow, and the bindings needed on each. *Pure.*
//!
//! A chosen binding is *assumed* until the caches show its write: no other claim gets its volume,
//! and no other pod takes its claim to another volume or node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::capacity::{self, Capacities};
use super::decide::Reason;
use super::placed::Property;
use super::refusals::Refusals;
use super::snapshot::Snapshot;
use super::volume_index::VolumeIndex;
use super::volume_zone;
use api::Key;
use api::kinds::storage::HELD;
use controller_runtime::view::{
    ClaimUse, CsiDriver, CsiNode, CsiStorageCapacity, PersistentVolume, PersistentVolumeClaim, Pod,
    StorageClass, VolumeAttachment,
};

/// The cluster's claims, volumes and classes.
#[derive(Debug, Clone, Default)]
pub(super) struct Storage {
    pub(super) claims: BTreeMap<Key, Arc<PersistentVolumeClaim>>,
    pub(super) volumes: VolumeIndex,
    pub(super) classes: BTreeMap<Key, Arc<StorageClass>>,
    pub(super) csi_nodes: BTreeMap<Key, Arc<CsiNode>>,
    pub(super) drivers: BTreeMap<Key, Arc<CsiDriver>>,
    pub(super) capacities: Capacities,
    pub(super) refusals: Refusals,
    /// By the name of their node.
    pub(super) attachments: BTreeMap<String, BTreeMap<Key, Arc<VolumeAttachment>>>,
    /// The node and the bindings that are being written for a pod, by its UID.
    pub(super) assumed: BTreeMap<String, (String, Vec<Binding>)>,
}

impl Storage {
    /// Whether the caches show the binding.
    pub(super) fn shows(&self, (claim, volume): &Binding) -> bool {
        match volume {
            Some(key) => self.volumes.get(key).is_some_and(|volume| volume.is_for(claim)),
            None => claim.selected_node().is_some(),
        }
    }

    /// Whether the driver of a class wants its free space considered.
    fn tracks_capacity(&self, class: &StorageClass) -> bool {
        let driver = self.drivers.get(&Key::cluster(&class.provisioner));
        driver.is_some_and(|driver| driver.publishes_capacity())
    }

    /// The assumed bindings, each with its node.
    fn assumptions(&self) -> impl Iterator<Item = (&str, &Binding)> {
        let all = self.assumed.values();
        all.flat_map(|(node, bindings)| {
            bindings.iter().map(move |binding| (node.as_str(), binding))
        })
    }

    /// The choice that has been made for a claim, written or assumed.
    fn choice<'a>(&'a self, claim: &'a PersistentVolumeClaim) -> Choice<'a> {
        let assumed = self.assumptions().find(|(_, (other, _))| other.meta.uid == claim.meta.uid);
        let volume = match (claim.selected_node(), assumed) {
            (Some(node), _) | (None, Some((node, (_, None)))) => return Choice::Node(node),
            (None, Some((_, (_, Some(volume))))) => self.volumes.get(volume),
            (None, None) => self.volumes.reserved_for(claim),
        };
        volume.map_or(Choice::Open, Choice::Volume)
    }
}

/// What is decided for a claim with delayed binding.
enum Choice<'a> {
    Open,
    /// A volume is to be provisioned for this node.
    Node(&'a str),
    Volume(&'a Arc<PersistentVolume>),
}

/// A `WaitForFirstConsumer` claim and its chosen volume; `None` means dynamic provisioning.
pub(super) type Binding = (Arc<PersistentVolumeClaim>, Option<Key>);

/// The bytes that a pod's new volumes take of one class on one node, and the bytes that are free.
#[derive(Default)]
pub(super) struct Demand {
    pub(super) requested: i64,
    pub(super) free: i64,
}

/// A claim with delayed binding.
struct Delayed<'a> {
    claim: &'a Arc<PersistentVolumeClaim>,
    class: &'a StorageClass,
    choice: Choice<'a>,
    /// Whether a new volume needs published space. Once a node is selected it does not: the space
    /// there may already lack this very volume.
    needs_capacity: bool,
}

/// The claims of one pod.
pub(super) struct Claims<'a> {
    storage: &'a Storage,
    /// The volumes of the bound claims.
    bound: Vec<&'a PersistentVolume>,
    /// The claims with delayed binding, smallest first.
    delayed: Vec<Delayed<'a>>,
    /// The volumes that are assumed for other claims.
    taken: BTreeSet<&'a Key>,
    /// The other pods that use one of the `ReadWriteOncePod` claims.
    pub(super) users: Vec<&'a Pod>,
}

impl<'a> Claims<'a> {
    /// Looks up the pod's claims. The error explains why they rule out every node.
    pub(super) fn new(snapshot: &'a Snapshot, pod: &Pod) -> Result<Self, String> {
        let storage = &snapshot.storage;
        let mut this = Self {
            storage,
            bound: Vec::new(),
            delayed: Vec::new(),
            taken: BTreeSet::new(),
            users: Vec::new(),
        };

        for used in &pod.claims {
            let claim = usable(storage, pod, used)?;
            let name = &used.name;
            let volume = &claim.spec.volume_name;
            let class = claim.class().and_then(|class| storage.classes.get(&Key::cluster(class)));
            if claim.is_bound() {
                let is_lost = claim.status.phase == "Lost";
                let found = if is_lost { None } else { storage.volumes.get(&Key::cluster(volume)) };
                this.bound.push(found.ok_or_else(|| {
                    format!("persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}")
                })?);
                if found.is_some_and(|volume| volume.meta.annotation(HELD).is_some()) {
                    return Err(format!(
                        "persistentvolumeclaim {name:?} is being moved or restored"
                    ));
                }
            } else if let Some(class) =
                class.filter(|class| class.waits_for_consumer() && volume.is_empty())
            {
                let choice = storage.choice(claim);
                let needs_capacity =
                    matches!(choice, Choice::Open) && storage.tracks_capacity(class);
                this.delayed.push(Delayed { claim, class, choice, needs_capacity });
                this.taken.extend(storage.assumptions().filter_map(|(_, (_, key))| key.as_ref()));
            } else {
                return Err("pod has unbound immediate PersistentVolumeClaims".to_owned());
            }

            let has_it = |other: &&Pod| {
                other.meta.namespace == pod.meta.namespace
                    && other.claims.iter().any(|used| used.name == *name)
            };
            if claim.spec.access_modes == ["ReadWriteOncePod"] {
                let others = snapshot.placed.with(Some(&pod.meta.namespace), Property::Claim(name));
                this.users.extend(others.into_iter().map(|other| &*other.pod).filter(has_it));
            }
        }

        this.delayed.sort_by_key(|&Delayed { claim, .. }| (claim.size(), &claim.meta.name));
        this.delayed.dedup_by_key(|&mut Delayed { claim, .. }| &claim.meta.name);
        Ok(this)
    }

    /// What must be bound for the pod to run on a node, or why it cannot.
    pub(super) fn bindings(
        &self,
        node: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<Vec<Binding>, Reason> {
        if !self.bound.iter().all(|volume| volume.is_accessible_from(node, labels)) {
            return Err(Reason::VolumeAffinity);
        }
        let mut bindings: Vec<Binding> = Vec::new();
        for Delayed { claim, class, choice, needs_capacity } in &self.delayed {
            let is_free = |key: &Key| {
                !self.taken.contains(key)
                    && bindings.iter().all(|(_, taken)| taken.as_ref() != Some(key))
            };
            let volume = match *choice {
                Choice::Node(selected) if selected == node => None,
                Choice::Node(_) => return Err(Reason::NoVolume),
                Choice::Volume(volume) => Some(volume),
                Choice::Open => self.storage.volumes.best_match(claim, node, labels, is_free),
            };
            if !volume.map_or_else(
                || class.provisions_for(labels),
                |volume| volume.is_accessible_from(node, labels),
            ) {
                return Err(Reason::NoVolume);
            }
            if volume.is_none() && *needs_capacity && self.space_for(claim, labels).is_none() {
                return Err(Reason::Insufficient(capacity::RESOURCE.to_owned()));
            }
            bindings.push((Arc::clone(claim), volume.map(|volume| volume.meta.key())));
        }

        if !self.bound.iter().all(|volume| volume_zone::allows(&volume.meta.labels, labels)) {
            return Err(Reason::Insufficient(volume_zone::RESOURCE.to_owned()));
        }
        Ok(bindings)
    }

    /// Whether the free space of a driver matters to the pod.
    pub(super) fn needs_capacity(&self) -> bool {
        self.delayed.iter().any(|delayed| delayed.needs_capacity)
    }

    /// What the pod's new volumes would take of the published space of a feasible node, by class.
    pub(super) fn demands(
        &self,
        node: &str,
        labels: &BTreeMap<String, String>,
    ) -> BTreeMap<&'a str, Demand> {
        let mut demands = BTreeMap::<_, Demand>::new();
        let bindings = self.bindings(node, labels).unwrap_or_default();
        for (delayed, (claim, volume)) in self.delayed.iter().zip(&bindings) {
            if delayed.needs_capacity
                && volume.is_none()
                && let Some(space) = self.space_for(claim, labels)
            {
                let demand = demands.entry(space.storage_class_name.as_str()).or_default();
                demand.requested = demand.requested.saturating_add(claim.size().units());
                demand.free = space.capacity.unwrap_or_default().units();
            }
        }
        demands
    }

    /// How far back the [refusals](Refusals) of the pod's claims put a node; 0 without any.
    pub(super) fn place_after_refusals(&self, node: &str) -> usize {
        let places = self.delayed.iter().map(|it| self.storage.refusals.place(it.claim, node));
        places.max().unwrap_or(0)
    }

    fn space_for(
        &self,
        claim: &PersistentVolumeClaim,
        labels: &BTreeMap<String, String>,
    ) -> Option<&'a CsiStorageCapacity> {
        self.storage.capacities.largest_fitting(claim.class()?, claim.size(), labels)
    }
}

fn usable<'a>(
    storage: &'a Storage,
    pod: &Pod,
    used: &ClaimUse,
) -> Result<&'a Arc<PersistentVolumeClaim>, String> {
    let name = &used.name;
    match storage.claims.get(&Key::namespaced(&pod.meta.namespace, name)) {
        None if used.template.is_some() => Err(format!(
            "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
        )),
        None => Err(format!("persistentvolumeclaim {name:?} not found")),
        Some(claim) if claim.meta.is_deleting() => {
            Err(format!("persistentvolumeclaim {name:?} is being deleted"))
        }
        Some(claim) => used.check_owner(&pod.meta, &claim.meta).map(|()| claim),
    }
}
