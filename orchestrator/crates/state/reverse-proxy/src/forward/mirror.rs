//! Sends copies of requests to a second backend. A copy never delays its original: it is given up
//! if its namespace has too many, or if its backend reads the body more slowly.

use std::time::Duration;

use http::Request;
use http::request::Parts;
use http_body::Body as _;
use streams::shares::Owner;
use tokio::time::timeout;

use crate::capacity::{ANONYMOUS, costs};
use crate::forward::attempts::Attempts;
use crate::forward::balance;
use crate::message::headers;
use crate::message::request_body::RequestBody;
use crate::rules::model::{Origin, Target};
use crate::tables::shared::{Mirrors, Shared};

const TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) fn send(
    shared: &Shared,
    origin: &Origin,
    target: &Target,
    head: &Parts,
    body: &mut RequestBody,
) {
    let Mirrors { pool, tasks } = &shared.mirrors;
    let owner = Owner::Namespace(origin.key.namespace.clone().unwrap_or_default());
    let Ok(share) = pool.take(&owner, 1) else { return };
    let backend = target.current();
    let mut head = head.clone();
    let protocol = balance::protocol(origin.kind, target.protocol, &backend, &head);
    head.extensions.clear();
    if headers::for_protocol(&mut head, protocol, body.size_hint().exact()).is_none() {
        return;
    }

    // A copy has an account of its own, since it may outlive its client's connection.
    shared.capacity().admit(ANONYMOUS, costs::request(costs::head_bytes(&head)), |admission| {
        let request = Request::from_parts(head, body.tee(admission.account()));
        let mut tasks = tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            let _share = share;
            let exchange = async {
                let attempts = Attempts::new(&backend, protocol, admission.account());
                if let Ok((mut response, _)) = attempts.send(Box::new(request)).await {
                    // Only then can the connection be used again.
                    response.body_mut().read_to_end().await;
                }
            };
            let _ = timeout(TIMEOUT, exchange).await;
        })
    });
}
