//! The garbage collector: deletes objects whose owners are gone, and completes foreground and
//! orphaning deletions.
//!
//! Ownership is by UID: an owner is *absent* when no object has its UID, even if another object
//! took its name. A cache miss alone never causes a deletion: the owner is first looked up in the
//! store.
//!
//! ```text
//! an object with owners          all absent                 → delete it
//!                                some absent, some there    → drop the absent references
//!                                rest waits in foreground   → delete it in foreground
//! being deleted, orphan          → drop its reference from all it owns, take the finalizer off
//! being deleted, foreground      → delete what it owns; when nothing that blocks is left, take
//!                                  the finalizer off
//! ```
//!
//! Ownership cycles would block foreground deletion for ever. To break them, an object stops
//! waiting when all its blocking dependents are in turn waiting for it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::catch_up::CatchUp;
use super::parallel;
use crate::write;
use api::kinds::POD;
use api::{Key, Kind, Object};
use controller_runtime::view::{Meta, ObjectRef, OwnerReference, Pod};
use controller_runtime::{AnyCache, Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::metadata_informers::PerKind;
use master_runtime::{Api, Context, MetadataInformers};
use registry::{Propagation, Subresource};

/// The finalizers of the propagation policies `Foreground` and `Orphan`.
const FOREGROUND: &str = "foregroundDeletion";
const ORPHAN: &str = "orphan";
/// Bounds the wait for caches: that of a kind that was just removed never catches up.
const CACHES_WAIT: Duration = Duration::from_secs(5);
/// How many deleted owners are remembered.
const DELETED_MAX: usize = 4096;

/// Follows owner references across all kinds.
pub(super) struct GarbageCollector {
    kinds: Arc<MetadataInformers>,
    /// Custom objects that had dependents when they left their cache, with their UIDs. Once their
    /// definition is gone, only the kind that is kept here tells where the store would have them.
    deleted: Arc<Mutex<VecDeque<(Node, String)>>>,
    /// Owners that the store was found not to have, with their UIDs. One read serves all dependents.
    absent: Mutex<BTreeSet<(Node, String)>>,
    /// Whether the first resync has begun. Until then, owners look absent only because their caches
    /// are still empty.
    is_started: Arc<AtomicBool>,
    pods: Cache<Pod>,
    catch_up: CatchUp,
}

/// An object by its kind and its name.
type Node = (Kind, Key);

impl GarbageCollector {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Node>) {
        let work: WorkQueue<Node> = WorkQueue::default();
        let deleted = Arc::<Mutex<VecDeque<(Node, String)>>>::default();
        let queue = work.clone();
        let seen = Arc::clone(&deleted);
        let is_started = Arc::<AtomicBool>::default();
        let started = Arc::clone(&is_started);
        // Kinds that expire by themselves have neither owners nor dependents.
        let collected = |kind: &Kind| !kind.delete_strategy().has_ttl();
        let kinds = MetadataInformers::follow(context, collected, move |every, kind, old, new| {
            let has_same_owners = old
                .zip(new)
                .is_some_and(|(old, new)| old.uid == new.uid && old.owners == new.owners);
            if has_same_owners && !new.is_some_and(has_gc_finalizer) {
                return;
            }
            let all = every.kinds();
            if let Some(meta) = new
                && started.load(Ordering::SeqCst)
                && (has_gc_finalizer(meta) || !has_solid_owners(&all, meta))
            {
                queue.add((kind.clone(), meta.key()));
            }
            if let Some(meta) = new.filter(|new| {
                is_deleting_dependents(new) && !old.is_some_and(is_deleting_dependents)
            }) {
                let owned = dependents(&all, &meta.uid);
                owned.into_iter().for_each(|(kind, meta)| queue.add((kind, meta.key())));
            }
            // Enqueue the dependents of a deleted object, and the owners that it blocked.
            let Some(old) = old else { return };
            if new.is_none_or(|new| new.uid != old.uid) {
                let left = dependents(&all, &old.uid);
                if !left.is_empty() && kind.scheme().custom_resource().is_some() {
                    let mut seen = seen.lock();
                    seen.push_front(((kind.clone(), old.key()), old.uid.clone()));
                    seen.truncate(DELETED_MAX);
                }
                left.into_iter().for_each(|(kind, meta)| queue.add((kind, meta.key())));
            }
            if !has_same_owners {
                for owner in old.owners.iter().filter(|owner| owner.block_owner_deletion) {
                    if let Some((kind, key)) = cached_owner(&all, owner, old, has_gc_finalizer) {
                        queue.add((kind.clone(), key));
                    }
                }
            }
        });
        let pods = context.caches.get();
        let absent = Mutex::default();
        let catch_up = CatchUp::default();
        (Self { kinds, deleted, absent, is_started, pods, catch_up }, work)
    }
}

