//! Former names of public items, kept so that programs which use them still compile.

use std::net::SocketAddr;

use serde_json::Value;

use crate::Registry;
use crate::endpoints::service_host;
use api::Status;

/// The host name and addresses of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResolvedService {
    /// The name that its certificate must have: `NAME.NAMESPACE.svc`.
    pub host: String,
    pub addresses: Vec<SocketAddr>,
}

impl Registry {
    /// The former form of [`Registry::destination`].
    #[deprecated(note = "use `destination`, whose endpoints name their nodes")]
    pub async fn resolve_service(&self, reference: &Value) -> Result<ResolvedService, Status> {
        let endpoints = self.destination(reference).await?.endpoints().await?;
        let addresses = endpoints.iter().map(|endpoint| endpoint.address).collect();
        Ok(ResolvedService { host: service_host(reference), addresses })
    }
}
