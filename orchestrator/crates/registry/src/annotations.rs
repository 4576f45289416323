//! What authorization and admission note about a request for the audit log.
//!
//! The notes belong to the task that answers the request, as a tracing span does. Outside an
//! audited request, noting does nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

tokio::task_local! {
    static CURRENT: Annotations;
}

/// The notes about one request. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Annotations(Arc<Mutex<BTreeMap<String, String>>>);

impl Annotations {
    /// Collects what is noted while `request` runs.
    pub async fn collect<T>(self, request: impl Future<Output = T>) -> T {
        CURRENT.scope(self, request).await
    }

    /// Those of the request that is being answered.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Adds one.
    pub fn insert(&self, key: &str, value: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(key.into(), value.into());
    }

    /// Takes all out.
    pub fn take(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Notes something about the request that is being answered.
pub fn annotate(key: &str, value: &str) {
    let _ = CURRENT.try_with(|current| current.insert(key, value));
}
