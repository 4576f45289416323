//! The parts of an API client's request that webhooks and policies are told.
//!
//! They are local to the task that handles the request. A component's write has none.

use tokio::time::Instant;

tokio::task_local! {
    static CURRENT: ClientRequest;
}

/// A request's deadline, and its options as the client sent them, without defaults.
#[derive(Debug, Clone)]
pub struct ClientRequest {
    /// When the API server gives the request up.
    pub deadline: Instant,
    /// The query parameter `fieldManager`.
    pub field_manager: Option<String>,
    /// The query parameter `fieldValidation`.
    pub field_validation: Option<String>,
    /// The verb is `deletecollection`, so the request names no object.
    pub deletes_collection: bool,
}

impl ClientRequest {
    /// Runs the handler of this request.
    pub fn scope<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }

    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// The seconds until the deadline, rounded up.
    pub(crate) fn seconds_left(&self) -> u64 {
        self.deadline.saturating_duration_since(Instant::now()).as_secs() + 1
    }
}
