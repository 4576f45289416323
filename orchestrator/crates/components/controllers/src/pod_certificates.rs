//! Deletes PodCertificateRequests after 15 minutes: by then the kubelet has its certificate, or
//! makes a new request.

use std::sync::Arc;

use jiff::SignedDuration;

use api::Key;
use api::kinds::POD_CERTIFICATE_REQUEST;
use controller_runtime::api::uid_precondition;
use controller_runtime::{AnyCache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};

const KEPT: SignedDuration = SignedDuration::from_mins(15);

/// Deletes old PodCertificateRequests. It needs no event handler: the periodic resync is enough.
pub(super) struct Cleaner(Arc<dyn AnyCache>);

impl Cleaner {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        (Self(context.caches.any(&POD_CERTIFICATE_REQUEST)), WorkQueue::default())
    }
}

impl Controller<Api> for Cleaner {
    type Key = Key;
    const NAME: &'static str = "podcertificaterequestcleaner";

    fn keys(&self) -> Vec<Key> {
        self.0.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        if let Some(old) = self.0.meta(key).filter(|meta| meta.created < Some(api.now() - KEPT)) {
            api.delete(&POD_CERTIFICATE_REQUEST, key, &uid_precondition(&old.uid)).await?;
        }
        Ok(Next::Await)
    }
}
