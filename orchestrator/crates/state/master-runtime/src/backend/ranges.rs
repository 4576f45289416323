//! Lists and watches as ranges of keys in the store.

use tokio::task::JoinSet;

use api::Kind;
use api::kinds::POD;
use controller_runtime::backend::{Failure, Record, Reply, Scope, Sink, Watch};
use controller_runtime::bulk;
use registry::{codec, key};
use store_client::{Entry, EventKind, Range, Store, StoreError, WatchFrom, WatchStream};

/// Objects per page of a list.
const PAGE: i64 = 1000;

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

/// Reads each page while the one before it is parsed.
pub(super) async fn list(
    store: &Store,
    kind: &Kind,
    scope: &Scope,
    sink: Sink<'_>,
) -> Result<i64, StoreError> {
    let keys = Keys::of(kind, scope);
    let mut range = Range { limit: PAGE, ..keys.range() };
    let mut page = store.page(&mut range).await?;
    range.revision = page.revision;
    let mut reading = JoinSet::new();
    loop {
        if page.more
            && let Some(last) = page.entries.last()
        {
            // The smallest key after the last one.
            range.key = [&last.key[..], &[0]].concat().into();
            let store = store.clone();
            let mut next = range.clone();
            reading.spawn(async move {
                let page = store.page(&mut next).await;
                page.map(|page| (page, next))
            });
        }
        let entries = page.entries.into_iter();
        let deliver = |entry| keys.deliver(entry, EventKind::Put, sink);
        bulk::run(entries.len(), Box::new(|| entries.for_each(deliver)));
        match reading.join_next().await {
            Some(Ok(read)) => (page, range) = read?,
            // The task has panicked, or the runtime is shutting down.
            Some(Err(_)) => page = store.page(&mut range).await?,
            None => return Ok(range.revision),
        }
    }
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