/// An owner of `meta`, if its cache has it and it meets a condition.
fn cached_owner<'a>(
    kinds: &'a PerKind,
    owner: &OwnerReference,
    meta: &Meta,
    condition: fn(&Meta) -> bool,
) -> Option<(&'a Kind, Key)> {
    let (kind, cache) = owner_kind(kinds, owner)?;
    let key = key_of(kind, owner, meta);
    cache.has(&key, &|cached| cached.uid == owner.uid && condition(cached)).then_some((kind, key))
}

/// Whether all owners exist and none is deleted in the foreground. Such an object needs no
/// reconcile: the deletion of an owner will enqueue it.
fn has_solid_owners(kinds: &PerKind, meta: &Meta) -> bool {
    meta.owners.iter().all(|owner| {
        cached_owner(kinds, owner, meta, |owner| !is_deleting_dependents(owner)).is_some()
    })
}

/// Whether the object is terminating and waits for the garbage collector.
fn has_gc_finalizer(meta: &Meta) -> bool {
    meta.is_deleting() && (meta.has_finalizer(FOREGROUND) || meta.has_finalizer(ORPHAN))
}

/// Whether the object is being deleted in the foreground.
fn is_deleting_dependents(meta: &Meta) -> bool {
    meta.is_deleting() && meta.has_finalizer(FOREGROUND)
}

fn dependents(kinds: &PerKind, uid: &str) -> Vec<(Kind, Meta)> {
    let mut all = Vec::new();
    for (kind, cache) in kinds.iter() {
        for meta in cache.owned_by(uid) {
            all.push((kind.clone(), meta));
        }
    }
    all
}

/// The kind of an owner, whatever version its reference names.
fn owner_kind<'a>(
    kinds: &'a PerKind,
    owner: &OwnerReference,
) -> Option<(&'a Kind, &'a Arc<dyn AnyCache>)> {
    let group = owner.api_version.rsplit_once('/').map_or("", |(group, _)| group);
    kinds.iter().find(|(kind, _)| kind.kind == owner.kind && kind.group == group)
}

/// The name of an owner of `meta`: in its own namespace, or cluster-wide.
fn key_of(kind: &Kind, owner: &OwnerReference, meta: &Meta) -> Key {
    if kind.namespaced {
        Key::namespaced(&meta.namespace, &owner.name)
    } else {
        Key::cluster(&owner.name)
    }
}

impl Controller<Api> for GarbageCollector {
    type Key = Node;
    const NAME: &'static str = "generic-garbage-collector";

    fn keys(&self) -> Vec<Node> {
        self.is_started.store(true, Ordering::SeqCst);
        let all = self.kinds.kinds();
        let mut nodes = Vec::new();
        let is_due = |meta: &Meta| has_gc_finalizer(meta) || !has_solid_owners(&all, meta);
        for (kind, cache) in all.iter().filter(|(kind, _)| *kind != &*POD) {
            let due = cache.keys().into_iter().filter(|key| cache.has(key, &is_due));
            nodes.extend(due.map(|key| (kind.clone(), key)));
        }
        // Most objects are pods, and those of one owner are neighbours by name.
        let are_siblings = |one: &Arc<Pod>, other: &Arc<Pod>| {
            one.meta.namespace == other.meta.namespace && one.meta.owners == other.meta.owners
        };
        for siblings in self.pods.list().chunk_by(are_siblings) {
            let is_solid = has_solid_owners(&all, &siblings[0].meta);
            let due = siblings.iter().filter(|pod| !is_solid || has_gc_finalizer(&pod.meta));
            nodes.extend(due.map(|pod| (POD.clone(), pod.meta.key())));
        }
        nodes
    }

