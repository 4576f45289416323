//! The released `Api`, whose methods take the released `Context` and `Pod`.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;

use super::condition::Condition;
use super::view::{ObjectRef, Pod, Typed};
use super::{Context, Severity};
use ::api::{Key, Kind, Object, Status};
pub use ::controller_runtime::api::{Error, uid_precondition, uid_precondition as exactly};
use ::registry::{DeleteOptions, ListOptions, Subresource};

/// The client through which a component writes.
pub struct Api {
    pub(super) inner: master_runtime::Api,
    context: Arc<Context>,
}

impl Api {
    pub(super) fn new(context: &Context, component: &'static str) -> Self {
        Self { inner: context.for_master().api(component), context: Arc::new(context.clone()) }
    }

    /// A client whose writes count for the barrier of `run`.
    pub(super) fn for_run(&self, run: &master_runtime::Api) -> Self {
        Self { inner: run.clone(), context: Arc::clone(&self.context) }
    }

    /// The component's context.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// See [`controller_runtime::Api::now`].
    pub fn now(&self) -> Timestamp {
        self.inner.now()
    }

    /// See [`controller_runtime::Api::report`].
    pub fn report(&self, about: &ObjectRef, severity: Severity, reason: &str, message: String) {
        self.inner.report(about, severity, reason, message);
    }

    /// See [`controller_runtime::Api::get`].
    pub async fn get(&self, kind: &Kind, key: &Key) -> Result<Option<Object>, Error> {
        self.inner.get(kind, key).await
    }

    /// See [`controller_runtime::Api::create`].
    #[tasks::boxed]
    pub async fn create(&self, kind: &Kind, object: Value) -> Result<Object, Error> {
        self.inner.create(kind, object).await
    }

    /// See [`controller_runtime::Api::modify`].
    pub async fn modify(
        &self,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
        change: impl FnMut(&mut Object) -> Result<(), Status> + Send,
    ) -> Result<Object, Error> {
        self.inner.modify(kind, key, subresource, change).await
    }

    /// See [`controller_runtime::Api::update`].
    pub async fn update<T: Typed>(
        &self,
        seen: &T,
        subresource: Subresource,
        change: impl FnMut(&mut Object) + Send,
    ) -> Result<(), Error> {
        self.inner.update(seen, subresource, change).await
    }

    /// See [`controller_runtime::Api::disrupt_pod`].
    pub async fn disrupt(
        &self,
        pod: &Pod,
        why: Condition<'_>,
        grace: Option<i64>,
    ) -> Result<(), Error> {
        self.inner.disrupt_pod(&pod.clone().into(), why, grace).await
    }

    /// See [`controller_runtime::Api::delete`].
    #[tasks::boxed]
    pub async fn delete(
        &self,
        kind: &Kind,
        key: &Key,
        options: &DeleteOptions,
    ) -> Result<(), Error> {
        self.inner.delete(kind, key, options).await
    }

    /// See [`master_runtime::Api::delete_all`].
    #[tasks::boxed]
    pub async fn delete_all(
        &self,
        kind: &Kind,
        namespace: &str,
        options: &DeleteOptions,
        which: &ListOptions,
    ) -> Result<(), Error> {
        self.inner.delete_all(kind, namespace, options, which).await
    }

    /// See [`master_runtime::Api::bind`].
    pub async fn bind(&self, pod: &Key, uid: &str, node: &str) -> Result<Object, Error> {
        self.inner.bind(pod, uid, node).await
    }
}
