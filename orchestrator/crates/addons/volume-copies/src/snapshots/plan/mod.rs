//! What to do next for each object, decided from the caches.
//!
//! No step depends on what the controller remembers, so it may stop between any two.

mod action;
mod claim;
mod content;
mod fill;
mod snapshot;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use jiff::Timestamp;

pub(crate) use action::{Action, Edit, Job};
use api::Key;
pub(crate) use claim::Source;
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::{Node, PersistentVolume, PersistentVolumeClaim, StorageClass, View};
use controller_runtime::{Cache, Change, Describe};
pub(crate) use fill::Outcome;

use crate::snapshots::directory::{Directory, Owner};
use crate::snapshots::objects::{CLAIM_AS_SOURCE, CLONING, Class, Content, Snapshot};

/// A key of the work queue: the object or directory that a plan is made for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    Snapshot(Key),
    Content(Key),
    /// A claim that is, or was, the source of snapshots or clones.
    Source(Key),
    /// The directory of a new snapshot, or of a claim with a data source.
    Fill(Owner),
}

impl Describe for Item {
    fn describe(&self) -> String {
        match self {
            Self::Snapshot(key) => format!("VolumeSnapshot {key}"),
            Self::Content(key) => format!("VolumeSnapshotContent {key}"),
            Self::Source(key) => format!("PVC {key}"),
            Self::Fill(owner) => format!("the directory of {}", owner.id()),
        }
    }
}

/// The objects that plans read.
#[derive(Clone, Default)]
pub(crate) struct Caches {
    pub(crate) snapshots: Cache<Snapshot>,
    pub(crate) contents: Cache<Content>,
    pub(crate) classes: Cache<Class>,
    pub(crate) claims: Cache<PersistentVolumeClaim>,
    pub(crate) volumes: Cache<PersistentVolume>,
    pub(crate) storage_classes: Cache<StorageClass>,
    pub(crate) nodes: Cache<Node>,
}

/// The caches, with the indexes that lead from an object to those that depend on it.
pub(crate) struct Cluster {
    pub(crate) caches: Caches,
    snapshots_by_claim: KeyIndex<Key>,
    snapshots_by_content: KeyIndex<Key>,
    contents_by_handle: KeyIndex<String>,
    contents_by_node: KeyIndex<String>,
    unbound_claims_by_source: KeyIndex<Source>,
    nodes_by_unfinished: KeyIndex<Owner>,
}

impl Cluster {
    pub(crate) fn new(caches: Caches) -> Self {
        Self {
            snapshots_by_claim: KeyIndex::of(&caches.snapshots, Snapshot::claim),
            snapshots_by_content: KeyIndex::of(&caches.snapshots, |it| Some(it.content())),
            contents_by_handle: KeyIndex::of(&caches.contents, |it| it.handle().map(str::to_owned)),
            contents_by_node: KeyIndex::of(&caches.contents, |it| {
                Some(Directory::of_handle(it.handle()?).ok()?.node)
            }),
            unbound_claims_by_source: KeyIndex::of(&caches.claims, Source::of_unbound),
            nodes_by_unfinished: KeyIndex::of(&caches.nodes, Owner::all_on),
            caches,
        }
    }

    /// The next steps for an item; `copied` is the copy that has just ended for it, if any.
    pub(crate) fn plan(
        &self,
        item: &Item,
        copied: Option<&Outcome>,
        now: Timestamp,
    ) -> Vec<Action> {
        let Caches { snapshots, contents, claims, .. } = &self.caches;
        let actions = match item {
            Item::Snapshot(key) => {
                snapshots.get_well_formed(key).map(|it| snapshot::plan(self, &it, now))
            }
            Item::Content(key) => contents.get(key).map(|it| content::plan(self, &it, now)),
            Item::Source(key) => claims.get(key).map(|it| claim::release(self, &it)),
            Item::Fill(owner) => Some(fill::plan(self, owner, copied, now)),
        };
        actions.unwrap_or_default()
    }

    /// The items of all objects in the caches.
    pub(crate) fn items(&self) -> Vec<Item> {
        let Caches { snapshots, contents, claims, nodes, .. } = &self.caches;
        let mut items = Vec::new();
        items.extend(snapshots.list().iter().flat_map(|it| self.concerned_by_snapshot(it)));
        items.extend(contents.list().iter().flat_map(|it| self.concerned_by_content(it)));
        items.extend(claims.list().iter().flat_map(|it| self.concerned_by_claim(it)));
        items.extend(nodes.list().iter().flat_map(|it| Owner::all_on(it)).map(Item::Fill));
        items
    }

