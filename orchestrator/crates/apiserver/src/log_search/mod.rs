//! `GET /orchestrator/v1/logs`: one search in the logs of all nodes.
//!
//! `query` reads the parameters, and the authorizer adds what the user may read. `node` asks one
//! kubelet, and merges its matches into the newest of all. `render` writes the answer, and `follow`
//! goes on with it.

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
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use self::follow::Follow;
use self::node::{Merged, Replies};
use super::dispatch::Server;
use super::kubelets;
use super::respond::{self, Body};
use super::route::{self, Target};
use api::kinds::POD;
use api::rbac::Attributes;
use api::{Key, Status};
use log_archive::{Budget, Query, nanoseconds};
use registry::Actor;

/// Searches that ask the nodes at a time. Others wait for their turn, and then get a 429.
const SEARCHES_MAX: usize = 8;
const TURN_TIMEOUT: Duration = Duration::from_secs(15);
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
    searches: Semaphore,
    results: Budget,
    replies: Budget,
}

impl Default for Limits {
    fn default() -> Self {
        let [results, replies] = [RESULTS_BYTES_MAX, REPLIES_BYTES_MAX].map(Budget::new);
        Self { searches: Semaphore::new(SEARCHES_MAX), results, replies }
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
    let body = Box::pin(search(server, query)).await?;
    Ok(respond::bytes(StatusCode::OK, "application/jsonl", "").map(|_| body))
}

async fn search(server: Arc<Server>, query: Query) -> Result<Body, Status> {
    let slot = server.pools.long_running_permit()?;
    let began = nanoseconds(Timestamp::now());
    let (merged, answers) = ask_all(&server, &query).await?;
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
    let (stop, no_quorum) = (server.stop.clone(), server.quorum.lost());
    let end = async move { stop.run_until_cancelled(no_quorum).await };
    let following = query.follow.then(|| Follow::new(server, query, began, answers).into_stream());
    let frames =
        stored.chain(stream::iter(following).flatten().take_until(end)).map(move |piece| {
            let _held = &slot;
            Ok(Frame::data(piece))
        });
    Ok(StreamBody::new(frames).boxed_unsync())
}

/// A node, with why its matches are incomplete and, for a follower, its connection; or else why it
/// has not answered.
type Answer = (String, Result<(Option<String>, Option<Replies>), String>);

async fn ask_all(server: &Server, query: &Query) -> Result<(Merged, Vec<Answer>), Status> {
    let turn = timeout(TURN_TIMEOUT, server.log_searches.searches.acquire()).await;
    let _turn =
        turn.map_err(|_| Status::too_many_requests("too many searches of logs are running", 1))?;
    query::compile(query)?;
    let merged = Mutex::new(Merged::new(server, query));
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let ask = |node: String| {
        let merged = &merged;
        async move {
            let answer = timeout_at(deadline, node::ask(server, &node, query, merged)).await;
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
