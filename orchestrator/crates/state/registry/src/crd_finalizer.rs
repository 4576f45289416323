//! Deletes the objects of a terminating CustomResourceDefinition, then removes its finalizer.
//!
//! Every API server does this, without an election, as upstream. So one server may still be at work
//! when another has finished and a client has created the definition anew. The new objects are safe:
//! the definition's uid is checked after each page of objects is read, and each delete has a
//! precondition that only the object in that page meets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};

use super::custom::set;
use super::{Actor, DeleteOptions, Deleted, Propagation, Registry, Subresource, codec, key};
use api::kinds::custom::{FINALIZER, kinds_of};
use api::kinds::{self, CUSTOM_RESOURCE_DEFINITION};
use api::{Key, Kind, Object, Status};
use base::backoff::Backoff;
use object_model::kind::custom::in_version;
use store_client::{Entry, Range};

/// The author of the deletions in history, which thus shows them as the work of a controller.
const ACCOUNT: &str = "customresourcedefinition-controller";
/// Definitions whose objects are read and deleted at once.
const SWEEPS_MAX: usize = 4;
/// Objects that one sweep reads and deletes at once.
const PAGE_OBJECTS: i64 = 64;
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// The longest pause between two looks at an object that waits for its finalizers.
const POLL_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest pause between two sweeps.
const SWEEP_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Owns one task for each terminating definition.
#[derive(Debug)]
pub(super) struct CrdFinalizer {
    tasks: JoinSet<()>,
    by_uid: BTreeMap<String, AbortHandle>,
    sweeps: Arc<Semaphore>,
}

impl CrdFinalizer {
    pub(super) fn new() -> Self {
        let sweeps = Arc::new(Semaphore::new(SWEEPS_MAX));
        Self { tasks: JoinSet::new(), by_uid: BTreeMap::new(), sweeps }
    }

    /// Starts to finalize a terminating definition, unless that is under way.
    pub(super) fn start_if_due(
        &mut self,
        registry: &Registry,
        definition: &Object,
        was_served: bool,
    ) {
        while self.tasks.try_join_next().is_some() {}
        self.by_uid.retain(|_, task| !task.is_finished());
        if !is_due(definition) || self.by_uid.contains_key(definition.uid()) {
            return;
        }

        let kind = if was_served { kinds_of(definition).into_iter().next() } else { None };
        let cleanup = Cleanup {
            registry: registry.clone(),
            actor: Actor::component(ACCOUNT),
            definition: definition.key(),
            uid: definition.uid().to_owned(),
            kind: kind.filter(|kind| !overlaps_built_in(kind)),
        };
        let task = self.tasks.spawn(Box::pin(cleanup.run(Arc::clone(&self.sweeps))));
        self.by_uid.insert(definition.uid().to_owned(), task);
    }
}

fn is_due(definition: &Object) -> bool {
    definition.is_deleting() && definition.has_finalizer(FINALIZER)
}

/// Whether the keys of a custom kind are those of a built-in kind, whose objects must stay.
fn overlaps_built_in(kind: &Kind) -> bool {
    kinds::built_in().any(|built_in| built_in.storage == kind.storage)
}

/// The finalization of one definition.
struct Cleanup {
    registry: Registry,
    actor: Actor,
    definition: Key,
    uid: String,
    /// The storage version; `None` if the definition has no objects of its own.
    kind: Option<Kind>,
}

/// The result of one pass over the objects. Of several objects, the greatest result counts.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Sweep {
    /// No object is left for this definition.
    Finished,
    /// Objects were deleted. The next pass finds those that a lagging server has created meanwhile.
    Repeat,
    /// The object under this key of the store waits for its finalizers.
    Held(String),
}

impl Cleanup {
    async fn run(self, sweeps: Arc<Semaphore>) {
        let mut retries = Backoff::new(PAUSE_FIRST, SWEEP_PAUSE_MAX);
        let mut polls = Backoff::new(PAUSE_FIRST, POLL_PAUSE_MAX);
        loop {
            let permit = sweeps.acquire().await;
            let swept = Box::pin(self.sweep_and_report()).await;
            drop(permit);

            match swept {
                Ok(Sweep::Finished) => return,
                Ok(Sweep::Repeat) => {}
                Ok(Sweep::Held(path)) => {
                    let removal = Box::pin(self.wait_for_removal(&path, &mut polls));
                    let _ = tokio::time::timeout(SWEEP_PAUSE_MAX, removal).await;
                }
                Err(error) => {
                    let key = &self.definition;
                    logging::warn!(%error, %key, "cannot finalize a CustomResourceDefinition");
                    retries.wait().await;
                }
            }
        }
    }

