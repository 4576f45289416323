//! Empties a namespace that is being deleted, then lets it go.
//!
//! Pods go first, because they use the rest: only when the last is gone, everything else is deleted.
//! Whatever still holds on (a pod's grace, somebody's finalizer) is waited for; its removal wakes
//! the namespace. When nothing is left, the finalizer `kubernetes` is taken off `spec.finalizers`,
//! and the registry removes the namespace.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;

use crate::api::kinds::{EVENT, NAMESPACE, POD};
use crate::api::{Key, Kind, Object};
use crate::client::condition::{Condition, set_condition};
use crate::client::view::Namespace;
use crate::client::{AnyCache, Api, Cache, Context, Controller, Error, Every, Next, Work};
use crate::registry::{DeleteOptions, ListOptions, Part, Propagation};

/// The finalizer that stands for the removal of the content.
const FINALIZER: &str = "kubernetes";

/// See the module's text.
pub(super) struct Namespaces {
    namespaces: Cache<Namespace>,
    content: Arc<Every>,
}

impl Namespaces {
    pub(super) fn new(context: &Context) -> (Self, Work<Key>) {
        let work = Work::default();
        let namespaces: Cache<Namespace> = context.caches.get();
        namespaces.subscribe(super::work_of(&work));
        let (queue, known) = (work.clone(), namespaces.clone());
        let content = Every::follow(context, is_content, move |_, _, old, new| {
            let Some(meta) = new.or(old) else { return };
            let key = Key::cluster(&meta.namespace);
            if known.get(&key).is_some_and(|one| one.meta.is_deleting()) {
                queue.add(key);
            }
        });
        (Self { namespaces, content }, work)
    }
}

/// Kinds whose objects are a namespace's content. Events are left to their own end: they are many
/// and nobody waits for them, so they are deleted at the end and not watched.
fn is_content(kind: &Kind) -> bool {
    kind.namespaced && !kind.strategy().expires()
}

impl Controller for Namespaces {
    type Key = Key;
    const NAME: &'static str = "namespace-controller";

    fn keys(&self) -> Vec<Key> {
        self.namespaces.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(namespace) = self.namespaces.get(key) else { return Ok(Next::Await) };
        if !namespace.meta.is_deleting()
            || !namespace.spec.finalizers.iter().any(|one| one == FINALIZER)
        {
            return Ok(Next::Await);
        }
        // The registry admits nothing new to a namespace that ends, as a compare in the same
        // transaction. What was admitted before is in the caches once they reach its revision.
        let content = self.content.kinds();
        for cache in content.values() {
            cache.wait_for(namespace.meta.revision).await;
        }
        let left = content.iter().map(|(kind, cache)| (kind, cache.keys_in(&key.name).len()));
        let remaining: Vec<(&Kind, usize)> = left.filter(|(_, left)| *left > 0).collect();
        let pods_first = remaining.iter().any(|(kind, _)| *kind == &*POD);
        let mut failures = Vec::new();
        for (kind, _) in &remaining {
            if !pods_first || *kind == &*POD {
                failures.extend(self.delete_all(key, kind, api).await.err());
            }
        }
        let explained = self.explain(&namespace, &remaining, &failures, api).await;
        if remaining.is_empty() {
            self.delete_all(key, &EVENT, api).await?;
            return self.finish(&namespace, api).await;
        }
        failures.pop().map_or(explained, Err).map(|()| Next::Await)
    }
}

impl Namespaces {
    /// Deletes every object of a kind that is not being deleted already.
    async fn delete_all(&self, namespace: &Key, kind: &Kind, api: &Api) -> Result<(), Error> {
        let content = self.content.kinds();
        let Some(cache) = content.get(kind) else {
            return api
                .delete_all(kind, &namespace.name, &options(), &ListOptions::default())
                .await;
        };
        delete_each(kind, &**cache, &cache.keys_in(&namespace.name), api).await
    }

    async fn finish(&self, namespace: &Namespace, api: &Api) -> Result<Next, Error> {
        let uid = &namespace.meta.uid;
        let release = |object: &mut Object| {
            if object.uid() == uid {
                let mut all = object.items("/spec/finalizers").to_vec();
                all.retain(|one| one != FINALIZER);
                object.set("/spec/finalizers", all);
            }
            Ok(())
        };
        match api.modify(&NAMESPACE, &namespace.meta.key(), Part::Finalize, release).await {
            Err(Error::Refused(status)) if status.is_not_found() => Ok(Next::Await),
            done => done.map(|_| Next::Await),
        }
    }