    async fn reconcile(&self, (kind, key): &Node, api: &Api) -> Result<Next, Error> {
        let all = self.kinds.kinds();
        // A write under an earlier schema would prune the fields that were added since.
        let served = all.iter().find(|(now, _)| now.storage == kind.storage);
        let Some((kind, meta)) = served.and_then(|(kind, cache)| Some((kind, cache.meta(key)?)))
        else {
            return Ok(Next::Await);
        };
        if has_gc_finalizer(&meta) {
            // A dependent that its cache does not show yet would be collected instead of orphaned.
            let fresh = self.catch_up.wait_for(&all, meta.revision);
            if tokio::time::timeout(CACHES_WAIT, fresh).await.is_err() {
                return Ok(Next::After(Duration::ZERO));
            }
        }
        if meta.is_deleting() {
            if meta.has_finalizer(ORPHAN) {
                self.orphan(kind, &meta, api).await?;
            } else if meta.has_finalizer(FOREGROUND) {
                self.foreground(kind, &meta, api).await?;
            }
            return Ok(Next::Await);
        }
        if !meta.owners.is_empty() {
            self.collect(kind, &meta, api).await?;
        }
        Ok(Next::Await)
    }
}

/// The state of the owner that a reference names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OwnerState {
    /// The owner exists.
    Present,
    /// The owner is being deleted in the foreground.
    WaitingForDependents,
    /// The owner is gone.
    Absent,
}

/// The action for an object with owner references.
#[derive(Debug, PartialEq, Eq)]
enum Action {
    Keep,
    /// Drop the references to these uids.
    Drop(Vec<String>),
    Delete(Option<Propagation>),
}

/// Decides by the states of the owners. `has_dependents` is whether the object is an owner itself.
fn decide(meta: &Meta, owners: &[(String, OwnerState)], has_dependents: bool) -> Action {
    let with = |state: OwnerState| {
        let those = owners.iter().filter(move |(_, own)| *own == state);
        those.map(|(uid, _)| uid.clone()).collect::<Vec<_>>()
    };
    let present = with(OwnerState::Present);
    let waiting = with(OwnerState::WaitingForDependents);
    let absent = with(OwnerState::Absent);
    if !present.is_empty() {
        let lost: Vec<String> = absent.into_iter().chain(waiting).collect();
        return if lost.is_empty() { Action::Keep } else { Action::Drop(lost) };
    }
    if !waiting.is_empty() && has_dependents {
        // The owner waits for the whole tree below it.
        return Action::Delete(Some(Propagation::Foreground));
    }
    Action::Delete(if meta.has_finalizer(ORPHAN) {
        Some(Propagation::Orphan)
    } else if meta.has_finalizer(FOREGROUND) {
        Some(Propagation::Foreground)
    } else {
        Some(Propagation::Background)
    })
}

impl GarbageCollector {
    /// Deletes an object whose owners are all gone, or drops its dangling references.
    async fn collect(&self, kind: &Kind, meta: &Meta, api: &Api) -> Result<(), Error> {
        let mut owners = Vec::new();
        for owner in &meta.owners {
            self.warn_of_namespace(kind, meta, owner, api);
            owners.push((owner.uid.clone(), self.state(owner, meta, api).await?));
        }
        let has_dependents = !dependents(&self.kinds.kinds(), &meta.uid).is_empty();
        match decide(meta, &owners, has_dependents) {
            Action::Keep => Ok(()),
            Action::Drop(lost) => drop_owners(kind, meta, &lost, api).await,
            Action::Delete(propagation) => {
                // An update since the cached version may have changed the owners.
                let mut options = write::if_unchanged(meta);
                options.propagation = propagation;
                api.delete(kind, &meta.key(), &options).await
            }
        }
    }

