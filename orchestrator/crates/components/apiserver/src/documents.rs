//! The discovery and OpenAPI documents for one set of served kinds.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Compatibility;
use super::aggregator::Remotes;
use super::discovery::Discovery;
use super::openapi::OpenApi;
use api::{Kinds, Status};
use registry::Catalog;

/// All documents. Those of OpenAPI are made when they are first asked for, which takes a while.
pub(crate) struct Documents {
    kinds: Arc<Kinds>,
    pub(crate) remotes: Arc<Remotes>,
    pub(crate) discovery: Discovery,
    openapi: Arc<tokio::sync::Mutex<OpenApi>>,
}

impl Documents {
    /// Reads an OpenAPI document on a blocking thread, since it may have to be built. Readers take
    /// turns, and a build keeps its turn even if its client leaves.
    pub(crate) async fn openapi<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut OpenApi) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let kinds = Arc::clone(&self.kinds);
        let mut openapi = Arc::clone(&self.openapi).lock_owned().await;
        let reading = tokio::task::spawn_blocking(move || {
            openapi.follow(&kinds);
            read(&mut openapi)
        });
        reading.await.map_err(Status::internal)
    }
}

/// Caches the documents of the current kinds.
pub(crate) struct DocumentCache {
    /// Where clients reach this server.
    address: SocketAddr,
    compatibility: Compatibility,
    latest: Mutex<Option<Arc<Documents>>>,
    /// Outlasts the changes of kinds.
    openapi: Arc<tokio::sync::Mutex<OpenApi>>,
}

impl DocumentCache {
    pub(crate) fn new(address: SocketAddr, compatibility: Compatibility) -> Self {
        Self { address, compatibility, latest: Mutex::default(), openapi: Arc::default() }
    }

    /// The documents, made anew when a kind came or went.
    pub(crate) fn of(&self, catalog: &Catalog, remotes: Arc<Remotes>) -> Arc<Documents> {
        let kinds = catalog.now();
        let mut latest = self.latest.lock();
        match &*latest {
            Some(documents)
                if Arc::ptr_eq(&documents.kinds, &kinds)
                    && Arc::ptr_eq(&documents.remotes, &remotes) =>
            {
                Arc::clone(documents)
            }
            _ => {
                let discovery =
                    Discovery::build(&kinds, &remotes, self.address, self.compatibility);
                let openapi = Arc::clone(&self.openapi);
                Arc::clone(latest.insert(Arc::new(Documents {
                    kinds,
                    remotes,
                    discovery,
                    openapi,
                })))
            }
        }
    }
}
