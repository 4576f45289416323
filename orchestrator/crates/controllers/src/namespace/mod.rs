//! Empties a namespace that is being deleted, then lets it go.
//!
//! Pods go first, because they use the rest: only when the last is gone, everything else is deleted.
//! Whatever still holds on (a pod's grace, somebody's finalizer) is waited for; its removal wakes
//! the namespace. When nothing is left, the finalizer `kubernetes` is taken off `spec.finalizers`,
//! and the registry removes the namespace. The objects of [`aggregated`] groups count too.

mod aggregated;
mod remains;

use std::sync::Arc;

use self::remains::Remains;
use super::Config;
use super::apiserver::Client;
use api::kinds::{EVENT, NAMESPACE, POD};
use api::{Key, Kind, Object};
use client::condition::{Condition, set_condition};
use client::view::Namespace;
use client::{AnyCache, Api, Cache, Context, Controller, Error, Every, Next, Work};
use registry::{DeleteOptions, ListOptions, Part, Propagation};

/// The finalizer that stands for the removal of the content.
const FINALIZER: &str = "kubernetes";

/// See the module's text.
pub(super) struct Namespaces {
    namespaces: Cache<Namespace>,
    content: Arc<Every>,
    client: Client,
}

impl Namespaces {
    pub(super) fn new(context: &Context, config: Config) -> (Self, Work<Key>) {
        let work = Work::default();
        let namespaces: Cache<Namespace> = context.caches.get();
        let queue = work.clone();
        namespaces.subscribe(move |change| {
            // Not for a new status: an error whose words differ each time would never let it rest.
            let [old, new] = [change.old, change.new]
                .map(|side| side.filter(|one| awaits_emptying(one)).map(|one| &one.meta.uid));
            if old != new {
                queue.add(change.key.clone());
            }
        });
        let (queue, known) = (work.clone(), namespaces.clone());
        let content = Every::follow(context, is_content, move |_, _, old, new| {
            let Some(meta) = new.or(old) else { return };
            let key = Key::cluster(&meta.namespace);
            if known.get(&key).is_some_and(|one| one.meta.is_deleting()) {
                queue.add(key);
            }
        });
        (Self { namespaces, content, client: Client::new(config, Self::NAME) }, work)
    }
}

/// Its deletion waits for this controller.
fn awaits_emptying(namespace: &Namespace) -> bool {
    namespace.meta.is_deleting() && namespace.spec.finalizers.iter().any(|one| one == FINALIZER)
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
        let Some(namespace) = self.namespaces.get(key).filter(|one| awaits_emptying(one)) else {
            return Ok(Next::Await);
        };
        // An extension server may take so long that somebody lets the namespace go and makes it anew.
        tokio::select! {
            biased;
            () = self.gone(&namespace) => Ok(Next::Await),
            next = self.empty(&namespace, api) => next,
        }
    }
}

impl Namespaces {
    async fn gone(&self, namespace: &Namespace) {
        let (key, mut steps) = (namespace.meta.key(), self.namespaces.revisions());
        while self.namespaces.get(&key).is_some_and(|now| now.meta.uid == namespace.meta.uid) {
            steps.changed().await.expect("the cache holds the sender");
        }
    }

    async fn empty(&self, namespace: &Namespace, api: &Api) -> Result<Next, Error> {
        // The registry admits nothing new to a namespace that ends, as a compare in the same
        // transaction. What was admitted before is in the caches once they reach its revision.
        let (name, content) = (&namespace.meta.name, self.content.kinds());
        for cache in content.values() {
            cache.wait_for(namespace.meta.revision).await;
        }
        let has_pods = content.get(&*POD).is_some_and(|pods| !pods.keys_in(name).is_empty());
        let (mut remains, mut outcome) = (Remains::default(), Ok(()));
        for (kind, cache) in content.iter() {
            let keys = cache.keys_in(name);
            for meta in keys.iter().filter_map(|key| cache.meta(key)) {
                remains.count(&kind.plural, &kind.group, meta.finalizers);
            }
            if (!has_pods || kind == &*POD)
                && let Err(error) = delete_each(kind, &**cache, &keys, api).await
            {
                remains.failures.push(error.to_string());
                outcome = Err(error);
            }
        }
        let next = if has_pods {
            Next::Await
        } else {
            Box::pin(aggregated::empty(&self.client, api, &namespace.meta, &mut remains)).await?
        };
        explain(namespace, &remains, api).await?;
        if has_pods || !remains.is_empty() || next != Next::Await {
            return outcome.map(|()| next);
        }
        api.delete_all(&EVENT, name, &options(), &ListOptions::default()).await?;
        finish(namespace, api).await.map(|()| Next::Await)
    }
}

/// Takes the finalizer off.
async fn finish(namespace: &Namespace, api: &Api) -> Result<(), Error> {
    let release = |object: &mut Object| {
        let mut all = object.items("/spec/finalizers").to_vec();
        all.retain(|one| one != FINALIZER);
        object.set("/spec/finalizers", all);
    };
    change(namespace, Part::Finalize, release, api).await
}

/// Says on the namespace what still holds it.
async fn explain(namespace: &Namespace, remains: &Remains, api: &Api) -> Result<(), Error> {
    let (texts, now) = (remains.conditions(), api.now());
    let tell = |object: &mut Object| {
        for (kind, status, reason, message) in &texts {
            set_condition(object, Condition { kind, status, reason, message }, now);
        }
    };
    change(namespace, Part::Status, tell, api).await
}

/// Changes a namespace, unless it is gone or another has its name.
async fn change(
    namespace: &Namespace,
    part: Part,
    edit: impl Fn(&mut Object) + Send + Sync,
    api: &Api,
) -> Result<(), Error> {
    let guarded = |object: &mut Object| {
        if object.uid() == namespace.meta.uid {
            edit(object);
        }
        Ok(())
    };
    match api.modify(&NAMESPACE, &namespace.meta.key(), part, guarded).await {
        Err(Error::Refused(status)) if status.is_not_found() => Ok(()),
        done => done.map(drop),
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