    /// An owner in another namespace counts as absent, which would otherwise go unexplained.
    fn warn_of_namespace(&self, kind: &Kind, meta: &Meta, owner: &OwnerReference, api: &Api) {
        let all = self.kinds.kinds();
        let namespace = &meta.namespace;
        let Some((_, cache)) = owner_kind(&all, owner) else { return };
        if cache.namespace_of(&owner.uid).is_some_and(|own| !own.is_empty() && own != *namespace) {
            let OwnerReference { api_version, name, uid, .. } = owner;
            let message = format!(
                "ownerRef [{api_version}/{}, namespace: {namespace}, name: {name}, uid: {uid}] \
                 does not exist in namespace {namespace:?}",
                owner.kind
            );
            let about = ObjectRef {
                kind: kind.clone(),
                key: meta.key(),
                uid: meta.uid.clone(),
                revision: 0,
            };
            api.report(&about, Severity::Warning, "OwnerRefInvalidNamespace", message);
        }
    }

    /// An owner whose kind is not served counts as present, unless it was cached and the store no
    /// longer has it. A cache empties when its definition goes, whether or not the objects were
    /// deleted, and it may not have seen their deletion by then.
    async fn state_of_unserved(
        &self,
        owner: &OwnerReference,
        api: &Api,
    ) -> Result<OwnerState, Error> {
        let known = self.deleted.lock().iter().find(|(_, uid)| *uid == owner.uid).cloned();
        let Some(((kind, key), uid)) = known else { return Ok(OwnerState::Present) };

        let is_stored = api.get(&kind, &key).await?.is_some_and(|live| live.uid() == uid);
        Ok(if is_stored { OwnerState::Present } else { OwnerState::Absent })
    }

    async fn state(
        &self,
        owner: &OwnerReference,
        meta: &Meta,
        api: &Api,
    ) -> Result<OwnerState, Error> {
        let all = self.kinds.kinds();
        let Some((kind, cache)) = owner_kind(&all, owner) else {
            return self.state_of_unserved(owner, api).await;
        };
        if kind.namespaced && meta.namespace.is_empty() {
            // A cluster-scoped object cannot have a namespaced owner: never act on such a
            // reference.
            return Ok(OwnerState::Present);
        }
        let key = key_of(kind, owner, meta);
        let waits = |deleting: bool, foreground: bool| {
            if deleting && foreground {
                OwnerState::WaitingForDependents
            } else {
                OwnerState::Present
            }
        };
        if let Some(cached) = cache.meta(&key).filter(|cached| cached.uid == owner.uid) {
            return Ok(waits(cached.is_deleting(), cached.has_finalizer(FOREGROUND)));
        }
        let identity = ((kind.clone(), key.clone()), owner.uid.clone());
        if self.absent.lock().contains(&identity) {
            return Ok(OwnerState::Absent);
        }
        if let Some(live) = api.get(kind, &key).await?.filter(|live| live.uid() == owner.uid) {
            return Ok(waits(live.is_deleting(), live.has_finalizer(FOREGROUND)));
        }
        let mut absent = self.absent.lock();
        if absent.len() >= DELETED_MAX {
            absent.clear();
        }
        absent.insert(identity);
        Ok(OwnerState::Absent)
    }

    /// Removes the object's reference from its dependents, then its `orphan` finalizer.
    async fn orphan(&self, kind: &Kind, meta: &Meta, api: &Api) -> Result<(), Error> {
        let all = dependents(&self.kinds.kinds(), &meta.uid);
        let uid = std::slice::from_ref(&meta.uid);
        parallel::each(&all, |(kind, owned)| drop_owners(kind, owned, uid, api)).await?;
        write::remove_finalizer(kind, meta, ORPHAN, api).await
    }

    /// Removes the `foregroundDeletion` finalizer once no dependent blocks the deletion.
    async fn foreground(&self, kind: &Kind, meta: &Meta, api: &Api) -> Result<(), Error> {
        let all = self.kinds.kinds();
        let blockers_of = |owner: &Meta| blockers(&owner.uid, dependents(&all, &owner.uid));
        if blockers_of(meta).iter().all(|blocker| waits_for(blocker, &meta.uid, &blockers_of)) {
            return write::remove_finalizer(kind, meta, FOREGROUND, api).await;
        }
        Ok(())
    }
}