    /// Polls one key, which costs the same however many objects are left.
    async fn wait_for_removal(&self, path: &str, polls: &mut Backoff) {
        let probe = Range { count_only: true, ..Range::key(path.to_owned()) };
        loop {
            polls.wait().await;
            if self.registry.store().range(&probe).await.is_ok_and(|found| found.count == 0) {
                return;
            }
        }
    }

    /// Sweeps once, and writes the result to the definition.
    async fn sweep_and_report(&self) -> Result<Sweep, Status> {
        let swept = Box::pin(self.sweep()).await;
        let (status, reason, message) = match &swept {
            Ok(Sweep::Repeat) => return Ok(Sweep::Repeat),
            Ok(Sweep::Finished) => {
                ("False", "InstanceDeletionCompleted", "removed all instances".to_owned())
            }
            Ok(Sweep::Held(_)) => (
                "True",
                "InstanceDeletionInProgress",
                "CustomResource deletion is in progress".to_owned(),
            ),
            Err(error) => {
                ("True", "InstanceDeletionFailed", format!("could not issue all deletes: {error}"))
            }
        };

        let is_finished = matches!(swept, Ok(Sweep::Finished));
        let report = |definition: &mut Object| {
            if self.applies_to(definition) {
                set(definition, ["Terminating", status, reason, &message], super::now());
                if is_finished {
                    definition.remove_finalizer(FINALIZER);
                }
            }
            Ok(())
        };
        let kind = &*CUSTOM_RESOURCE_DEFINITION;
        let key = &self.definition;
        match self.registry.modify(&self.actor, kind, key, Subresource::Status, report).await {
            Err(error) if !error.is_not_found() => Err(error),
            Ok(_) | Err(_) => swept,
        }
    }

    fn applies_to(&self, definition: &Object) -> bool {
        definition.uid() == self.uid && is_due(definition)
    }

    /// Deletes all objects. It reads the store, because a list would skip unreadable objects and
    /// need the conversion webhook, which is often uninstalled together with the definition.
    async fn sweep(&self) -> Result<Sweep, Status> {
        let Some(kind) = &self.kind else { return Ok(Sweep::Finished) };
        let mut range = Range { limit: PAGE_OBJECTS, ..Range::prefix(key::prefix(kind, None)) };
        let mut swept = Sweep::Finished;
        let mut failure = None;

        loop {
            let page = self.registry.store().range(&range).await;
            let page = page.map_err(|error| codec::store_error(&error))?;
            let Some(last) = page.entries.last() else { return failure.map_or(Ok(swept), Err) };
            range.key = [&last.key[..], b"\0".as_slice()].concat().into();

            let current = self.registry.find(&CUSTOM_RESOURCE_DEFINITION, &self.definition).await?;
            if !current.is_some_and(|definition| self.applies_to(&definition)) {
                return Ok(Sweep::Finished);
            }

            // One object that cannot be deleted does not keep the others.
            let deletions: Vec<_> =
                page.entries.iter().map(|entry| self.delete(kind, entry)).collect();
            for deleted in join_all(deletions).await {
                match deleted {
                    Ok(result) => swept = swept.max(result),
                    Err(error) => failure = Some(error),
                }
            }
        }
    }

    /// Deletes one object. As upstream, no admission webhook or policy is asked.
    async fn delete(&self, kind: &Kind, entry: &Entry) -> Result<Sweep, Status> {
        let Some(name) = key::parse(kind, &entry.key) else { return Ok(Sweep::Finished) };
        let held = Sweep::Held(key::object(kind, &name));
        let mut options = DeleteOptions {
            propagation: Some(Propagation::Background),
            ignore_read_error: true,
            ..DeleteOptions::default()
        };

        // In the version in which it is stored, the object needs no conversion.
        let stored_version = match codec::decode(entry) {
            Ok(object) if object.is_deleting() && object.finalizers().next().is_some() => {
                return Ok(held);
            }
            Ok(object) => {
                options.preconditions.uid = Some(object.uid().to_owned());
                in_version(kind, object.api_version())
            }
            Err(_) => {
                options.preconditions.resource_version = Some(entry.mod_revision.to_string());
                None
            }
        };

        let kind = stored_version.as_ref().unwrap_or(kind);
        let registry = self.registry.admitted();
        match registry.delete(&self.actor, kind, &name, &options).await {
            Ok(Deleted::Waiting(_)) => Ok(held),
            Err(error) if !error.is_not_found() => Err(error),
            Ok(Deleted::Gone(_)) | Err(_) => Ok(Sweep::Repeat),
        }
    }
}
