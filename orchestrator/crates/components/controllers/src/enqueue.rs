//! Event handlers that map the changes of a cache to work queue keys.

use api::{Key, Kind};
use controller_runtime::selectors::Selecting;
use controller_runtime::view::{Index, Meta, View};
use controller_runtime::{AnyCache, Cache, Change, WorkQueue};

/// An event handler that enqueues the key of each changed object.
pub(super) fn enqueue_object<T: View>(
    work: &WorkQueue<Key>,
) -> impl Fn(&Change<'_, T>) + Send + Sync + 'static {
    let work = work.clone();
    move |change| work.add(change.key.clone())
}

/// An event handler that enqueues each new or updated object that `is_due`.
pub(super) fn enqueue_if<T: View>(
    work: &WorkQueue<Key>,
    is_due: impl Fn(&T) -> bool + Send + Sync + 'static,
) -> impl Fn(&Change<'_, T>) + Send + Sync + 'static {
    let work = work.clone();
    move |change| {
        if change.new.is_some_and(|object| is_due(object)) {
            work.add(change.key.clone());
        }
    }
}

/// The keys for a resync of the same objects as [`enqueue_if`].
pub(super) fn keys_if<T: View>(cache: &Cache<T>, is_due: impl Fn(&T) -> bool) -> Vec<Key> {
    cache.list().iter().filter(|object| is_due(object)).map(|object| object.meta().key()).collect()
}

/// Enqueues the objects that an index finds.
pub(super) fn enqueue_by<T: View>(
    work: &WorkQueue<Key>,
    cache: &Cache<T>,
    index: Index,
    value: &str,
) {
    cache.by(index, value).iter().for_each(|object| work.add(object.meta().key()));
}

/// Enqueues the key of each object that changes in an untyped cache.
pub(super) fn enqueue_changes(cache: &dyn AnyCache, work: &WorkQueue<Key>) {
    let work = work.clone();
    cache.subscribe_meta(Box::new(move |old, new| {
        new.or(old).into_iter().for_each(|meta| work.add(meta.key()));
    }));
}

/// An event handler that enqueues the controller of each changed object, if it is of `kind`. For an
/// orphan it enqueues the owners that may adopt it, which are those of `adopters` that select it.
pub(super) fn enqueue_owner<T: View>(
    work: &WorkQueue<Key>,
    kind: &'static Kind,
    adopters: Selecting,
) -> impl Fn(&Change<'_, T>) + Send + Sync + 'static {
    let work = work.clone();
    move |change| {
        let [old, new] = [change.old, change.new].map(|side| side.map(|object| object.meta()));
        let is_same = old.zip(new).is_some_and(|(old, new)| has_same_membership(old, new));

        // With the same owners and labels, the old side leads to no other key, and an orphan to no
        // new adopter.
        let old = if is_same { None } else { old };
        for meta in old.into_iter().chain(new) {
            if !is_same || meta.controller().is_some() {
                owners_or_adopters(meta, kind, &adopters).into_iter().for_each(|key| work.add(key));
            }
        }
    }
}

/// Whether an update leaves an object with the same owners, and matched by the same selectors.
pub(super) fn has_same_membership(old: &Meta, new: &Meta) -> bool {
    old.uid == new.uid && old.owners == new.owners && old.labels == new.labels
}

/// The key of an object's controller, if that is of `kind`.
pub(super) fn controller_key(object: &Meta, kind: &Kind) -> Option<Key> {
    let owner = object.controller().filter(|owner| owner.kind == kind.kind)?;
    Some(Key::namespaced(&object.namespace, &owner.name))
}

/// An object's controller if that is of `kind`; for an orphan, the `adopters` that select it.
pub(super) fn owners_or_adopters(object: &Meta, kind: &Kind, adopters: &Selecting) -> Vec<Key> {
    match object.controller() {
        Some(_) => Vec::from_iter(controller_key(object, kind)),
        None => adopters.matching(&object.namespace, &object.labels),
    }
}
