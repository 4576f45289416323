//! What the API tells of itself, for the kinds that are served at one moment.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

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
    second: OnceLock<Compressed>,
    second_protobuf: OnceLock<Compressed>,
}

impl Documents {
    fn new(kinds: Arc<Kinds>, remotes: Arc<Remotes>) -> Self {
        Self {
            discovery: Discovery::build(&kinds, &remotes),
            remotes,
            kinds,
            openapi: OnceLock::new(),
            second: OnceLock::new(),
            second_protobuf: OnceLock::new(),
        }
    }

    /// OpenAPI in its third version.
    pub(crate) fn openapi(&self) -> &OpenApi {
        self.openapi.get_or_init(|| OpenApi::build(&self.kinds, &self.remotes))
    }

    /// OpenAPI in its second version.
    pub(crate) fn second(&self) -> &Compressed {
        self.second.get_or_init(|| Compressed::second(&self.kinds))
    }

    /// The same in protobuf.
    pub(crate) fn second_protobuf(&self) -> &Compressed {
        self.second_protobuf.get_or_init(|| Compressed::second_protobuf(&self.kinds))
    }
}

/// The documents of the present kinds.
#[derive(Default)]
pub(crate) struct Latest(Mutex<Option<Arc<Documents>>>);

impl Latest {
    /// The documents, made anew when a kind came or went.
    pub(crate) fn of(&self, catalog: &Catalog, remotes: Arc<Remotes>) -> Arc<Documents> {
        let kinds = catalog.now();
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &*latest {
            Some(documents)
                if Arc::ptr_eq(&documents.kinds, &kinds)
                    && Arc::ptr_eq(&documents.remotes, &remotes) =>
            {
                Arc::clone(documents)
            }
            _ => Arc::clone(latest.insert(Arc::new(Documents::new(kinds, remotes)))),
        }
    }
}
