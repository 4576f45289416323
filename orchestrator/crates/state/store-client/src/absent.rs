//! The store of a machine that has none.

use super::Store;
use super::connection::Connection;

/// The error of every call.
#[derive(Debug, thiserror::Error)]
#[error("this machine has joined as a node and has no access to the store")]
pub(super) struct NoStore;

impl Store {
    /// A handle whose every call fails at once, for a node that may use only the Kubernetes API.
    pub fn absent() -> Self {
        Self::over(Connection::Absent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StoreError;

    #[tokio::test]
    async fn calls_fail_for_good_and_say_why() {
        let store = Store::absent();
        for error in [store.get("a").await.err(), store.lease_grant(1).await.err()] {
            assert!(
                matches!(&error, Some(StoreError::Config(why)) if *why == NoStore.to_string()),
                "{error:?}"
            );
        }
    }
}
