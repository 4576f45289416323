//! Removes objects whose owners are gone, and sees owners' deletions through.
//!
//! Ownership is by uid: an owner is *absent* when no object has its uid, even if another took its
//! name. Nothing is removed on the word of a cache alone: an owner that no cache knows is read once
//! more from the store.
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
//! Objects that own each other in a circle would wait for each other for ever. One that waits only
//! for such as wait for it stops waiting.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;

use api::{Key, Kind, Object};
use client::api::exactly;
use client::every::PerKind;
use client::view::{Meta, ObjectRef, Owner};
use client::{AnyCache, Api, Context, Controller, Error, Every, Next, Severity, Work};
use registry::{Part, Propagation};

/// Finalizers by which a deletion asks for something to be done about what the object owns.
const FOREGROUND: &str = "foregroundDeletion";
const ORPHAN: &str = "orphan";
/// The cache of a kind that has just been removed never catches up.
const CACHES_WAIT: Duration = Duration::from_secs(5);
/// Deleted owners that are remembered.
const DELETED_MAX: usize = 4096;

/// See the module's text.
pub(super) struct Garbage {
    kinds: Arc<Every>,
    /// Uids of custom objects that left dependents. Once their definition is gone too, the store
    /// cannot be asked for them.
    deleted: Arc<Mutex<VecDeque<String>>>,
}

/// An object by its kind and its name.
type Node = (Kind, Key);

impl Garbage {
    pub(super) fn new(context: &Context) -> (Self, Work<Node>) {
        let work: Work<Node> = Work::default();
        let deleted = Arc::<Mutex<VecDeque<String>>>::default();
        let (queue, seen, registry) =
            (work.clone(), Arc::clone(&deleted), context.registry.clone());
        // What ends by itself owns nothing and is owned by nothing.
        let collected = |kind: &Kind| !kind.strategy().expires();
        let kinds = Every::follow(context, collected, move |every, kind, old, new| {
            if let Some(meta) = new
                && (!meta.owners.is_empty() || asks_for_work(meta))
            {
                queue.add((kind.clone(), meta.key()));
            }
            if let Some(meta) = new.filter(|new| is_waiting(new) && !old.is_some_and(is_waiting)) {
                let owned = dependents(&every.kinds(), &meta.uid);
                owned.into_iter().for_each(|(kind, meta)| queue.add((kind, meta.key())));
            }
            // Whatever the gone object owned, and whatever waited for it to go.
            let Some(old) = old else { return };
            let all = every.kinds();
            if new.is_none_or(|new| new.uid != old.uid) {
                let left = dependents(&all, &old.uid);
                // The cache of a kind that is no longer served empties without any deletion.
                let is_served =
                    || registry.catalog().now().iter().any(|it| it.storage == kind.storage);
                if !left.is_empty() && kind.strategy().custom().is_some() && is_served() {
                    let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
                    seen.push_front(old.uid.clone());
                    seen.truncate(DELETED_MAX);
                }
                left.into_iter().for_each(|(kind, meta)| queue.add((kind, meta.key())));
            }
            if new.is_none_or(|new| new.uid != old.uid || new.owners != old.owners) {
                for owner in old.owners.iter().filter(|owner| owner.block_owner_deletion) {
                    if let Some((kind, _)) = place_of(&all, owner) {
                        queue.add((kind.clone(), key_of(kind, owner, old)));
                    }
                }
            }
        });
        (Self { kinds, deleted }, work)
    }
}

/// Its deletion waits for this controller.
fn asks_for_work(meta: &Meta) -> bool {
    meta.is_deleting() && (meta.has_finalizer(FOREGROUND) || meta.has_finalizer(ORPHAN))
}

/// It is being deleted in the foreground.
fn is_waiting(meta: &Meta) -> bool {
    meta.is_deleting() && meta.has_finalizer(FOREGROUND)
}

fn dependents(kinds: &PerKind, uid: &str) -> Vec<(Kind, Meta)> {
    let owned = |(kind, cache): (&Kind, &Arc<dyn AnyCache>)| {
        let kind = kind.clone();
        cache.owned_by(uid).into_iter().map(move |meta| (kind.clone(), meta))
    };
    kinds.iter().flat_map(owned).collect()
}

/// The kind of an owner, whatever version its reference names.
fn place_of<'a>(kinds: &'a PerKind, owner: &Owner) -> Option<(&'a Kind, &'a Arc<dyn AnyCache>)> {
    let group = owner.api_version.rsplit_once('/').map_or("", |(group, _)| group);
    kinds.iter().find(|(kind, _)| kind.kind == owner.kind && kind.group == group)
}

/// The name of an owner of `meta`: in its own namespace, or cluster-wide.
fn key_of(kind: &Kind, owner: &Owner, meta: &Meta) -> Key {
    if kind.namespaced {
        Key::namespaced(&meta.namespace, &owner.name)
    } else {
        Key::cluster(&owner.name)
    }
}

