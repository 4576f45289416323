//! How a component writes.
//!
//! Every write goes through the [`Backend`](crate::Backend). An [`Api`] also records, for each
//! kind, the latest revision that it wrote, so that the controller loop can wait until the caches
//! have seen those writes (the revision barrier, see `controller.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::condition::{Condition, set_pod_condition};
use super::context::Context;
use super::events::Severity;
use super::view::{ObjectRef, Pod, Typed};
use api::lifecycle::{DeleteOptions, Subresource};
use api::user::Actor;
use api::{Key, Kind, Object, Status};

/// Creates and deletes that all workers of a controller have in flight. A master's own writes pass no
/// flow control, so this is what keeps its batches from delaying nodes' Leases and users.
const IN_FLIGHT_MAX: usize = 96;

/// Why a run of a controller failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The back end refused a read or a write.
    #[error("{0}")]
    Refused(#[from] Status),
    /// A stored object is malformed.
    #[error("{0}")]
    Malformed(String),
}

impl Error {
    /// True for the races of any busy cluster, such as conflicts, which the next run resolves.
    pub fn is_routine(&self) -> bool {
        match self {
            Self::Refused(status) => {
                let mut causes = status.details.iter().flat_map(|details| &details.causes);
                status.is_conflict()
                    || status.is_already_exists()
                    || status.is_not_found()
                    || causes.any(|cause| cause.reason == "NamespaceTerminating")
            }
            Self::Malformed(_) => false,
        }
    }
}

/// The writes of one run.
#[derive(Default)]
struct Writes {
    revisions: Vec<(Kind, i64)>,
    /// Kinds with a write whose outcome is unknown.
    unknown_outcome: BTreeSet<Kind>,
}

/// A component's client, which records its writes for the revision barrier. Clones share the record.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Shared>,
    written: Arc<Mutex<Writes>>,
}

/// The state that all runs of a controller share.
struct Shared {
    context: Context,
    component: &'static str,
    actor: Actor,
    in_flight: Semaphore,
}

impl Api {
    pub(super) fn new(context: Context, component: &'static str) -> Self {
        let actor = Actor::component(component);
        let shared = Shared { context, component, actor, in_flight: Semaphore::new(IN_FLIGHT_MAX) };
        Self { shared: Arc::new(shared), written: Arc::default() }
    }

