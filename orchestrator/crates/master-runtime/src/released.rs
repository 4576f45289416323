//! Released methods, which the facade cannot add to these types. Most only repeat what `Deref`
//! gives, because a path such as `Context::token` does not follow it.

use jiff::Timestamp;
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{Api, Context};
use api::lifecycle::{DeleteOptions, Subresource};
use api::rbac::Attributes;
use api::user::Actor;
use api::{Key, Kind, Object, Status};
use controller_runtime::condition::Condition;
use controller_runtime::view::{ObjectRef, Typed, released::Pod};
use controller_runtime::{Backend, Error, Severity};
use pki::jwt::SigningKeys;
use registry::Registry;
use store_client::Store;
use tasks::Tasks;

impl Context {
    /// The former name of [`Self::with_leader_election`].
    #[deprecated(note = "renamed to `with_leader_election`")]
    #[must_use]
    pub fn among_others(self, identity: &str) -> Self {
        self.with_leader_election(identity)
    }

    /// A context that reads and writes through the API. Every use of its registry fails.
    pub fn over_api(client: component_client::Client, tasks: &Tasks, root: &Tasks) -> Self {
        let registry = Registry::new(Store::absent(), registry::Config::default());
        Self::around(controller_runtime::Context::over_api(client, tasks, root), registry)
    }

    /// See [`controller_runtime::Context::backend`].
    pub fn backend(&self) -> &Backend {
        self.plain.backend()
    }

    /// See [`controller_runtime::Context::clock_jumps`].
    pub fn clock_jumps(&self) -> watch::Receiver<()> {
        self.plain.clock_jumps()
    }

    /// See [`controller_runtime::Context::metrics`].
    pub fn metrics(&self) -> &metrics::Registry {
        self.plain.metrics()
    }

    /// See [`controller_runtime::Context::token`].
    pub fn token(&self) -> CancellationToken {
        self.plain.token()
    }

    /// See [`controller_runtime::Context::review_token`].
    #[tasks::boxed]
    pub async fn review_token(
        &self,
        keys: &SigningKeys,
        token: &str,
    ) -> Result<Option<Actor>, Status> {
        self.plain.review_token(keys, token).await
    }

    /// See [`controller_runtime::Context::review_access`].
    #[tasks::boxed]
    pub async fn review_access<'s>(
        &self,
        user: &'s Actor,
        wanted: &'s Attributes<'s>,
    ) -> Result<bool, Status> {
        self.plain.review_access(user, wanted).await
    }
}

impl Api {
    /// See [`controller_runtime::Api::now`].
    pub fn now(&self) -> Timestamp {
        self.plain.now()
    }

    /// See [`controller_runtime::Api::report`].
    pub fn report(&self, about: &ObjectRef, severity: Severity, reason: &str, message: String) {
        self.plain.report(about, severity, reason, message);
    }

    /// See [`controller_runtime::Api::get`].
    pub async fn get(&self, kind: &Kind, key: &Key) -> Result<Option<Object>, Error> {
        self.plain.get(kind, key).await
    }

    /// See [`controller_runtime::Api::create`].
    #[tasks::boxed]
    pub async fn create(&self, kind: &Kind, object: Value) -> Result<Object, Error> {
        self.plain.create(kind, object).await
    }

    /// See [`controller_runtime::Api::modify`].
    pub async fn modify(
        &self,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
        change: impl FnMut(&mut Object) -> Result<(), Status> + Send,
    ) -> Result<Object, Error> {
        self.plain.modify(kind, key, subresource, change).await
    }

    /// See [`controller_runtime::Api::update`].
    pub async fn update<T: Typed>(
        &self,
        seen: &T,
        subresource: Subresource,
        change: impl FnMut(&mut Object) + Send,
    ) -> Result<(), Error> {
        self.plain.update(seen, subresource, change).await
    }

    /// See [`controller_runtime::Api::disrupt_pod`].
    pub async fn disrupt(
        &self,
        pod: &Pod,
        why: Condition<'_>,
        grace: Option<i64>,
    ) -> Result<(), Error> {
        self.plain.disrupt_pod(&pod.clone().into(), why, grace).await
    }

    /// See [`controller_runtime::Api::delete`].
    #[tasks::boxed]
    pub async fn delete(
        &self,
        kind: &Kind,
        key: &Key,
        options: &DeleteOptions,
    ) -> Result<(), Error> {
        self.plain.delete(kind, key, options).await
    }
}
