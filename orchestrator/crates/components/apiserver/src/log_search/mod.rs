//! `GET /orchestrator/v1/logs`: one search in the logs of all nodes.
//!
//! `query` reads the parameters, and the authorizer adds what the user may read. `node` asks one
//! kubelet, and merges its matches into the newest of all. `render` writes the answer, and `follow`
//! goes on with it. All limits are shared out by user or namespace, on the nodes too.

mod follow;
mod node;
mod query;
mod render;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::{Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use api::kinds::POD;
use api::rbac::Attributes;
use api::{Key, Status};
use pod_logs::archive::{Query, nanoseconds};
use registry::Actor;
use streams::shares::{Owner, Pool};

use self::follow::Follow;
use self::node::{Merged, Replies};
use super::dispatch::Server;
use super::respond::{self, Body};
use super::route::{self, Target};
use super::{kubelets, limits};

/// Searches that ask the nodes at a time. Others wait for their turn, and then get a 429.
const SEARCHES_MAX: usize = 8;
const TURN_TIMEOUT: Duration = Duration::from_secs(15);
/// Each may hold a connection to every node, and asks again and again where it is refused.
const FOLLOWERS_MAX: usize = 256;
/// How often a follower's account and roles are checked.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// So much of a result or a reply is bounded with its connection, so that small searches always
/// work. Nobody waits for memory: a client that does not read would then stop all others.
const UNCOUNTED_BYTES: usize = 64 << 10;
/// Of all results, from their first match until their clients have read them. A search that finds
/// no room gives fewer matches.
const RESULTS_BYTES_MAX: usize = 96 << 20;
/// Of the kubelets' replies that are arriving, or that followers have yet to read.
const REPLIES_BYTES_MAX: usize = 64 << 20;
/// The kubelets that one search asks at a time.
const AT_ONCE: usize = 128;
/// For all kubelets together.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The limits of all searches together.
pub(crate) struct Limits {
    searches: Arc<Pool>,
    followers: Arc<Pool>,
    results: Arc<Pool>,
    replies: Arc<Pool>,
}

impl Default for Limits {
    fn default() -> Self {
        let pool = |max, what, uncounted| {
            Pool::with_uncounted(max, format!("{what} that an API server has at once"), uncounted)
        };
        Self {
            searches: pool(SEARCHES_MAX, "searches of logs", 0),
            followers: pool(FOLLOWERS_MAX, "followed searches of logs", 0),
            results: pool(RESULTS_BYTES_MAX, "bytes of search results", UNCOUNTED_BYTES),
            replies: pool(REPLIES_BYTES_MAX, "bytes of nodes' replies", UNCOUNTED_BYTES),
        }
    }
}

/// The audit log and the metrics show a search as a request for `pods/log`.
pub(super) static TARGET: LazyLock<Target> = LazyLock::new(|| Target {
    version: "v1".into(),
    resource: "pods".into(),
    subresource: Some("log".into()),
    ..Target::default()
});

pub(super) fn attributes(parameters: &route::Query) -> Attributes<'_> {
    Attributes {
        verb: "get",
        resource: "pods",
        subresource: "log",
        namespace: parameters.get("namespace").unwrap_or_default(),
        name: parameters.get("pod").unwrap_or_default(),
        ..Attributes::default()
    }
}

/// Authorizes and answers a search.
pub(super) async fn handle(
    server: Arc<Server>,
    actor: &Actor,
    method: &Method,
    parameters: &route::Query,
) -> Result<Response<Body>, Status> {
    if method != Method::GET {
        return Err(Status::no_such_method());
    }
    let grants = server.authorizer.log_grants(actor, &attributes(parameters)).await?;
    let query = Query { grants, ..query::parse(parameters)? };
    let body = Box::pin(search(server, actor, query)).await?;
    Ok(respond::bytes(StatusCode::OK, "application/jsonl", "").map(|_| body))
}