    /// A copy with no writes recorded.
    pub(super) fn fresh(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), written: Arc::default() }
    }

    /// The component's context.
    pub fn context(&self) -> &Context {
        &self.shared.context
    }

    /// The current time.
    pub fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    /// Records an Event about an object.
    pub fn report(&self, about: &ObjectRef, severity: Severity, reason: &str, message: String) {
        self.context().events.report(self.shared.component, about, severity, reason, message);
    }

    /// Reads an object past the cache; `None` if it does not exist.
    pub async fn get(&self, kind: &Kind, key: &Key) -> Result<Option<Object>, Error> {
        Ok(self.context().backend().find(kind, key).await?)
    }

    /// Creates an object from its JSON.
    #[tasks::boxed]
    pub async fn create(&self, kind: &Kind, object: Value) -> Result<Object, Error> {
        let object = Object::from_value(object)
            .ok_or_else(|| Error::Malformed("an object to create is not a JSON object".into()))?;
        let _permit = self.shared.in_flight.acquire().await;
        let result = self.context().backend().create(self.actor(), kind, object).await;
        self.record_write(kind, result)
    }

    /// Changes an object or a subresource. The change may be called several times; one that leaves the
    /// object as it is writes nothing.
    pub async fn modify(
        &self,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
        change: impl FnMut(&mut Object) -> Result<(), Status> + Send,
    ) -> Result<Object, Error> {
        let result =
            self.context().backend().modify(self.actor(), kind, key, subresource, change).await;
        self.record_write(kind, result)
    }

    /// Changes an object or a subresource if its `resourceVersion` is still that of `seen`; otherwise
    /// fails with a conflict.
    pub async fn update<T: Typed>(
        &self,
        seen: &T,
        subresource: Subresource,
        mut change: impl FnMut(&mut Object) + Send,
    ) -> Result<(), Error> {
        let meta = seen.meta();
        let guarded = |stored: &mut Object| {
            if stored.resource_version() != Some(meta.revision) {
                return Err(Status::modified(T::kind(), &meta.name));
            }
            change(stored);
            Ok(())
        };
        self.modify(T::kind(), &meta.key(), subresource, guarded).await.map(drop)
    }

    /// Sets a condition on a pod that gives the reason for its disruption, then deletes the pod.
    pub async fn disrupt_pod(
        &self,
        pod: &Pod,
        why: Condition<'_>,
        grace: Option<i64>,
    ) -> Result<(), Error> {
        let key = pod.meta.key();
        let now = self.now();
        let change = |object: &mut Object| {
            if object.uid() == pod.meta.uid {
                set_pod_condition(object, why, now);
            }
            Ok(())
        };
        match self.modify(Pod::kind(), &key, Subresource::Status, change).await {
            Err(Error::Refused(status)) if status.is_not_found() => return Ok(()),
            done => done?,
        };

        let mut options = uid_precondition(&pod.meta.uid);
        options.grace_period_seconds = grace;
        self.delete(Pod::kind(), &key, &options).await
    }

    /// Deletes an object. One that is already gone is no error.
    #[tasks::boxed]
    pub async fn delete(
        &self,
        kind: &Kind,
        key: &Key,
        options: &DeleteOptions,
    ) -> Result<(), Error> {
        let _permit = self.shared.in_flight.acquire().await;
        let deleted = self.context().backend().delete(self.actor(), kind, key, options).await;
        match self.record_write(kind, deleted) {
            Err(Error::Refused(status)) if status.is_not_found() => Ok(()),
            done => done.map(drop),
        }
    }

    /// The user that the component writes as.
    pub fn actor(&self) -> &Actor {
        &self.shared.actor
    }

    /// Has the revision barrier wait for a write that may have been applied.
    pub fn record_unknown_outcome(&self, kind: &Kind) {
        self.written.lock().unknown_outcome.insert(kind.clone());
    }

    fn record_write(&self, kind: &Kind, result: Result<Object, Status>) -> Result<Object, Error> {
        match &result {
            Ok(object) => {
                let revision = object.resource_version().unwrap_or(0);
                let revisions = &mut self.written.lock().revisions;
                match revisions.iter_mut().find(|(known, _)| known == kind) {
                    Some((_, latest)) => *latest = revision.max(*latest),
                    None => revisions.push((kind.clone(), revision)),
                }
            }
            // After a time-out or a lost connection the write may still have been applied.
            Err(status) if status.code >= 500 => self.record_unknown_outcome(kind),
            Err(_) => {}
        }
        Ok(result?)
    }

    /// Returns once the caches of this process show everything written through this `Api`.
    #[tasks::boxed]
    pub(super) async fn wait_for_caches(&self) {
        let Writes { revisions, unknown_outcome } = std::mem::take(&mut *self.written.lock());
        let caches = &self.context().caches;
        for (kind, revision) in revisions {
            for cache in caches.running(&kind) {
                cache.wait_for(revision).await;
            }
        }

        if !unknown_outcome.is_empty() {
            // If those writes were applied at all, it was at or before this revision.
            let Some(newest) = self.context().backend().0.newest_revision().await else { return };
            for cache in unknown_outcome.iter().flat_map(|kind| caches.running(kind)) {
                cache.wait_for(newest).await;
            }
        }
    }
}

/// Options that delete only the object with `uid`, not a later one of the same name.
pub fn uid_precondition(uid: &str) -> DeleteOptions {
    let mut options = DeleteOptions::default();
    options.preconditions.uid = Some(uid.to_owned());
    options
}
