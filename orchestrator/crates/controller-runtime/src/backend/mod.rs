//! The seam between components and the cluster's state, with its two back ends.
//!
//! ```text
//!  Api · Recorder · Reflector ──▶ Backend ─┬─▶ registry ──▶ store     with a store credential
//!                                          └─▶ HTTPS ──▶ API server   on a node that has joined
//! ```
//!
//! Both give the same objects, revisions and errors, so a component cannot tell which one it has.
//! They differ in who may do what: the store trusts the component and the user that it names, the
//! API server trusts only the node's certificate.

mod identity;
mod remote;
mod stored;

use bytes::Bytes;
use serde_json::{Map, Value};

use api::{Key, Kind, Object, Status};
use registry::{Actor, DeleteOptions, Registry, Subresource, WriteOptions, codec};
use remote::Remote;
use store_client::StoreError;

/// Reads and writes objects, in the store or through the API. Cheap to clone.
#[derive(Clone)]
pub struct Backend(Route);

#[derive(Clone)]
enum Route {
    Store(Registry),
    Api(Remote),
}

/// The objects of a kind that a list or a watch covers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Scope {
    /// All of them.
    All,
    /// All of them, with at least the fields that any node may read.
    Summaries,
    /// Those of a namespace.
    Namespace(String),
    /// At least those whose `spec.nodeName` is this node; of pods, only those.
    Node(String),
    /// One object.
    Named(Key),
}

/// One object of a list, or one change of a watch.
#[derive(Debug)]
#[non_exhaustive]
pub struct Record {
    /// The object's name.
    pub key: Key,
    /// The revision of its last write, or of its deletion.
    pub revision: i64,
    /// The object in its stored form; `None` if it was deleted.
    pub value: Option<Bytes>,
}

impl Record {
    /// The object; `None` if it was deleted.
    pub fn object(&self) -> Option<Result<Object, Status>> {
        self.value.as_ref().map(|value| codec::decode_bytes(value, self.revision))
    }
}

/// Why a list or a watch has ended.
#[derive(Debug, thiserror::Error)]
#[error("{status}")]
#[non_exhaustive]
pub struct Failure {
    /// The error.
    pub status: Status,
    /// The credentials or the configuration are wrong, so another attempt would fail too.
    pub permanent: bool,
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self { status, permanent: false }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let permanent = matches!(error, StoreError::Denied(_) | StoreError::Config(_));
        Self { status: codec::store_error(&error), permanent }
    }
}

/// Takes the records of a list or a watch one by one, so that no list is held twice.
pub(crate) type Sink<'a> = &'a mut (dyn FnMut(Record) + Send);
type Edit<'a> = &'a mut (dyn FnMut(&mut Object) -> Result<(), Status> + Send);

impl Backend {
    pub(crate) fn store(registry: Registry) -> Self {
        Self(Route::Store(registry))
    }

    /// One that makes requests of the API.
    pub fn api(client: component_client::Client) -> Self {
        Self(Route::Api(Remote(client)))
    }

    /// A handle whose writes skip admission webhooks, where that is up to the writer.
    #[must_use]
    pub fn without_webhooks(&self) -> Self {
        match &self.0 {
            Route::Store(registry) => Self::store(registry.admitted()),
            Route::Api(_) => self.clone(),
        }
    }

    /// One object as it is now.
    #[tasks::boxed]
    pub async fn get(&self, kind: &Kind, key: &Key) -> Result<Object, Status> {
        match &self.0 {
            Route::Store(registry) => registry.get(kind, key).await,
            Route::Api(remote) => remote.get(kind, key).await,
        }
    }

