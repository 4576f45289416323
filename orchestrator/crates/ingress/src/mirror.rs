//! Sends copies of requests to a second backend. A copy never delays its original: it is given up
//! if its namespace has too many, or if its backend reads the body more slowly.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::request::Parts;
use http_body::Body as _;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::body::RequestBody;
use super::model::{Origin, Target, Timeouts};
use super::{forward, headers};
use streams::shares::{Owner, Pool};

/// Copies under way.
const MIRRORS_MAX: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Mirrors {
    pool: Arc<Pool>,
    tasks: Mutex<JoinSet<()>>,
}

impl Default for Mirrors {
    fn default() -> Self {
        Self { pool: Pool::new(MIRRORS_MAX, "mirrored requests"), tasks: Mutex::default() }
    }
}

pub(super) fn send(
    Mirrors { pool, tasks }: &Mirrors,
    origin: &Origin,
    target: &Target,
    head: &Parts,
    body: &mut RequestBody,
) {
    let owner = Owner::Namespace(origin.key.namespace.clone().unwrap_or_default());
    let Ok(share) = pool.take(&owner, 1) else { return };
    let (backend, mut head) = (target.current(), head.clone());
    let protocol = forward::protocol(origin.kind, target.protocol, &backend, &head);
    head.extensions.clear();
    if headers::for_protocol(&mut head, protocol, !body.is_end_stream()).is_none() {
        return;
    }
    let request = Request::from_parts(head, body.tee());
    let mut tasks = tasks.lock();
    while tasks.try_join_next().is_some() {}
    tasks.spawn(async move {
        let _share = share;
        let exchange = async {
            let sent = backend.send(request, None, protocol, &Timeouts::default(), None).await;
            let Ok((mut response, _)) = sent else { return };
            // Read to its end, so that the connection can be used again.
            while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut response).poll_frame(cx)).await {}
        };
        let _ = timeout(TIMEOUT, exchange).await;
    });
}
