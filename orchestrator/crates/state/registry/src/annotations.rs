//! Audit annotations, which authorization and admission add to a request.
//!
//! They are local to the task that handles the request, like a tracing span. Outside an audited
//! request, annotating does nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Starts the keys that hold a webhook's patch, which is as confidential as the request's body.
pub const PATCH_PREFIX: &str = "patch.webhook.admission.k8s.io/";

tokio::task_local! {
    static CURRENT: Annotations;
}

/// The audit annotations of one request. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Annotations(Arc<Mutex<BTreeMap<String, String>>>);

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Annotations {}
impl std::panic::UnwindSafe for Annotations {}

impl Annotations {
    /// Collects the annotations that are added while `request` runs.
    pub async fn collect<T>(self, request: impl Future<Output = T>) -> T {
        CURRENT.scope(self, request).await
    }

    /// The annotations of the current request.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Adds an annotation.
    pub fn insert(&self, key: &str, value: &str) {
        self.0.lock().insert(key.into(), value.into());
    }

    /// Removes and returns all annotations.
    pub fn take(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Whether the annotations of the current request are collected.
pub fn is_audited() -> bool {
    CURRENT.try_with(|_| ()).is_ok()
}

/// Adds an annotation to the current request.
pub fn annotate(key: &str, value: &str) {
    let _ = CURRENT.try_with(|current| current.insert(key, value));
}