async fn search(server: Arc<Server>, actor: &Actor, query: Query) -> Result<Body, Status> {
    let owner = Owner::of(actor);
    let follower = query.follow.then(|| limits::take(&server.log_searches.followers, &owner));
    let permits = (follower.transpose()?, server.limits.pools.long_running_permit(actor)?);
    let began = nanoseconds(Timestamp::now());
    let (merged, answers) = ask_all(&server, &owner, &query).await?;
    let mut notes = Vec::new();
    for (node, answer) in &answers {
        let problem = answer.as_ref().map_or_else(Some, |(problem, _)| problem.as_ref());
        notes.extend(problem.map(|problem| render::unreachable(node, problem)));
    }
    let Merged { found, histogram, memory } = merged;
    let histogram = histogram.map(|counts| render::histogram(counts, &query, began));
    notes.push(render::end(&found));
    let lines = render::matches(found.into_matches(), memory).map(Bytes::from_owner);
    let first = render::applied(&query).into_iter().chain(histogram);
    let stored = stream::iter(first.chain(lines).chain(notes));
    let following = query.follow.then(|| {
        let end = follower_end(Arc::clone(&server), actor.clone(), query.clone());
        Follow::new(server, owner, query, began, answers).into_stream().take_until(end)
    });
    let frames = stored.chain(stream::iter(following).flatten()).map(move |piece| {
        let _held = &permits;
        Ok(Frame::data(piece))
    });
    Ok(StreamBody::new(frames).boxed_unsync())
}

/// Resolves when a followed search is to end: with the server, or with its user's rights.
async fn follower_end(server: Arc<Server>, actor: Actor, query: Query) {
    let no_parameters = route::Query::default();
    let namespace = &*query.namespace;
    let name = &*query.pod;
    let wanted = Attributes { namespace, name, ..attributes(&no_parameters) };
    let revoked = async {
        loop {
            sleep(RECHECK_INTERVAL).await;
            let check = server.authorizer.keeps_log_grants(&actor, &wanted, query.grants.as_ref());
            // What cannot be checked now is checked the next time.
            if Box::pin(check).await == Ok(false) {
                break;
            }
        }
    };
    tokio::select! {
        () = server.stop.cancelled() => {}
        () = server.quorum.lost() => {}
        () = revoked => {}
    }
}

/// A node, with why its matches are incomplete and, for a follower, its connection; or else why it
/// has not answered.
type Answer = (String, Result<(Option<String>, Option<Replies>), String>);

async fn ask_all(
    server: &Server,
    owner: &Owner,
    query: &Query,
) -> Result<(Merged, Vec<Answer>), Status> {
    let searches = &server.log_searches.searches;
    let turn = timeout(TURN_TIMEOUT, searches.wait(owner, 1)).await;
    let _turn = turn.map_err(|_| limits::too_many_requests(searches.refusal(owner), 1))?;
    // A pattern may take many milliseconds to compile, in which other requests must go on.
    let copy = query.clone();
    tokio::task::spawn_blocking(move || query::compile(copy)).await.map_err(Status::internal)??;
    let merged = Mutex::new(Merged::new(server, owner, query));
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let ask = |node: String| {
        let merged = &merged;
        async move {
            let answer = timeout_at(deadline, node::ask(server, owner, &node, query, merged)).await;
            let answer = answer.unwrap_or_else(|_| Err(node::LATE.to_owned()));
            (node, answer.map(|(problem, replies)| (problem, query.follow.then_some(replies))))
        }
        .boxed()
    };
    let asked = stream::iter(nodes(server, query).await?).map(ask).buffer_unordered(AT_ONCE);
    let mut answers: Vec<Answer> = asked.boxed().collect().await;
    answers.sort_by(|one, other| one.0.cmp(&other.0));
    Ok((merged.into_inner(), answers))
}

/// The nodes that may have matches. A pod's name alone may have been on any.
async fn nodes(server: &Server, query: &Query) -> Result<Vec<String>, Status> {
    if [&query.namespace, &query.pod, &query.uid].iter().all(|name| !name.is_empty())
        && let Some(pod) =
            server.registry.find(&POD, &Key::namespaced(&query.namespace, &query.pod)).await?
        && pod.uid() == query.uid
    {
        return Ok(Vec::from_iter(pod.text("/spec/nodeName").map(str::to_owned)));
    }
    kubelets::all_nodes(server).await
}
