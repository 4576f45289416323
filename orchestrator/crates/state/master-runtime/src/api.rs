//! The writes that need the registry.

use std::ops::Deref;
use std::sync::Arc;

use crate::Context;
use api::{Key, Kind, Object};
use controller_runtime::Error;
use controller_runtime::controller::Writer;
use registry::{DeleteOptions, ListOptions, WriteOptions};

/// A [`controller_runtime::Api`] whose context has the registry.
#[derive(Clone)]
pub struct Api {
    plain: controller_runtime::Api,
    context: Arc<Context>,
}

impl Api {
    pub(crate) fn new(context: &Context, component: &'static str) -> Self {
        Self { plain: context.plain.api(component), context: Arc::new(context.clone()) }
    }

    /// The component's context.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Deletes every selected object of a kind in a namespace.
    #[tasks::boxed]
    pub async fn delete_all(
        &self,
        kind: &Kind,
        namespace: &str,
        options: &DeleteOptions,
        which: &ListOptions,
    ) -> Result<(), Error> {
        let registry = &self.context.registry;
        let namespace = Some(namespace);
        let done =
            registry.delete_collection(self.actor(), kind, namespace, options, which, drop).await;
        if done.is_err() {
            self.record_unknown_outcome(kind);
        }
        Ok(done.map(drop)?)
    }

    /// Binds a pod to a node.
    pub async fn bind(&self, pod: &Key, uid: &str, node: &str) -> Result<Object, Error> {
        let options = WriteOptions::default();
        let bound = self.context.registry.bind(self.actor(), pod, Some(uid), node, &options).await;
        Ok(bound?)
    }
}

impl Writer for Api {
    fn api(&self) -> &controller_runtime::Api {
        &self.plain
    }

    fn recorded_by(&self, api: &controller_runtime::Api) -> Self {
        Self { plain: api.clone(), context: Arc::clone(&self.context) }
    }
}

impl Deref for Api {
    type Target = controller_runtime::Api;

    fn deref(&self) -> &Self::Target {
        &self.plain
    }
}
