//! The newest matches of a search. A kubelet collects them from blocks, and the API server from
//! kubelets, in the same way.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::archive::histogram::Histogram;
use crate::archive::stream::{Line, Stream, StreamId, nanoseconds};

/// The matches of one search take no more memory than this, whatever its limit.
const BYTES_MAX: usize = 32 << 20;
/// The most bytes of context on one side of a match.
pub(crate) const CONTEXT_BYTES_MAX: usize = 1 << 20;

/// A line that matches, with its neighbours.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Match {
    /// The line's stream.
    pub stream: StreamId,
    /// The pod's node. The API server fills it in.
    #[serde(skip)]
    pub node: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's uid.
    pub uid: String,
    /// The container's name.
    pub container: String,
    /// How often the container was started before.
    pub restart_count: u32,
    /// The pod has left its node.
    pub gone: bool,
    /// The line.
    pub line: Line,
    /// The lines before it and after it.
    pub context: Vec<Line>,
}

/// One line of JSON in a kubelet's answer to a [`Query`](crate::archive::Query).
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reply {
    /// The first reply to a query with [newer filters](crate::archive::Query::newer_filters): those that the
    /// kubelet applies.
    Applied(Vec<String>),
    /// A match. Before `End` the newest comes first; after it, the oldest.
    Match(Box<Match>),
    /// A line after a match that was sent while following.
    Context(Box<Match>),
    /// The histogram of all stored matches.
    Histogram(Histogram),
    /// All that is stored has been sent.
    End {
        /// The newest match that was left out.
        floor: Option<Key>,
        /// Why matches may be missing.
        problem: Option<String>,
    },
    /// A follower has had nothing to send for a while.
    Heartbeat,
}

/// Orders all lines of all nodes: time, stream and position.
pub type Key = (i64, StreamId, u64);

/// The newest matches so far.
#[derive(Debug)]
pub struct Found {
    matches: BTreeMap<Key, Box<Match>>,
    limit: usize,
    bytes: usize,
    /// The newest match that is left out. All older ones are too, so the result has no hole.
    floor: Option<Key>,
}

impl Reply {
    /// Appends the reply to `out` as one line of JSON.
    pub fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(&mut *out, self).expect("it has no map with other keys than numbers");
        out.push(b'\n');
    }

    /// Parses a line that [`Self::write`] has written.
    pub fn parse(line: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(line).map_err(|error| error.to_string())
    }
}

impl Match {
    pub(crate) fn new(stream: &Stream, line: Line, context: Vec<Line>) -> Self {
        let source = &stream.source;
        Self {
            stream: stream.id,
            node: String::new(),
            namespace: source.namespace.clone(),
            pod: source.pod.clone(),
            uid: source.uid.clone(),
            container: source.container.clone(),
            restart_count: source.restart_count,
            gone: stream.gone,
            line,
            context,
        }
    }

    /// The sort key of the matching line, or of a line of its context.
    pub fn key(&self, line: &Line) -> Key {
        (nanoseconds(line.time), self.stream, line.position)
    }

    fn bytes(&self) -> usize {
        let names = [&self.node, &self.namespace, &self.pod, &self.uid, &self.container];
        let context = self.context.iter().map(Line::bytes);
        let own = size_of::<Self>() + self.line.bytes();
        own + names.map(String::len).into_iter().chain(context).sum::<usize>()
    }
}

impl Found {
    /// Keeps at most `limit` matches.
    pub fn new(limit: usize) -> Self {
        Self { matches: BTreeMap::new(), limit, bytes: 0, floor: None }
    }

    /// Adds a match, which may push out the oldest.
    pub fn insert(&mut self, new: Match) {
        let key = new.key(&new.line);
        if !self.wants(key) {
            return;
        }

        self.bytes += new.bytes();
        self.bytes -= self.matches.insert(key, Box::new(new)).map_or(0, |same| same.bytes());
        while self.matches.len() > self.limit || (self.bytes > BYTES_MAX && self.matches.len() > 1)
        {
            self.drop_oldest();
        }
    }

    /// Leaves out the matches up to the [floor](Self::floor) of a part of the search.
    pub fn raise_floor(&mut self, floor: Option<Key>) {
        while self.matches.first_key_value().is_some_and(|(key, _)| Some(*key) <= floor) {
            self.drop_oldest();
        }
        self.floor = self.floor.max(floor);
    }

    /// The newest match that was left out, if any was.
    pub fn floor(&self) -> Option<Key> {
        self.floor
    }

    /// Leaves out the oldest matches until `reserve` grants the bytes of the others. It must always
    /// grant 0 bytes. Returns false if not even the newest match is left.
    pub fn fit_into(&mut self, reserve: &mut dyn FnMut(usize) -> bool) -> bool {
        let was_empty = self.matches.is_empty();
        while !reserve(self.bytes) {
            self.drop_oldest();
        }
        was_empty || !self.matches.is_empty()
    }

    /// The key of the oldest match.
    pub fn oldest(&self) -> Option<Key> {
        self.matches.keys().next().copied()
    }

    /// The matches, the oldest first.
    pub fn into_matches(self) -> Vec<Match> {
        self.matches.into_values().map(|found| *found).collect()
    }

    pub(crate) fn wants(&self, key: Key) -> bool {
        self.floor < Some(key)
    }

    /// Whether no match up to this time would be kept.
    pub(crate) fn is_past(&self, time: i64) -> bool {
        self.floor.is_some_and(|(floor, ..)| time < floor)
    }

    fn drop_oldest(&mut self) {
        if let Some((key, oldest)) = self.matches.pop_first() {
            self.bytes -= oldest.bytes();
            self.floor = Some(key);
        }
    }
}