    /// Calls `add` with each item whose plan may have changed.
    pub(crate) fn subscribe(self: &Arc<Self>, add: &Arc<dyn Fn(Item) + Send + Sync>) {
        let caches = &self.caches;
        self.follow(&caches.snapshots, add, |this, change| {
            change.sides().flat_map(|it| this.concerned_by_snapshot(it)).collect()
        });
        self.follow(&caches.contents, add, |this, change| {
            change.sides().flat_map(|it| this.concerned_by_content(it)).collect()
        });
        self.follow(&caches.claims, add, |this, change| {
            change.sides().flat_map(|it| this.concerned_by_claim(it)).collect()
        });
        self.follow(&caches.volumes, add, |this, change| {
            let claims = change.sides().filter_map(|it| this.caches.claims.get(&it.claim()?));
            claims.flat_map(|it| this.concerned_by_claim(&it)).collect()
        });

        self.follow(&caches.nodes, add, |_, change| {
            let [old, new] = [change.old, change.new].map(|it| it.map(|it| Owner::all_on(it)));
            if old == new {
                return Vec::new();
            }
            let owners = change.sides().flat_map(|it| Owner::all_on(it));
            owners.flat_map(Self::concerned_by_owner).collect()
        });
        // A node that joins or leaves changes the readiness of the snapshots on it.
        self.follow(&caches.nodes, add, |this, change| match (change.old, change.new) {
            (Some(node), None) | (None, Some(node)) => {
                this.contents_by_node.get(&node.meta.name).into_iter().map(Item::Content).collect()
            }
            _ => Vec::new(),
        });

        self.follow(&caches.classes, add, |this, _| this.items());
        self.follow(&caches.storage_classes, add, |this, _| this.items());
    }

    /// Calls `add` with the items that are `concerned` by each change in `cache`.
    fn follow<T: View>(
        self: &Arc<Self>,
        cache: &Cache<T>,
        add: &Arc<dyn Fn(Item) + Send + Sync>,
        concerned: fn(&Self, &Change<'_, T>) -> Vec<Item>,
    ) {
        let this = Arc::downgrade(self);
        let add = Arc::clone(add);
        cache.subscribe(move |change| {
            let items = this.upgrade().map(|this| concerned(&this, change));
            items.into_iter().flatten().for_each(&*add);
        });
    }

    fn concerned_by_snapshot(&self, snapshot: &Snapshot) -> Vec<Item> {
        let key = snapshot.meta.key();
        let mut items = self.fills_from(&Source::Snapshot(key.clone()));
        items.extend([Item::Snapshot(key), Item::Content(snapshot.content())]);
        items.push(Item::Fill(Owner::Snapshot(snapshot.meta.uid.clone())));
        items.extend(snapshot.claim().map(Item::Source));
        items
    }

    fn concerned_by_content(&self, content: &Content) -> Vec<Item> {
        let key = content.meta.key();
        let mut items = self.fills_from(&Source::Snapshot(content.snapshot()));
        items.extend(self.snapshots_by_content.get(&key).into_iter().map(Item::Snapshot));
        items.extend(Self::concerned_by_owner(Owner::Snapshot(content.snapshot_uid().to_owned())));
        items.push(Item::Content(key));
        items
    }

    fn concerned_by_claim(&self, claim: &PersistentVolumeClaim) -> Vec<Item> {
        let key = claim.meta.key();
        let mut items = self.fills_from(&Source::Claim(key.clone()));
        for snapshot in self.snapshots_of(&key).iter().filter(|it| !it.is_ready()) {
            items.extend(self.concerned_by_snapshot(snapshot));
        }
        if let Some(source) = Source::of_unbound(claim) {
            items.push(Item::Fill(Owner::Claim(claim.meta.uid.clone())));
            items.push(match source {
                Source::Snapshot(key) => Item::Snapshot(key),
                Source::Claim(key) => Item::Source(key),
            });
        }
        if is_held(claim) {
            items.push(Item::Source(key));
        }
        items
    }

    fn concerned_by_owner(owner: Owner) -> Vec<Item> {
        match &owner {
            Owner::Snapshot(uid) => vec![Item::Content(Content::key_for(uid)), Item::Fill(owner)],
            Owner::Claim(_) => vec![Item::Fill(owner)],
        }
    }

    fn fills_from(&self, source: &Source) -> Vec<Item> {
        let claims = self.unbound_claims_of(source).into_iter();
        claims.map(|claim| Item::Fill(Owner::Claim(claim.meta.uid.clone()))).collect()
    }

    fn snapshots_of(&self, claim: &Key) -> Vec<Arc<Snapshot>> {
        let keys = self.snapshots_by_claim.get(claim);
        keys.iter().filter_map(|key| self.caches.snapshots.get(key)).collect()
    }

    fn unbound_claims_of(&self, source: &Source) -> Vec<Arc<PersistentVolumeClaim>> {
        let keys = self.unbound_claims_by_source.get(source);
        keys.iter().filter_map(|key| self.caches.claims.get(key)).collect()
    }

    /// The node and the path of a directory, if that node exists and keeps volumes.
    fn locate(&self, directory: &Directory) -> Option<(Arc<Node>, PathBuf)> {
        let node = self.caches.nodes.get(&Key::cluster(&directory.node))?;
        directory.path(&node).map(|path| (node, path))
    }

    /// The directories that were begun for an owner, each with its node.
    fn unfinished(&self, owner: &Owner) -> Vec<(Arc<Node>, Directory)> {
        let keys = self.nodes_by_unfinished.get(owner);
        let nodes = keys.iter().filter_map(|key| self.caches.nodes.get(key));
        nodes.filter_map(|node| owner.unfinished_on(&node).map(|it| (node, it))).collect()
    }
}

/// Whether a claim is protected as the source of a snapshot or a clone.
pub(crate) fn is_held(claim: &PersistentVolumeClaim) -> bool {
    claim.meta.has_finalizer(CLAIM_AS_SOURCE) || claim.meta.has_finalizer(CLONING)
}
