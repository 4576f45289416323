//! Sends copies of requests to a second backend. A copy never delays its original: it is given up
//! if its namespace has too many, or if its backend reads the body more slowly.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::request::Parts;
use http_body::Body as _;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::attempts::Attempts;
use super::body::RequestBody;
use super::capacity::{ANONYMOUS, costs};
use super::model::{Origin, Target};
use super::router::Shared;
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
    let protocol = forward::protocol(origin.kind, target.protocol, &backend, &head);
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