/// The dependents whose reference to `uid` has `blockOwnerDeletion`.
fn blockers(uid: &str, dependents: Vec<(Kind, Meta)>) -> Vec<Meta> {
    let blocks = |meta: &Meta| {
        meta.owners.iter().any(|owner| owner.uid == uid && owner.block_owner_deletion)
    };
    dependents.into_iter().map(|(_, meta)| meta).filter(blocks).collect()
}

/// Whether the foreground deletion of `object` waits, directly or transitively, for the object `uid`.
fn waits_for(object: &Meta, uid: &str, blockers_of: &dyn Fn(&Meta) -> Vec<Meta>) -> bool {
    let mut seen = BTreeSet::from([object.uid.clone()]);
    let mut left = vec![object.clone()];
    while let Some(object) = left.pop() {
        if !is_deleting_dependents(&object) {
            continue;
        }
        for next in blockers_of(&object) {
            if next.uid == uid {
                return true;
            }
            if seen.insert(next.uid.clone()) {
                left.push(next);
            }
        }
    }
    false
}

async fn drop_owners(kind: &Kind, meta: &Meta, uids: &[String], api: &Api) -> Result<(), Error> {
    let uids = Vec::from_iter(uids.iter().map(String::as_str));
    let change = |stored: &mut Object| write::replace_owners(stored, &uids, None);
    write::ignore_not_found(write::edit(kind, meta, Subresource::Main, &change, api).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(owners: &[(&str, OwnerState)], finalizers: &[&str], has_dependents: bool) -> Action {
        let meta = Meta {
            finalizers: finalizers.iter().map(|&one| one.to_owned()).collect(),
            ..Meta::default()
        };
        let owners: Vec<_> =
            owners.iter().map(|(uid, state)| ((*uid).to_owned(), *state)).collect();
        decide(&meta, &owners, has_dependents)
    }

    #[test]
    fn one_present_owner_keeps_an_object() {
        use OwnerState::{Absent, Present, WaitingForDependents};
        assert_eq!(verdict(&[("a", Present)], &[], true), Action::Keep);
        assert_eq!(
            verdict(&[("a", Present), ("b", Absent), ("c", WaitingForDependents)], &[], false),
            Action::Drop(vec!["b".into(), "c".into()]),
        );
    }

    #[test]
    fn without_owners_it_goes_the_way_it_was_asked_to() {
        use OwnerState::{Absent, WaitingForDependents};
        use Propagation::{Background, Foreground, Orphan};
        let deletes = |how| Action::Delete(Some(how));
        assert_eq!(verdict(&[("a", Absent)], &[], true), deletes(Background));
        assert_eq!(verdict(&[("a", Absent)], &[ORPHAN], false), deletes(Orphan));
        assert_eq!(verdict(&[("a", Absent)], &[FOREGROUND], false), deletes(Foreground));
        assert_eq!(verdict(&[("a", WaitingForDependents)], &[], false), deletes(Background));
        assert_eq!(
            verdict(&[("a", WaitingForDependents), ("b", Absent)], &[], true),
            deletes(Foreground)
        );
    }

    #[test]
    fn a_circle_is_found_and_a_chain_is_none() {
        let waiting = |uid: &str| Meta {
            uid: uid.into(),
            finalizers: vec![FOREGROUND.into()],
            deleted: Some(jiff::Timestamp::UNIX_EPOCH),
            ..Meta::default()
        };
        let running = |uid: &str| Meta { uid: uid.into(), ..Meta::default() };
        // a waits for b, b for c and d, c for a.
        let blockers_of = |one: &Meta| match one.uid.as_str() {
            "a" => vec![waiting("b")],
            "b" => vec![waiting("c"), running("d")],
            "c" => vec![waiting("a")],
            "self" => vec![waiting("self")],
            _ => Vec::new(),
        };
        assert!(waits_for(&waiting("b"), "a", &blockers_of));
        assert!(waits_for(&waiting("self"), "self", &blockers_of));
        assert!(!waits_for(&waiting("b"), "e", &blockers_of));
        assert!(!waits_for(&running("b"), "a", &blockers_of), "it does not wait yet");
    }
}
