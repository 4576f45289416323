//! Sends copies of requests to a second backend. A copy never delays its original: it is given up
//! if there are too many, or if its backend reads the body more slowly.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use http::Request;
use http::request::Parts;
use http_body::Body as _;
use tokio::time::timeout;

use super::body::RequestBody;
use super::model::{RouteKind, Target, Timeouts};
use super::router::Shared;
use super::{forward, headers};

/// Copies under way.
const MIRRORS_MAX: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn send(
    shared: &Shared,
    kind: RouteKind,
    target: &Target,
    head: &Parts,
    body: &mut RequestBody,
) {
    let mut mirrors = shared.mirrors.lock();
    while mirrors.try_join_next().is_some() {}
    if mirrors.len() >= MIRRORS_MAX {
        return;
    }
    let (backend, mut head) = (target.current(), head.clone());
    let protocol = forward::protocol(kind, target.protocol, &backend, &head);
    head.extensions.clear();
    if headers::for_protocol(&mut head, protocol, !body.is_end_stream()).is_none() {
        return;
    }
    let request = Request::from_parts(head, body.tee());
    mirrors.spawn(async move {
        let exchange = async {
            let sent = backend.send(request, None, protocol, &Timeouts::default(), None).await;
            let Ok((mut response, _)) = sent else { return };
            // Read to its end, so that the connection can be used again.
            while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut response).poll_frame(cx)).await {}
        };
        let _ = timeout(TIMEOUT, exchange).await;
    });
}