impl Controller for Garbage {
    type Key = Node;
    const NAME: &'static str = "generic-garbage-collector";

    fn keys(&self) -> Vec<Node> {
        let mut nodes = Vec::new();
        for (kind, cache) in self.kinds.kinds().iter() {
            let concerned = |key: &Key| {
                cache.meta(key).is_some_and(|meta| !meta.owners.is_empty() || asks_for_work(&meta))
            };
            nodes.extend(cache.keys().into_iter().filter(concerned).map(|key| (kind.clone(), key)));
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
        if asks_for_work(&meta) {
            // A dependent that its cache does not show yet would be collected instead of orphaned.
            let fresh = join_all(all.values().map(|cache| cache.wait_for(meta.revision)));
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

/// What is known of an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// It is there.
    Present,
    /// It is there, and being deleted in the foreground.
    Waiting,
    /// It is gone.
    Absent,
}

/// What becomes of an object with owners.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Keep,
    /// Drop the references to these uids.
    Drop(Vec<String>),
    Delete(Option<Propagation>),
}

/// The policy. `has_dependents` is whether the object itself owns something.
fn judge(meta: &Meta, owners: &[(String, State)], has_dependents: bool) -> Verdict {
    let with = |state: State| {
        let those = owners.iter().filter(move |(_, one)| *one == state);
        those.map(|(uid, _)| uid.clone()).collect::<Vec<_>>()
    };
    let (present, waiting, absent) =
        (with(State::Present), with(State::Waiting), with(State::Absent));
    if !present.is_empty() {
        let lost: Vec<String> = absent.into_iter().chain(waiting).collect();
        return if lost.is_empty() { Verdict::Keep } else { Verdict::Drop(lost) };
    }
    if !waiting.is_empty() && has_dependents {
        // The owner waits for the whole tree below it.
        return Verdict::Delete(Some(Propagation::Foreground));
    }
    Verdict::Delete(if meta.has_finalizer(ORPHAN) {
        Some(Propagation::Orphan)
    } else if meta.has_finalizer(FOREGROUND) {
        Some(Propagation::Foreground)
    } else {
        Some(Propagation::Background)
    })
}

impl Garbage {
    /// Removes an object without owners, or its references to absent ones.
    async fn collect(&self, kind: &Kind, meta: &Meta, api: &Api) -> Result<(), Error> {
        let mut owners = Vec::new();
        for owner in &meta.owners {
            self.warn_of_namespace(kind, meta, owner, api);
            owners.push((owner.uid.clone(), self.state(owner, meta, api).await?));
        }
        let has_dependents = !dependents(&self.kinds.kinds(), &meta.uid).is_empty();
        match judge(meta, &owners, has_dependents) {
            Verdict::Keep => Ok(()),
            Verdict::Drop(lost) => drop_owners(kind, meta, &lost, api).await,
            Verdict::Delete(propagation) => {
                let mut options = exactly(&meta.uid);
                options.propagation = propagation;
                // If anybody changed it since, its owners may have changed.
                options.preconditions.resource_version = Some(meta.revision.to_string());
                api.delete(kind, &meta.key(), &options).await
            }
        }
    }

    /// An owner in another namespace counts as absent, which would otherwise go unexplained.
    fn warn_of_namespace(&self, kind: &Kind, meta: &Meta, owner: &Owner, api: &Api) {
        let (all, namespace) = (self.kinds.kinds(), &meta.namespace);
        let Some((_, cache)) = place_of(&all, owner) else { return };
        if cache.namespace_of(&owner.uid).is_some_and(|own| !own.is_empty() && own != *namespace) {
            let Owner { api_version, name, uid, .. } = owner;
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

    async fn state(&self, owner: &Owner, meta: &Meta, api: &Api) -> Result<State, Error> {
        let all = self.kinds.kinds();
        let Some((kind, cache)) = place_of(&all, owner) else {
            // Kinds that are not served here are somebody else's to collect.
            let deleted = self.deleted.lock().unwrap_or_else(PoisonError::into_inner);
            return Ok(if deleted.contains(&owner.uid) { State::Absent } else { State::Present });
        };
        if kind.namespaced && meta.namespace.is_empty() {
            // A reference that Kubernetes' rules do not allow; acting on it could only do harm.
            return Ok(State::Present);
        }
        let key = key_of(kind, owner, meta);
        let waits = |deleting: bool, foreground: bool| {
            if deleting && foreground { State::Waiting } else { State::Present }
        };
        if let Some(known) = cache.meta(&key).filter(|known| known.uid == owner.uid) {
            return Ok(waits(known.is_deleting(), known.has_finalizer(FOREGROUND)));
        }
        let live = api.get(kind, &key).await?;
        Ok(match live.filter(|live| live.uid() == owner.uid) {
            Some(live) => waits(live.is_deleting(), live.has_finalizer(FOREGROUND)),
            None => State::Absent,
        })
    }

    /// Frees what the object owns, then the object.
    async fn orphan(&self, kind: &Kind, meta: &Meta, api: &Api) -> Result<(), Error> {
        for (of, owned) in dependents(&self.kinds.kinds(), &meta.uid) {
            drop_owners(&of, &owned, std::slice::from_ref(&meta.uid), api).await?;
        }
        take_off(kind, meta, ORPHAN, api).await
    }

    /// Lets the object go when nothing that blocks it is left.
    async fn foreground(&self, kind: &Kind, meta: &Meta, api: &Api) -> Result<(), Error> {
        let all = self.kinds.kinds();
        let blockers_of = |one: &Meta| blockers(&one.uid, dependents(&all, &one.uid));
        if blockers_of(meta).iter().all(|one| waits_for(one, &meta.uid, &blockers_of)) {
            return take_off(kind, meta, FOREGROUND, api).await;
        }
        Ok(())
    }
}

/// Those of an object's dependents that its deletion in the foreground waits for.
fn blockers(uid: &str, dependents: Vec<(Kind, Meta)>) -> Vec<Meta> {
    let blocks = |meta: &Meta| {
        meta.owners.iter().any(|owner| owner.uid == uid && owner.block_owner_deletion)
    };
    dependents.into_iter().map(|(_, meta)| meta).filter(blocks).collect()
}

/// Whether an object waits, itself or by others, for the one with `uid`.
fn waits_for(one: &Meta, uid: &str, blockers_of: &dyn Fn(&Meta) -> Vec<Meta>) -> bool {
    let mut seen = BTreeSet::from([one.uid.clone()]);
    let mut left = vec![one.clone()];
    while let Some(one) = left.pop() {
        if !is_waiting(&one) {
            continue;
        }
        for next in blockers_of(&one) {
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
    let change = |object: &mut Object| {
        if object.uid() == meta.uid {
            let mut owners = object.items("/metadata/ownerReferences").to_vec();
            owners.retain(|one| {
                let uid = one.get("uid").and_then(Value::as_str).unwrap_or_default();
                !uids.iter().any(|lost| lost == uid)
            });
            if owners.is_empty() {
                object.remove("/metadata/ownerReferences");
            } else {
                object.set("/metadata/ownerReferences", owners);
            }
        }
        Ok(())
    };
    tolerant(api.modify(kind, &meta.key(), Part::Main, change).await)
}

/// Takes a finalizer off an object.
pub(super) async fn take_off(
    kind: &Kind,
    meta: &Meta,
    finalizer: &str,
    api: &Api,
) -> Result<(), Error> {
    let change = |object: &mut Object| {
        if object.uid() == meta.uid {
            object.remove_finalizer(finalizer);
        }
        Ok(())
    };
    tolerant(api.modify(kind, &meta.key(), Part::Main, change).await)
}

/// An object that went meanwhile needs nothing any more.
fn tolerant(done: Result<Object, Error>) -> Result<(), Error> {
    match done {
        Err(Error::Refused(status)) if status.is_not_found() => Ok(()),
        done => done.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(owners: &[(&str, State)], finalizers: &[&str], has_dependents: bool) -> Verdict {
        let meta = Meta {
            finalizers: finalizers.iter().map(|&one| one.to_owned()).collect(),
            ..Meta::default()
        };
        let owners: Vec<_> =
            owners.iter().map(|(uid, state)| ((*uid).to_owned(), *state)).collect();
        judge(&meta, &owners, has_dependents)
    }

    #[test]
    fn one_present_owner_keeps_an_object() {
        use State::{Absent, Present, Waiting};
        assert_eq!(verdict(&[("a", Present)], &[], true), Verdict::Keep);
        assert_eq!(
            verdict(&[("a", Present), ("b", Absent), ("c", Waiting)], &[], false),
            Verdict::Drop(vec!["b".into(), "c".into()]),
        );
    }

    #[test]
    fn without_owners_it_goes_the_way_it_was_asked_to() {
        use Propagation::{Background, Foreground, Orphan};
        use State::{Absent, Waiting};
        let deletes = |how| Verdict::Delete(Some(how));
        assert_eq!(verdict(&[("a", Absent)], &[], true), deletes(Background));
        assert_eq!(verdict(&[("a", Absent)], &[ORPHAN], false), deletes(Orphan));
        assert_eq!(verdict(&[("a", Absent)], &[FOREGROUND], false), deletes(Foreground));
        assert_eq!(verdict(&[("a", Waiting)], &[], false), deletes(Background));
        assert_eq!(verdict(&[("a", Waiting), ("b", Absent)], &[], true), deletes(Foreground));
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
