//! What a back end implements.

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Map, Value};
use tokio_util::sync::CancellationToken;

use api::lifecycle::{DeleteOptions, Subresource};
use api::rbac::Attributes;
use api::user::Actor;
use api::{Key, Kind, Object, Status, token};
use pki::jwt::SigningKeys;

use super::{Backend, Failure, Record, Scope};
use crate::Caches;
use crate::checkpoint::Checkpoint;

/// The outcome of a call.
pub type Reply<'a, T, E = Status> = BoxFuture<'a, Result<T, E>>;
/// Takes the items of a list or a watch one by one, so that no list is held twice.
pub type Sink<'a, Item = Record> = &'a mut (dyn FnMut(Item) + Send);
/// A change to an object.
pub type Edit<'a> = &'a mut (dyn FnMut(&mut Object) -> Result<(), Status> + Send);
/// A leader's work for one term, which the token ends.
pub type Lead<'a> = Box<dyn FnMut(CancellationToken) -> Reply<'a, (), !> + Send + 'a>;

/// The store or the API, behind a [`Backend`].
pub trait Driver: Send + Sync {
    /// See [`Backend::without_webhooks`].
    fn without_webhooks(&self) -> Backend;

    /// See [`Backend::get`].
    fn get<'a>(&'a self, kind: &'a Kind, key: &'a Key) -> Reply<'a, Object>;

    /// See [`Backend::create`].
    fn create<'a>(&'a self, actor: &'a Actor, kind: &'a Kind, object: Object) -> Reply<'a, Object>;

    /// See [`Backend::modify`] and [`Backend::modify_seen`].
    fn modify<'a>(
        &'a self,
        actor: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        subresource: Subresource,
        seen: Option<Object>,
        change: Edit<'a>,
    ) -> Reply<'a, Object>;

    /// Sets top-level fields to numbers or strings. It needs no permission to read the object.
    fn set_fields<'a>(
        &'a self,
        actor: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        fields: Map<String, Value>,
    ) -> Reply<'a, Object>;

    /// See [`Backend::delete`].
    fn delete<'a>(
        &'a self,
        actor: &'a Actor,
        kind: &'a Kind,
        key: &'a Key,
        options: &'a DeleteOptions,
    ) -> Reply<'a, Object>;

    /// The scope that is read in place of `scope`. Equal ones share a cache.
    fn widen(&self, kind: &Kind, scope: Scope) -> Scope;

    /// Reads every object of a scope at the newest revision, which it returns.
    fn list<'a>(
        &'a self,
        kind: &'a Kind,
        scope: &'a Scope,
        sink: Sink<'a>,
    ) -> Reply<'a, i64, Failure>;

    /// Follows the changes after `revision`.
    fn watch<'a>(
        &'a self,
        kind: &'a Kind,
        scope: &'a Scope,
        revision: i64,
    ) -> Reply<'a, Box<dyn Watch>, Failure>;

    /// Where the lists and the pods' objects are saved for a start without masters.
    fn checkpoint(&self) -> Option<&Checkpoint> {
        None
    }

    /// Whether a watch answers [`Watch::request_progress`]. The API has only periodic bookmarks.
    fn reports_progress(&self) -> bool;

    /// The revision of the last write, if it can be learnt.
    fn newest_revision(&self) -> BoxFuture<'_, Option<i64>>;

    /// See [`Backend::request_token`].
    fn request_token<'a>(
        &'a self,
        keys: &'a SigningKeys,
        account: &'a Key,
        request: &'a token::Request,
    ) -> Reply<'a, (String, Timestamp)>;

    /// See [`Context::review_token`](crate::Context::review_token).
    fn review_token<'a>(
        &'a self,
        keys: &'a SigningKeys,
        token: &'a str,
    ) -> Reply<'a, Option<Actor>>;

    /// See [`Context::review_access`](crate::Context::review_access).
    fn review_access<'a>(
        &'a self,
        caches: &'a Caches,
        user: &'a Actor,
        wanted: &'a Attributes<'a>,
    ) -> Reply<'a, bool>;

    /// See [`Context::lead`](crate::Context::lead).
    fn lead<'a>(
        &'a self,
        component: &'a str,
        identity: Option<&'a str>,
        stop: CancellationToken,
        work: Lead<'a>,
    ) -> Reply<'a, (), !>;
}

/// A running watch.
pub trait Watch: Send + Sync {
    /// Delivers the next changes, maybe none, and returns the revision up to which all are
    /// delivered. `None` after a regular end. Cancel-safe.
    fn next<'a>(&'a mut self, sink: Sink<'a>) -> Reply<'a, Option<i64>, Failure>;

    /// Asks for the newest revision, even if nothing has changed.
    fn request_progress(&mut self) {}
}
