//! Former names of public items, kept so that programs which use them still compile.

use std::net::SocketAddr;

use serde_json::Value;

use crate::endpoints::service_host;
use crate::{Actor, Registry, Subresource, Update, WriteOptions};
use api::patch::Patch;
use api::{Key, Kind, Object, Status};

/// The host name and addresses of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResolvedService {
    /// The name that its certificate must have: `NAME.NAMESPACE.svc`.
    pub host: String,
    pub addresses: Vec<SocketAddr>,
}

impl Registry {
    /// A subresource of an object: its Scale for [`Subresource::Scale`], the object otherwise.
    pub async fn get_part(
        &self,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
    ) -> Result<Object, Status> {
        self.get_subresource(kind, key, subresource).await
    }

    /// Changes an object or subresource by a patch.
    #[tasks::boxed]
    pub async fn patch(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        subresource: Subresource,
        change: &Patch,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        Ok(self.write(actor, kind, key, subresource, Update::Patch(change), options).await?.object)
    }

    /// The former form of [`Registry::destination`].
    #[deprecated(note = "use `destination`, whose endpoints name their nodes")]
    pub async fn resolve_service(&self, reference: &Value) -> Result<ResolvedService, Status> {
        let endpoints = self.destination(reference).await?.endpoints().await?;
        let addresses = endpoints.iter().map(|endpoint| endpoint.address).collect();
        Ok(ResolvedService { host: service_host(reference), addresses })
    }
}
