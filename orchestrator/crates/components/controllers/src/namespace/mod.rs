//! The namespace controller: deletes the content of a terminating namespace, then finalizes it.
//!
//! Pods are deleted first, because they use the other objects; the rest follows once the last pod
//! is gone. The controller waits for grace periods and finalizers, and each deletion requeues the
//! namespace. When it is empty, including the [`aggregated`] groups, the finalizer `kubernetes` is
//! removed from `spec.finalizers`, and the registry deletes the namespace.

mod aggregated;
mod remains;

use std::sync::Arc;

use tokio::time::Instant;

use self::aggregated::RemoteServices;
use self::remains::RemainingContent;
use super::apiserver::Client;
use super::catch_up::CatchUp;
use super::{Config, parallel};
use crate::throttle::Throttle;
use crate::write;
use api::kinds::{EVENT, NAMESPACE, POD};
use api::{Key, Kind, Object};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::view::{Meta, Namespace, Pod};
use controller_runtime::{AnyCache, Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context, MetadataInformers};
use registry::{DeleteOptions, ListOptions, Propagation, Subresource};

/// The finalizer that stands for the removal of the content.
const FINALIZER: &str = "kubernetes";

/// Reconciles terminating namespaces.
pub(super) struct NamespaceController {
    namespaces: Cache<Namespace>,
    content: Arc<MetadataInformers>,
    pods: Cache<Pod>,
    catch_up: CatchUp,
    services: RemoteServices,
    client: Client,
    /// Spaces the counts of terminating pods in the conditions.
    status_writes: Throttle,
}

impl NamespaceController {
    pub(super) fn new(context: &Context, config: Config) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let namespaces: Cache<Namespace> = context.caches.get();
        let queue = work.clone();
        namespaces.subscribe(move |change| {
            // Ignore status updates: an error message that differs each time would cause a hot
            // loop.
            let [old, new] = [change.old, change.new].map(|side| {
                side.filter(|namespace| needs_finalization(namespace))
                    .map(|namespace| &namespace.meta.uid)
            });
            if old != new {
                queue.add(change.key.clone());
            }
        });
        let queue = work.clone();
        let cached = namespaces.clone();
        let content = MetadataInformers::follow(context, is_content, move |_, _, old, new| {
            if old.zip(new).is_some_and(|(old, new)| is_same_content(old, new)) {
                return;
            }
            let Some(meta) = new.or(old) else { return };
            let key = Key::cluster(&meta.namespace);
            if cached.get(&key).is_some_and(|namespace| namespace.meta.is_deleting()) {
                queue.add(key);
            }
        });
        let this = Self {
            namespaces,
            content,
            pods: context.caches.get(),
            catch_up: CatchUp::default(),
            services: RemoteServices::new(context),
            client: Client::new(config, Self::NAME),
            status_writes: Throttle::default(),
        };
        (this, work)
    }
}

/// Whether an update of an object changes nothing for the deletion of its namespace. Labels and
/// annotations count, because an admission policy may protect an object by them.
fn is_same_content(old: &Meta, new: &Meta) -> bool {
    (old.is_deleting(), &old.finalizers) == (new.is_deleting(), &new.finalizers)
        && (&old.labels, &old.annotations) == (&new.labels, &new.annotations)
}

/// Whether the namespace is terminating and waits for this controller.
fn needs_finalization(namespace: &Namespace) -> bool {
    namespace.meta.is_deleting()
        && namespace.spec.finalizers.iter().any(|finalizer| finalizer == FINALIZER)
}

/// Whether a kind counts as namespace content. Events do not: they are many and block nothing, so
/// they are not watched and are deleted last.
fn is_content(kind: &Kind) -> bool {
    kind.namespaced && !kind.delete_strategy().has_ttl()
}

impl Controller<Api> for NamespaceController {
    type Key = Key;
    const NAME: &'static str = "namespace-controller";

    fn keys(&self) -> Vec<Key> {
        self.namespaces.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(namespace) =
            self.namespaces.get(key).filter(|namespace| needs_finalization(namespace))
        else {
            return Ok(Next::Await);
        };
        // While an extension server is slow, the namespace may be finalized by hand and recreated.
        tokio::select! {
            biased;
            () = self.gone(&namespace) => Ok(Next::Await),
            next = self.delete_content(&namespace, api) => next,
        }
    }
}