    /// One object as it is now, if it is there. For a node, an object that has nothing to do with
    /// it is not there: the node authorizer does not say whether it exists.
    pub async fn find(&self, kind: &Kind, key: &Key) -> Result<Option<Object>, Status> {
        match self.get(kind, key).await {
            Err(status) if status.is_not_found() || remote::is_unrelated(&status) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Creates an object.
    #[tasks::boxed]
    pub async fn create(
        &self,
        actor: &Actor,
        kind: &Kind,
        object: Object,
    ) -> Result<Object, Status> {
        match &self.0 {
            Route::Store(registry) => {
                registry.create(actor, kind, object, &WriteOptions::default()).await
            }
            Route::Api(remote) => remote.create(kind, object).await,
        }
    }

    /// Changes a part of an object. The change is repeated after a conflict; one that leaves the
    /// object as it is writes nothing.
    pub async fn modify(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        part: Subresource,
        mut change: impl FnMut(&mut Object) -> Result<(), Status> + Send,
    ) -> Result<Object, Status> {
        match &self.0 {
            Route::Store(registry) => registry.modify(actor, kind, key, part, change).await,
            Route::Api(remote) => remote.modify(kind, key, part, &mut change).await,
        }
    }

    /// [`Self::modify`] for a caller that has `seen` the object and knows that it must change.
    /// Through the API that takes one request instead of two, unless another has written since.
    pub async fn modify_seen(
        &self,
        actor: &Actor,
        kind: &Kind,
        mut seen: Object,
        part: Subresource,
        mut change: impl FnMut(&mut Object) -> Result<(), Status> + Send,
    ) -> Result<Object, Status> {
        let key = seen.key();
        if let Route::Api(remote) = &self.0 {
            change(&mut seen)?;
            match remote.update(kind, seen, part).await {
                Err(status) if status.is_conflict() => {}
                written => return written,
            }
        }
        self.modify(actor, kind, &key, part, change).await
    }

    /// Sets top-level fields to numbers or strings. Unlike [`Self::modify`], it needs no permission
    /// to read the object.
    pub(crate) async fn set_fields(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        fields: Map<String, Value>,
    ) -> Result<Object, Status> {
        match &self.0 {
            Route::Store(registry) => {
                let set = |object: &mut Object| {
                    object.fields_mut().extend(fields.clone());
                    Ok(())
                };
                registry.modify(actor, kind, key, Subresource::Main, set).await
            }
            Route::Api(remote) => remote.merge_patch(kind, key, fields.into()).await,
        }
    }

    /// Deletes an object, and returns its last state.
    #[tasks::boxed]
    pub async fn delete(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        options: &DeleteOptions,
    ) -> Result<Object, Status> {
        match &self.0 {
            Route::Store(registry) => {
                Ok(registry.delete(actor, kind, key, options).await?.into_object())
            }
            Route::Api(remote) => remote.delete(kind, key, options).await,
        }
    }

    /// The scope that is read in place of `scope`. Equal ones share a cache.
    pub(crate) fn widen(&self, kind: &Kind, scope: Scope) -> Scope {
        match &self.0 {
            Route::Store(_) => stored::widen(kind, scope),
            Route::Api(_) => scope,
        }
    }

    /// Whether a watch answers [`Watch::request_progress`]. The API has only periodic bookmarks.
    pub(crate) fn reports_progress(&self) -> bool {
        matches!(self.0, Route::Store(_))
    }

    /// Reads every object of a scope at the newest revision, which it returns.
    #[tasks::boxed]
    pub(crate) async fn list<'s>(
        &self,
        kind: &'s Kind,
        scope: &'s Scope,
        sink: Sink<'s>,
    ) -> Result<i64, Failure> {
        match &self.0 {
            Route::Store(registry) => Ok(stored::list(registry.store(), kind, scope, sink).await?),
            Route::Api(remote) => Ok(remote.list(kind, scope, sink).await?),
        }
    }

    /// Follows the changes after `revision`.
    #[tasks::boxed]
    pub(crate) async fn watch(
        &self,
        kind: &Kind,
        scope: &Scope,
        revision: i64,
    ) -> Result<Watch, Failure> {
        Ok(match &self.0 {
            Route::Store(registry) => {
                Watch::Store(stored::Watch::start(registry.store(), kind, scope, revision).await?)
            }
            Route::Api(remote) => Watch::Api(remote.watch(kind, scope, revision).await?),
        })
    }
}

/// A running watch.
pub(crate) enum Watch {
    Store(stored::Watch),
    Api(remote::Watch),
}

impl Watch {
    /// Delivers the next changes, maybe none, and returns the revision up to which all are
    /// delivered. `None` after a regular end. Cancel-safe.
    pub(crate) async fn next(&mut self, sink: Sink<'_>) -> Result<Option<i64>, Failure> {
        match self {
            Self::Store(watch) => Ok(watch.next(sink).await?),
            Self::Api(watch) => Ok(watch.next(sink).await?),
        }
    }

    /// Asks for the newest revision, even if nothing has changed.
    pub(crate) fn request_progress(&mut self) {
        if let Self::Store(watch) = self {
            watch.request_progress();
        }
    }
}