    /// Says on the namespace what still holds it.
    async fn explain(
        &self,
        namespace: &Namespace,
        remaining: &[(&Kind, usize)],
        failures: &[Error],
        api: &Api,
    ) -> Result<(), Error> {
        let mut finalizers: BTreeMap<String, usize> = BTreeMap::new();
        for (kind, cache) in self.content.kinds().iter() {
            if remaining.iter().any(|(one, _)| *one == kind) {
                let metas = cache.keys_in(&namespace.meta.name);
                for meta in metas.iter().filter_map(|key| cache.meta(key)) {
                    for finalizer in meta.finalizers {
                        *finalizers.entry(finalizer).or_insert(0) += 1;
                    }
                }
            }
        }
        let texts = texts(remaining, &finalizers, failures);
        let (uid, now): (&str, Timestamp) = (&namespace.meta.uid, api.now());
        let change = |object: &mut Object| {
            if object.uid() == uid {
                for what in &texts {
                    let (kind, status, reason, message) = what;
                    set_condition(object, Condition { kind, status, reason, message }, now);
                }
            }
            Ok(())
        };
        match api.modify(&NAMESPACE, &namespace.meta.key(), Part::Status, change).await {
            Err(Error::Refused(status)) if status.is_not_found() => Ok(()),
            done => done.map(drop),
        }
    }
}

fn options() -> DeleteOptions {
    DeleteOptions {
        propagation: Some(Propagation::Background),
        // What nobody can read must not outlive its namespace or definition.
        ignore_read_error: true,
        ..DeleteOptions::default()
    }
}

/// Deletes the objects that are not being deleted already. One that is denied holds up no other.
pub(super) async fn delete_each(
    kind: &Kind,
    cache: &dyn AnyCache,
    keys: &[Key],
    api: &Api,
) -> Result<(), Error> {
    let mut outcome = Ok(());
    for key in keys {
        if cache.meta(key).is_some_and(|meta| !meta.is_deleting()) {
            match api.delete(kind, key, &options()).await {
                Err(Error::Refused(status)) if status.code >= 500 => return Err(status.into()),
                done => outcome = outcome.and(done),
            }
        }
    }
    outcome
}

/// Type, status, reason and message.
type Text = (&'static str, &'static str, &'static str, String);

/// The conditions in upstream's words.
fn texts(
    remaining: &[(&Kind, usize)],
    finalizers: &BTreeMap<String, usize>,
    failures: &[Error],
) -> [Text; 5] {
    let fine =
        |kind, reason, message: &str| -> Text { (kind, "False", reason, message.to_owned()) };
    let unless = |fine: Text, reason, head: &str, mut items: Vec<String>| -> Text {
        items.sort();
        let message = format!("{head} remaining: {}", items.join(", "));
        if items.is_empty() { fine } else { (fine.0, "True", reason, message) }
    };
    let content = remaining.iter().map(|(kind, left)| {
        format!("{}.{} has {left} resource instances", kind.plural, kind.group)
    });
    let holding =
        finalizers.iter().map(|(name, left)| format!("{name} in {left} resource instances"));
    [
        fine(
            "NamespaceDeletionDiscoveryFailure",
            "ResourcesDiscovered",
            "All resources successfully discovered",
        ),
        fine(
            "NamespaceDeletionGroupVersionParsingFailure",
            "ParsedGroupVersions",
            "All legacy kube types successfully parsed",
        ),
        unless(
            fine(
                "NamespaceDeletionContentFailure",
                "ContentDeleted",
                "All content successfully deleted, may be waiting on finalization",
            ),
            "ContentDeletionFailed",
            &format!("Failed to delete all resource types, {}", failures.len()),
            failures.iter().map(Error::to_string).collect(),
        ),
        unless(
            fine("NamespaceContentRemaining", "ContentRemoved", "All content successfully removed"),
            "SomeResourcesRemain",
            "Some resources are",
            content.collect(),
        ),
        unless(
            fine(
                "NamespaceFinalizersRemaining",
                "ContentHasNoFinalizers",
                "All content-preserving finalizers finished",
            ),
            "SomeFinalizersRemain",
            "Some content in the namespace has finalizers",
            holding.collect(),
        ),
    ]
}
