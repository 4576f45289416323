//! `POST /logSearch`: a [`Query`] of the API server, answered by lines of [`Reply`].
//!
//! The answer's body drives the work, so a search ends when its client leaves.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;

use crate::Shared;
use crate::worker::run_blocking;
use log_archive::{Follower, Outcome, Query, Reply, Search};

/// Further searches wait for their turn.
pub(super) const SEARCHES_MAX: usize = 2;
/// Each holds one of the server's connections.
pub(super) const FOLLOWERS_MAX: usize = 64;
const QUERY_BYTES_MAX: usize = 4 << 20;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Well within the silence after which the API server gives a node up.
const HEARTBEAT: Duration = Duration::from_secs(3);

type Pieces = Sender<io::Result<Bytes>>;

/// Tells the search's threads to stop when it is dropped.
#[derive(Default)]
struct Cancel(Arc<AtomicBool>);

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Reads the query, and returns the work that sends the answer to `pieces`.
pub(crate) async fn accept(
    shared: Arc<Shared>,
    body: Incoming,
    pieces: Pieces,
) -> Result<impl Future<Output = ()> + Send + Sync, (StatusCode, String)> {
    let bad = |why: String| (StatusCode::BAD_REQUEST, why);
    let body = Limited::new(body, QUERY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| bad(error.to_string()))?.to_bytes();
    let query: Query = serde_json::from_slice(&body).map_err(|error| bad(error.to_string()))?;
    let permit = query.follow.then(|| Arc::clone(&shared.logs.followers).try_acquire_owned());
    let permit = permit.transpose().map_err(|_| {
        (StatusCode::TOO_MANY_REQUESTS, format!("{FOLLOWERS_MAX} clients follow its logs already"))
    })?;
    let search = run_blocking(move || Search::new(query)).await.map_err(bad)?;
    Ok(async move {
        let _permit = permit;
        tokio::select! {
            _ = answer(&shared, search, &pieces) => {}
            () = beat(&pieces) => {}
        }
    })
}

/// `None` if the client has left.
async fn answer(shared: &Shared, search: Search, pieces: &Pieces) -> Option<()> {
    let changed = search.query().follow.then(|| shared.logs.changed());
    let permit = Arc::clone(&shared.logs.searches).acquire_owned().await.ok()?;
    let (archive, cancel) = (shared.logs.archive.clone(), Cancel::default());
    let is_cancelled = Arc::clone(&cancel.0);
    let (stored, follower) = run_blocking(move || {
        let _permit = permit;
        let Outcome { found, histogram, problem, follower } =
            archive.search(&search, SEARCH_TIMEOUT, &is_cancelled);
        let end = Reply::End { floor: found.floor(), problem };
        let matches = found.into_matches().into_iter().rev().map(Box::new).map(Reply::Match);
        (lines(matches.chain(histogram.map(Reply::Histogram)).chain([end])), follower)
    })
    .await;
    pieces.send(Ok(stored)).await.ok()?;
    follow(follower, changed?, pieces).await
}

async fn follow(
    mut follower: Follower,
    mut changed: watch::Receiver<()>,
    pieces: &Pieces,
) -> Option<()> {
    loop {
        if !follower.is_behind() {
            changed.changed().await.ok()?;
        }
        let piece;
        (piece, follower) =
            run_blocking(move || (lines(follower.read().into_iter()), follower)).await;
        if !piece.is_empty() {
            pieces.send(Ok(piece)).await.ok()?;
        }
    }
}

/// Shows that the node is alive, until the client leaves.
async fn beat(pieces: &Pieces) {
    let heartbeat = lines([Reply::Heartbeat].into_iter());
    loop {
        tokio::time::sleep(HEARTBEAT).await;
        if pieces.send(Ok(heartbeat.clone())).await.is_err() {
            return;
        }
    }
}

fn lines(replies: impl Iterator<Item = Reply>) -> Bytes {
    let mut bytes = Vec::new();
    replies.for_each(|reply| reply.write(&mut bytes));
    bytes.into()
}
