//! The store of a machine that has none.

use std::io;

use hyper_util::rt::TokioIo;
use tonic::transport::Endpoint;

use super::Store;

/// The error of every call.
pub(super) const MESSAGE: &str = "this machine has joined as a node and has no access to the store";

impl Store {
    /// A handle whose every call fails at once, for a node that may use only the Kubernetes API.
    pub fn absent() -> Self {
        let refuse = |_| async { Err::<TokioIo<tokio::io::Empty>, _>(io::Error::other(MESSAGE)) };
        let nowhere = Endpoint::from_static("http://store.invalid");
        Self::from_channel(nowhere.connect_with_connector_lazy(tower::service_fn(refuse)))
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
            assert!(matches!(&error, Some(StoreError::Config(why)) if why == MESSAGE), "{error:?}");
        }
    }
}
