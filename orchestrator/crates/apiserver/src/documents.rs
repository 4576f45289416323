//! The discovery and OpenAPI documents for one set of served kinds.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::aggregator::Remotes;
use super::discovery::Discovery;
use super::openapi::{Compressed, OpenApi};
use api::Kinds;
use registry::Catalog;

/// All documents. Those of OpenAPI are made when they are first asked for, which takes a while.
pub(crate) struct Documents {
    kinds: Arc<Kinds>,
    remotes: Arc<Remotes>,
    pub(crate) discovery: Discovery,
    openapi: OnceLock<OpenApi>,
    openapi_v2: OnceLock<Compressed>,
    openapi_v2_protobuf: OnceLock<Compressed>,
}

impl Documents {
    fn new(kinds: Arc<Kinds>, remotes: Arc<Remotes>, address: SocketAddr) -> Self {
        Self {
            discovery: Discovery::build(&kinds, &remotes, address),
            remotes,
            kinds,
            openapi: OnceLock::new(),
            openapi_v2: OnceLock::new(),
            openapi_v2_protobuf: OnceLock::new(),
        }
    }

    /// The OpenAPI v3 documents.
    pub(crate) fn openapi(&self) -> &OpenApi {
        self.openapi.get_or_init(|| OpenApi::build(&self.kinds, &self.remotes))
    }

    /// The OpenAPI v2 document.
    pub(crate) fn openapi_v2(&self) -> &Compressed {
        self.openapi_v2.get_or_init(|| Compressed::v2(&self.kinds))
    }

    /// The OpenAPI v2 document in protobuf.
    pub(crate) fn openapi_v2_protobuf(&self) -> &Compressed {
        self.openapi_v2_protobuf.get_or_init(|| Compressed::v2_protobuf(&self.kinds))
    }
}

/// Caches the documents of the current kinds.
pub(crate) struct DocumentCache {
    /// Where clients reach this server.
    address: SocketAddr,
    latest: Mutex<Option<Arc<Documents>>>,
}

impl DocumentCache {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self { address, latest: Mutex::default() }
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
            _ => Arc::clone(latest.insert(Arc::new(Documents::new(kinds, remotes, self.address)))),
        }
    }
}
