//! Lists and watches as ranges of keys in the store.

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use api::Kind;
use api::kinds::POD;
use controller_runtime::backend::{Failure, Record, Reply, Scope, Sink, Watch};
use controller_runtime::bulk;
use registry::{codec, key};
use store_client::{
    Entry, EventKind, Range, RangeResponse, Store, StoreError, WatchFrom, WatchStream,
};

/// Objects per page of a list.
const PAGE: i64 = 1000;
/// Pages that are read before the parser needs them.
const PAGES_AHEAD: usize = 2;

/// The store has no summaries, and only pods have an index by node.
pub(super) fn widen(kind: &Kind, scope: Scope) -> Scope {
    match scope {
        Scope::Summaries => Scope::All,
        Scope::Node(_) if *kind != *POD => Scope::All,
        narrow => narrow,
    }
}

/// The keys of a scope.
struct Keys {
    kind: Kind,
    scope: Scope,
}

impl Keys {
    fn of(kind: &Kind, scope: &Scope) -> Self {
        Self { kind: kind.clone(), scope: widen(kind, scope.clone()) }
    }

    fn range(&self) -> Range {
        match &self.scope {
            Scope::All | Scope::Summaries => Range::prefix(key::prefix(&self.kind, None)),
            Scope::Namespace(namespace) => Range::prefix(key::prefix(&self.kind, Some(namespace))),
            Scope::Node(node) => Range::prefix(key::pods_by_node(node)),
            Scope::Named(name) => Range::key(key::object(&self.kind, name)),
        }
    }

    fn deliver(&self, entry: Entry, event: EventKind, sink: Sink<'_>) {
        let name = match self.scope {
            Scope::Node(_) => key::parse_pod_by_node(&entry.key).map(|(_, pod)| pod),
            _ => key::parse(&self.kind, &entry.key),
        };
        let Some(key) = name else {
            return logging::warn!(key = ?entry.key, "a key that names no object is skipped");
        };
        let value = (event == EventKind::Put).then_some(entry.value);
        sink(Record::new(key, entry.mod_revision, value, codec::text));
    }
}

/// Parses the pages of a list while another thread reads the next ones.
///
/// After a restart, thousands of reconnecting nodes fill the runtime's queue, and a task that waits
/// goes to the end of it. A parser that finds its next page ready does not wait.
pub(super) async fn list(
    store: &Store,
    kind: &Kind,
    scope: &Scope,
    sink: Sink<'_>,
) -> Result<i64, StoreError> {
    let keys = Keys::of(kind, scope);
    let mut range = Range { limit: PAGE, ..keys.range() };
    let mut page = store.page(&mut range).await?;
    let revision = page.revision;

    let (to_parser, mut pages) = mpsc::channel(PAGES_AHEAD);
    let mut reader = JoinSet::new();
    if let Some(start) = next_start(&page) {
        let rest = Range { key: start.into(), revision, ..range };
        bulk::spawn(&mut reader, Box::pin(read_pages(store.clone(), rest, to_parser)));
    }

    loop {
        let is_last = next_start(&page).is_none();
        let entries = page.entries.into_iter();
        let deliver = |entry| keys.deliver(entry, EventKind::Put, sink);
        bulk::run(entries.len(), Box::new(|| entries.for_each(deliver)));
        if is_last {
            return Ok(revision);
        }

        // The reader ends early only if it panics, or if the runtime shuts down.
        let broken_off = || StoreError::Unavailable("the list has broken off".to_owned());
        page = pages.recv().await.ok_or_else(broken_off)??;
    }
}

/// Sends the pages of a range, up to the last page or the first error. Ends with the parser.
async fn read_pages(
    store: Store,
    mut range: Range,
    parser: mpsc::Sender<Result<RangeResponse, StoreError>>,
) {
    while let Ok(permit) = parser.reserve().await {
        let page = tokio::select! {
            biased;
            () = parser.closed() => return,
            page = store.page(&mut range) => page,
        };
        let start = page.as_ref().ok().and_then(next_start);
        permit.send(page);

        let Some(start) = start else { return };
        range.key = start.into();
    }
}

/// The smallest key after a page, if another page follows.
fn next_start(page: &RangeResponse) -> Option<Vec<u8>> {
    let last = page.entries.last()?;
    page.more.then(|| [&last.key[..], &[0]].concat())
}

pub(super) struct RangeWatch {
    keys: Keys,
    stream: WatchStream,
}

impl RangeWatch {
    pub(super) async fn start(
        store: &Store,
        kind: &Kind,
        scope: &Scope,
        revision: i64,
    ) -> Result<Self, StoreError> {
        let keys = Keys::of(kind, scope);
        let Range { key, range_end, .. } = keys.range();
        // Periodic progress spares a list after a compaction, which matters only for a long one.
        let progress = keys.scope == Scope::All;
        let from =
            WatchFrom { key, range_end, start_revision: revision + 1, prev_kv: false, progress };
        Ok(Self { keys, stream: store.watch(from).await? })
    }
}

impl Watch for RangeWatch {
    fn next<'a>(&'a mut self, sink: Sink<'a>) -> Reply<'a, Option<i64>, Failure> {
        Box::pin(async move {
            let Some(batch) = self.stream.recv().await.transpose()? else { return Ok(None) };
            for event in batch.events {
                self.keys.deliver(event.entry, event.kind, sink);
            }
            Ok(Some(batch.revision))
        })
    }

    fn request_progress(&mut self) {
        self.stream.request_progress();
    }
}
