//! The lines that come after the stored ones, as each kubelet sends them.
//!
//! A node that drops out is reported once. It is asked again, like a node that joins, for the lines
//! after the last one that it has sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use pod_logs::archive::{Query, Reply, nanoseconds};
use streams::shares::{Owner, Reserved, Share};

use super::node::{self, Merged, Replies};
use super::{Answer, render};
use crate::dispatch::Server;

/// Between two looks for nodes that are not followed.
const RETRY: Duration = Duration::from_secs(2);
/// The most matches that a node makes up for.
const CATCH_UP_MAX: usize = 10_000;

pub(super) struct Follow {
    server: Arc<Server>,
    owner: Owner,
    query: Query,
    began: i64,
    nodes: BTreeMap<String, Node>,
    events: SelectAll<BoxStream<'static, (String, Event)>>,
    retry: Instant,
}

struct Node {
    /// The time after its last line.
    since: i64,
    /// It is followed, or being asked.
    is_active: bool,
    /// The client has been told that it is unreachable.
    is_reported: bool,
}

/// Events that were ready together, with the memory of their replies.
type Piece = Reserved<Vec<Arc<Share>>>;

enum Event {
    /// Its stored matches, why they are incomplete, and the rest of its answer.
    Connected(Box<(Merged, Option<String>, Replies)>),
    /// A piece of those stored matches.
    Stored(Reserved<Arc<Share>>),
    Reply(Reply, Share),
    Lost(String),
}

impl Follow {
    pub(super) fn new(
        server: Arc<Server>,
        owner: Owner,
        query: Query,
        began: i64,
        answers: Vec<Answer>,
    ) -> Self {
        let began = query.since.unwrap_or(began).max(began);
        let retry = Instant::now() + RETRY;
        let mut nodes = BTreeMap::new();
        let mut events = SelectAll::new();
        for (name, answer) in answers {
            let replies = answer.ok().and_then(|(_, replies)| replies);
            let is_active = replies.is_some();
            events.extend(replies.map(|replies| replies_of(name.clone(), replies)));
            nodes.insert(name, Node { since: began, is_active, is_reported: !is_active });
        }
        Self { server, owner, query, began, nodes, events, retry }
    }

    /// Never ends.
    pub(super) fn into_stream(self) -> BoxStream<'static, Bytes> {
        let next = |mut follow: Self| async move { Some((follow.next().await, follow)) };
        stream::unfold(self, next).boxed()
    }

    async fn next(&mut self) -> Bytes {
        let mut piece = Reserved(Vec::new(), Vec::new());
        while piece.0.is_empty() {
            let event = tokio::select! {
                Some(event) = self.events.next() => event,
                () = sleep_until(self.retry) => {
                    self.ask_missing().await;
                    continue;
                }
            };
            self.handle(event, &mut piece);
            while (1..render::PIECE_BYTES).contains(&piece.0.len()) {
                let Some(Some(event)) = self.events.next().now_or_never() else { break };
                self.handle(event, &mut piece);
            }
        }
        Bytes::from_owner(piece)
    }

    fn handle(&mut self, (name, event): (String, Event), Reserved(out, held): &mut Piece) {
        let Some(node) = self.nodes.get_mut(&name) else { return };
        match event {
            Event::Reply(Reply::Match(one), memory) => {
                node.since = node.since.max(nanoseconds(one.line.time).saturating_add(1));
                render::followed(out, &one, false);
                held.push(Arc::new(memory));
            }
            Event::Reply(Reply::Context(one), memory) => {
                render::followed(out, &one, true);
                held.push(Arc::new(memory));
            }
            Event::Reply(..) => {}
            Event::Stored(Reserved(lines, memory)) => {
                out.extend(lines);
                held.push(memory);
            }
            Event::Lost(why) => {
                node.is_active = false;
                if !std::mem::replace(&mut node.is_reported, true) {
                    out.extend(render::unreachable(&name, &why));
                }
            }
            Event::Connected(answer) => {
                let (Merged { found, memory, .. }, problem, replies) = *answer;
                if std::mem::take(&mut node.is_reported) {
                    out.extend(render::reachable(&name));
                }
                let too_many = found.floor().map(
                    |_| "its pods logged more lines before it was connected than can be shown",
                );
                let problem = problem.as_deref().or(too_many);
                out.extend(problem.into_iter().flat_map(|why| render::unreachable(&name, why)));
                let matches = found.into_matches();
                let newest =
                    matches.last().map(|last| nanoseconds(last.line.time).saturating_add(1));
                node.since = newest.unwrap_or(node.since);
                let later = replies_of(name.clone(), replies);
                let stored = render::matches(matches, memory);
                let stored = stored.map(move |piece| (name.clone(), Event::Stored(piece)));
                self.events.push(stream::iter(stored).chain(later).boxed());
            }
        }
    }

    /// Asks the nodes that are new or have dropped out.
    async fn ask_missing(&mut self) {
        for name in super::nodes(&self.server, &self.query).await.unwrap_or_default() {
            let new = Node { since: self.began, is_active: false, is_reported: false };
            let node = self.nodes.entry(name.clone()).or_insert(new);
            if std::mem::replace(&mut node.is_active, true) {
                continue;
            }
            let server = Arc::clone(&self.server);
            let owner = self.owner.clone();
            let since = Some(node.since);
            let query = Query { since, limit: CATCH_UP_MAX, histogram: None, ..self.query.clone() };
            let connect = async move {
                let merged = Mutex::new(Merged::new(&server, &owner, &query));
                let answer = node::ask(&server, &owner, &name, &query, &merged).await;
                let merged = merged.into_inner();
                let connected =
                    |(problem, rest)| Event::Connected(Box::new((merged, problem, rest)));
                (name, answer.map_or_else(Event::Lost, connected))
            };
            self.events.push(stream::once(connect).boxed());
        }
        self.retry = Instant::now() + RETRY;
    }
}

/// A node's replies, and then its loss.
fn replies_of(name: String, replies: Replies) -> BoxStream<'static, (String, Event)> {
    let events = stream::unfold(Some(replies), |replies| async move {
        let mut replies = replies?;
        Some(match replies.next().await {
            Ok((reply, memory)) => (Event::Reply(reply, memory), Some(replies)),
            Err(why) => (Event::Lost(why), None),
        })
    });
    events.map(move |event| (name.clone(), event)).boxed()
}
