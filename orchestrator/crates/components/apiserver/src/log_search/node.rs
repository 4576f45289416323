//! One kubelet's part of a search.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use tokio::time::timeout;

use api::Key;
use api::kinds::NODE;
use pod_logs::archive::{Found, Histogram, Query, Reply};
use streams::shares::{OWNER_HEADER, Owner, Pool, Share};

use crate::backend::Backend;
use crate::dispatch::Server;
use crate::respond::{self, Body};

pub(super) const LATE: &str = "the kubelet has not answered in time";
/// A kubelet that searches or follows sends heartbeats in between.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Of one match with its context.
const REPLY_BYTES_MAX: usize = 32 << 20;
const REFUSAL_BYTES_MAX: usize = 4096;

/// The result of all nodes so far.
pub(super) struct Merged {
    pub(super) found: Found,
    pub(super) histogram: Option<Histogram>,
    /// Covers `found`.
    pub(super) memory: Share,
}

/// A kubelet's answer, as it arrives.
pub(super) struct Replies {
    node: String,
    body: Body,
    unread: Bytes,
    owner: Owner,
    memory: Arc<Pool>,
}

impl Merged {
    pub(super) fn new(server: &Server, owner: &Owner, query: &Query) -> Self {
        let memory = server.log_searches.results.empty_share(owner);
        Self {
            found: Found::new(query.limit),
            histogram: query.histogram.map(Histogram::new),
            memory,
        }
    }
}

/// Adds a node's stored matches to `merged`. Returns why they are incomplete, if they are, and the
/// rest of the answer.
pub(super) async fn ask(
    server: &Server,
    owner: &Owner,
    node: &str,
    query: &Query,
    merged: &Mutex<Merged>,
) -> Result<(Option<String>, Replies), String> {
    let body = timeout(SILENCE_MAX, post(server, owner, node, query)).await.map_err(|_| LATE)??;
    let owner = owner.clone();
    let memory = Arc::clone(&server.log_searches.replies);
    let mut replies = Replies { node: node.to_owned(), body, unread: Bytes::new(), owner, memory };
    let filters = query.newer_filters();
    if !filters.is_empty()
        && !matches!(replies.next().await?.0, Reply::Applied(applied) if applied == filters)
    {
        let filters = filters.join(" and ");
        return Err(format!("its release cannot search by {filters}: upgrade the node"));
    }
    loop {
        let (reply, _memory) = replies.next().await?;
        let mut merged = merged.lock();
        match reply {
            // A kubelet of an earlier release knows only the time at which a page ends.
            Reply::Match(one) if !query.reaches(one.key(&one.line)) => {}
            Reply::Match(one) => {
                let Merged { found, memory, .. } = &mut *merged;
                found.insert(*one);
                if !found.fit_into(&mut |bytes| memory.resize(bytes)) {
                    return Err(no_memory(memory));
                }
            }
            Reply::Histogram(own) => merged.histogram.iter_mut().for_each(|all| all.merge(&own)),
            Reply::End { floor, problem } => {
                merged.found.raise_floor(floor);
                return Ok((problem, replies));
            }
            Reply::Applied(_) | Reply::Context(_) | Reply::Heartbeat => {}
        }
    }
}

fn no_memory(memory: &Share) -> String {
    format!(
        "the API server has no memory free for the node's long lines, try again: {}",
        memory.refusal()
    )
}

async fn post(server: &Server, owner: &Owner, node: &str, query: &Query) -> Result<Body, String> {
    let node =
        server.registry.get(&NODE, &Key::cluster(node)).await.map_err(|status| status.message)?;
    if node.condition("Ready").is_some_and(|ready| ready["status"] == "Unknown") {
        return Err("the kubelet has stopped posting its status".to_owned());
    }
    let body = respond::full(serde_json::to_vec(query).map_err(|error| error.to_string())?);
    let named = serde_json::to_vec(owner).map_err(|error| error.to_string())?;
    let request = Request::post("/logSearch").header(OWNER_HEADER, named).body(body);
    let request = request.map_err(|error| error.to_string())?;
    let kubelet = Backend::kubelet(server, &node).map_err(|status| status.message)?;
    let tunnel = kubelet.tunnel_permit(server, owner).map_err(|status| status.message)?;
    let exchange = kubelet.send(server, request, tunnel).await;
    let exchange = exchange.map_err(|why| format!("cannot reach the kubelet: {why}"))?;
    let (head, body) = exchange.relay(server, None, None).into_parts();
    match head.status {
        StatusCode::OK => Ok(body),
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
            Err("its release cannot search logs: upgrade the node".to_owned())
        }
        code => {
            let text = Limited::new(body, REFUSAL_BYTES_MAX).collect().await.unwrap_or_default();
            let text = String::from_utf8_lossy(&text.to_bytes()).into_owned();
            Err(format!("the kubelet answered {code}: {text}"))
        }
    }
}

impl Replies {
    /// The next reply, with the memory for it. A kubelet ends no answer before all that was asked for.
    pub(super) async fn next(&mut self) -> Result<(Reply, Share), String> {
        let mut memory = self.memory.empty_share(&self.owner);
        let line = self.line(&mut memory).await?;
        let reply = Reply::parse(&line);
        let mut reply = reply.map_err(|why| format!("the kubelet's answer is malformed: {why}"))?;
        if let Reply::Match(one) | Reply::Context(one) = &mut reply {
            one.node.clone_from(&self.node);
        }
        Ok((reply, memory))
    }

    async fn line(&mut self, memory: &mut Share) -> Result<Vec<u8>, String> {
        let mut line = Vec::new();
        loop {
            let end = memchr::memchr(b'\n', &self.unread);
            line.extend_from_slice(
                &self.unread.split_to(end.map_or(self.unread.len(), |at| at + 1)),
            );
            if line.len() > REPLY_BYTES_MAX {
                return Err("a match is too large: ask for less context".to_owned());
            }
            if !memory.resize(line.len()) {
                return Err(no_memory(memory));
            }
            if end.is_some() {
                return Ok(line);
            }
            let frame = timeout(SILENCE_MAX, self.body.frame()).await.map_err(|_| LATE)?;
            let frame =
                frame.and_then(Result::ok).ok_or("the connection to the kubelet was lost")?;
            self.unread = frame.into_data().unwrap_or_default();
        }
    }
}
