//! `POST /logSearch`: a [`Query`] of the API server, answered by lines of [`Reply`].
//!
//! The answer's body drives the work, so a search ends when its client leaves. All limits are
//! shared out among the owners of the searches.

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
use tokio::time::timeout;

use pod_logs::archive::{Follower, Outcome, Query, Reply, Search};
use streams::shares::{Owner, Pool, Reserved, Share};
use tasks::run_blocking;

use crate::Shared;

/// The most searches at once; further ones wait for their turn. A turn lasts until the matches are
/// sent. One team has two of these turns at most.
const SEARCHES_MAX: usize = 3;
/// The most followed searches. Each holds one of the server's connections, and its pattern.
const FOLLOWERS_MAX: usize = 64;
const COMPILATIONS_MAX: usize = 2;
/// So many followers read new lines at a time.
const READS_MAX: usize = 4;
/// The most bytes of lines that followers have yet to read. A follower that finds no room is cut
/// off, and the API server asks again.
const UNREAD_BYTES_MAX: usize = 64 << 20;
/// The part of each piece that does not count as unread, so that a quiet follower always works. The
/// limit of connections bounds the sum.
const UNCOUNTED_BYTES: usize = 64 << 10;
/// Stored matches are encoded in pieces of about this size.
const PIECE_BYTES: usize = 256 << 10;
/// A client that takes no piece for this long loses its turn.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_BYTES_MAX: usize = 4 << 20;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between heartbeats: well within the silence after which the API server gives a node up.
const HEARTBEAT: Duration = Duration::from_secs(3);

type Pieces = Sender<io::Result<Bytes>>;

/// The limits of all searches on this node together.
pub(super) struct Limits {
    searches: Arc<Pool>,
    followers: Arc<Pool>,
    compilations: Arc<Pool>,
    reads: Arc<Pool>,
    unread: Arc<Pool>,
}

impl Default for Limits {
    fn default() -> Self {
        let followers = "followed searches that a node serves at once (a large pattern counts as \
                         several)";
        Self {
            searches: Pool::new(SEARCHES_MAX, "searches"),
            followers: Pool::new(FOLLOWERS_MAX, followers),
            compilations: Pool::new(COMPILATIONS_MAX, "compilations"),
            reads: Pool::new(READS_MAX, "reads"),
            unread: Pool::with_uncounted(UNREAD_BYTES_MAX, "unread bytes", UNCOUNTED_BYTES),
        }
    }
}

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
    owner: Owner,
    body: Incoming,
    pieces: Pieces,
) -> Result<impl Future<Output = ()> + Send + Sync, (StatusCode, String)> {
    let bad = |why: String| (StatusCode::BAD_REQUEST, why);
    let body = Limited::new(body, QUERY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| bad(error.to_string()))?.to_bytes();
    let query: Query = serde_json::from_slice(&body).map_err(|error| bad(error.to_string()))?;

    // A follower needs a slot before its pattern is compiled, and then as many as that weighs.
    let limits = &shared.logs.searches;
    let follows = query.follow;
    let mut permit = limits.followers.empty_share(&owner);
    let mut admit = |weight| {
        if follows && !permit.resize(weight) {
            return Err((StatusCode::TOO_MANY_REQUESTS, permit.refusal().to_string()));
        }
        Ok(())
    };
    admit(1)?;
    let compile = move || Search::new(query);
    let search = in_turn(&limits.compilations, &owner, compile).await.0.map_err(bad)?;
    admit(search.weight())?;

    Ok(async move {
        let _permit = permit;
        let filters = search.query().newer_filters();
        if !filters.is_empty() {
            let applied = lines([Reply::Applied(filters)].into_iter());
            let _ = pieces.send(Ok(applied.into())).await;
        }
        tokio::select! {
            _ = answer(&shared, &owner, search, &pieces) => {}
            () = beat(&pieces) => {}
        }
    })
}

/// Sends the stored matches, and then new ones if the query follows. Ends when the client leaves.
async fn answer(shared: &Shared, owner: &Owner, search: Search, pieces: &Pieces) -> Option<()> {
    // Subscribe before the scan, so that no line is missed.
    let changed = if search.query().follow { Some(shared.logs.changed()) } else { None };
    let limits = &shared.logs.searches;
    let archive = shared.logs.archive.clone();
    let cancel = Cancel::default();
    let is_cancelled = Arc::clone(&cancel.0);
    let scan = move || archive.search(&search, SEARCH_TIMEOUT, &is_cancelled);
    let (Outcome { found, histogram, problem, follower }, turn) =
        in_turn(&limits.searches, owner, scan).await;

    let end = Reply::End { floor: found.floor(), problem };
    let mut piece = Vec::new();
    for one in found.into_matches().into_iter().rev() {
        Reply::Match(Box::new(one)).write(&mut piece);
        if piece.len() >= PIECE_BYTES {
            let sent = pieces.send(Ok(std::mem::take(&mut piece).into()));
            timeout(SEND_TIMEOUT, sent).await.ok()?.ok()?;
        }
    }
    drop(turn);

    piece.extend(lines(histogram.map(Reply::Histogram).into_iter().chain([end])));
    pieces.send(Ok(piece.into())).await.ok()?;

    follow(limits, owner, follower, changed?, pieces).await
}

/// Runs blocking work with a permit, which it keeps even if the caller leaves meanwhile.
async fn in_turn<T: Send + 'static>(
    turns: &Arc<Pool>,
    owner: &Owner,
    work: impl FnOnce() -> T + Send + 'static,
) -> (T, Share) {
    let permit = turns.wait(owner, 1).await;
    run_blocking(move || (work(), permit)).await
}

/// Sends new matches as they are written, until the client leaves or falls too far behind.
async fn follow(
    limits: &Limits,
    owner: &Owner,
    mut follower: Follower,
    mut changed: watch::Receiver<()>,
    pieces: &Pieces,
) -> Option<()> {
    loop {
        if !follower.is_behind() {
            changed.changed().await.ok()?;
        }
        // Nothing is read for a client that has not taken the last piece.
        drop(pieces.reserve().await.ok()?);

        let read = move || (lines(follower.read().into_iter()), follower);
        let piece;
        (piece, follower) = in_turn(&limits.reads, owner, read).await.0;
        let memory = limits.unread.take(owner, piece.len()).ok()?;
        if !piece.is_empty() {
            pieces.send(Ok(Bytes::from_owner(Reserved(piece, memory)))).await.ok()?;
        }
    }
}

/// Shows that the node is alive, until the client leaves.
async fn beat(pieces: &Pieces) {
    let heartbeat = Bytes::from(lines([Reply::Heartbeat].into_iter()));
    loop {
        tokio::time::sleep(HEARTBEAT).await;
        if pieces.send(Ok(heartbeat.clone())).await.is_err() {
            return;
        }
    }
}

fn lines(replies: impl Iterator<Item = Reply>) -> Vec<u8> {
    let mut bytes = Vec::new();
    replies.for_each(|reply| reply.write(&mut bytes));
    bytes.shrink_to_fit();
    bytes
}