impl NamespaceController {
    async fn gone(&self, namespace: &Namespace) {
        let key = namespace.meta.key();
        let mut steps = self.namespaces.revisions();
        while self.namespaces.get(&key).is_some_and(|now| now.meta.uid == namespace.meta.uid) {
            steps.changed().await.expect("the cache holds the sender");
        }
    }

    async fn delete_content(&self, namespace: &Namespace, api: &Api) -> Result<Next, Error> {
        // The registry admits no new object to a terminating namespace, by a compare in the same
        // transaction. So caches that have reached the namespace's revision hold all its content.
        let name = &namespace.meta.name;
        let content = self.content.kinds();
        self.pods.wait_for(namespace.meta.revision).await;
        let pods = self.pods.in_namespace(name);
        let has_pods = !pods.is_empty();
        if !has_pods {
            self.catch_up.wait_for(&content, namespace.meta.revision).await;
        } else if let Some(wait) = self.status_writes.left(&namespace.meta.uid, Instant::now())
            && pods.iter().all(|pod| pod.meta.is_deleting())
        {
            return Ok(Next::After(wait));
        }
        let mut remains = RemainingContent::default();
        let mut outcome = Ok(());
        let mut live = vec![(&*POD, remains.survey(&POD, pods.iter().map(|pod| &pod.meta)))];
        drop(pods);
        for (kind, cache) in content.iter() {
            if kind != &*POD {
                let objects = cache.keys_in(name).into_iter().filter_map(|key| cache.meta(&key));
                let keys = remains.survey(kind, objects);
                live.extend((!has_pods).then_some((kind, keys)));
            }
        }
        live.retain(|(_, keys)| !keys.is_empty());
        for (kind, keys) in &live {
            if let Err(error) = delete_each(kind, &*content[*kind], keys, api).await {
                remains.failures.push(error.to_string());
                outcome = Err(error);
            }
        }
        if !live.is_empty() && outcome.is_ok() {
            // The deletions requeue the namespace, and only that run knows what remains.
            return Ok(Next::Await);
        }
        let next = if has_pods {
            Next::Await
        } else {
            let client = &self.client;
            let meta = &namespace.meta;
            let services = self.services.as_of(meta.revision, api).await?;
            Box::pin(aggregated::delete_content(client, api, &services, meta, &mut remains)).await
        };
        update_conditions(namespace, &remains, api).await?;
        self.status_writes.start(&namespace.meta.uid, Instant::now());
        if has_pods || !remains.is_empty() || next != Next::Await {
            return outcome.map(|()| next);
        }
        api.delete_all(&EVENT, name, &options(), &ListOptions::default()).await?;
        finalize(namespace, api).await.map(|()| Next::Await)
    }
}

/// Removes the `kubernetes` finalizer.
async fn finalize(namespace: &Namespace, api: &Api) -> Result<(), Error> {
    let release = |object: &mut Object| {
        let mut all = object.items("/spec/finalizers").to_vec();
        all.retain(|finalizer| finalizer != FINALIZER);
        object.set("/spec/finalizers", all);
    };
    let written =
        write::edit(&NAMESPACE, &namespace.meta, Subresource::Finalize, &release, api).await;
    write::ignore_not_found(written)
}

/// Reports in the namespace's conditions what still blocks its deletion.
async fn update_conditions(
    namespace: &Namespace,
    remains: &RemainingContent,
    api: &Api,
) -> Result<(), Error> {
    let texts = remains.conditions();
    let now = api.now();
    let set_conditions = |object: &mut Object| {
        for (kind, status, reason, message) in &texts {
            set_condition(object, Condition { kind, status, reason, message }, now);
        }
    };
    write::status(namespace, &set_conditions, api).await
}

fn options() -> DeleteOptions {
    DeleteOptions {
        propagation: Some(Propagation::Background),
        // An unreadable object must not outlive its namespace.
        ignore_read_error: true,
        ..DeleteOptions::default()
    }
}

/// Deletes the objects that are not terminating yet. A denied deletion does not block the others.
async fn delete_each(
    kind: &Kind,
    cache: &dyn AnyCache,
    keys: &[Key],
    api: &Api,
) -> Result<(), Error> {
    let options = &options();
    parallel::each(keys, |key| async move {
        // The garbage collector may have been faster.
        if cache.meta(key).is_some_and(|meta| !meta.is_deleting()) {
            api.delete(kind, key, options).await?;
        }
        Ok(())
    })
    .await
}
