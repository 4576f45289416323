//! Former names of public items, kept so that programs which use them still compile.

use std::net::SocketAddr;

use serde_json::Value;

use crate::Registry;
use crate::codec::decode_or_skip;
use crate::endpoints::service_host;
use api::{Kind, Object, Status};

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
        let addresses = endpoints.iter().map(|one| one.address).collect();
        Ok(ResolvedService { host: service_host(reference), addresses })
    }
}

/// The former name of [`decode_or_skip`].
#[deprecated(note = "renamed to `decode_or_skip`")]
pub fn sight(kind: &Kind, key: &[u8], value: &[u8], revision: i64) -> Option<Object> {
    decode_or_skip(kind, key, value, revision)
}
