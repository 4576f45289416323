//! The watch cache: one watch of the store for a kind feeds all lists and watches of clients.
//!
//! Each object is decoded once, encoded once, and copied from there into every response. A list is
//! as consistent as one from the store: it reads the store's current revision, and waits until the
//! cache's watch has reached it.
//!
//! The cache is optional. It starts with the first watch or long list of its kind, and stops when
//! it is unused, when the store is lost, when a conversion webhook fails, or when all caches
//! together grow too large. [`Listing`](super::Listing) and [`Watch`](super::Watch) read from the
//! store whenever the cache cannot serve them.

mod state;
mod topic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep, timeout};

pub(super) use self::state::{Change, State};
use self::topic::Watchers;
pub(super) use self::topic::{Subscription, Topic};
use super::{Encoded, Registry, Shared, codec, convert, key};
use api::limits::CACHE_BYTES_MAX;
use api::{Kind, Object, Selector, Status};
use etcd::{Entry, EventKind, Range, Store, StoreError, WatchBatch, WatchFrom};

/// Changes are kept, and an unused cache lives, for one to two of these.
const PERIOD: Duration = Duration::from_secs(60);
/// How often a reader requests progress, and how long it waits each time, before it reads the
/// store.
const WAITS: (usize, Duration) = (10, Duration::from_millis(100));
/// Pauses before a cache restarts: after it lost the store, and after it grew too large.
const PAUSE_LOST: Duration = Duration::from_secs(1);
const PAUSE_FULL: Duration = Duration::from_secs(600);
/// Page sizes of the initial list: the usual one, and that for kinds with a conversion webhook.
const PAGE: i64 = 100;
const PAGE_CONVERTED: i64 = 16;

/// The caches of one registry, whose tasks end with it.
#[derive(Debug, Default)]
pub(super) struct Caches {
    running: Mutex<BTreeMap<Kind, Running>>,
    bytes: Arc<AtomicUsize>,
}

/// A cache and the task that feeds it.
type Running = (Arc<Cache>, JoinSet<()>);

impl Caches {
    /// The cache of a kind, if it runs.
    pub(super) fn get(&self, kind: &Kind) -> Option<Arc<Cache>> {
        let running = lock(&self.running);
        let cache = &running.get(kind)?.0;
        cache.used.store(true, Relaxed);
        (cache.kind.is(kind) && cache.runs()).then(|| Arc::clone(cache))
    }

    /// The cache of a kind, started if necessary. `None` during the pause after a failure.
    pub(super) fn start(&self, registry: &Registry, kind: &Kind) -> Option<Arc<Cache>> {
        let mut running = lock(&self.running);
        running.retain(|_, (_, task)| task.try_join_next().is_none());
        if !running.get(kind).is_some_and(|(cache, _)| cache.kind.is(kind)) {
            let (reflector, mut task) = (Reflector::new(registry, kind), JoinSet::new());
            let cache = Arc::clone(&reflector.cache);
            task.spawn(reflector.run());
            running.insert(kind.clone(), (cache, task));
        }
        drop(running);
        self.get(kind)
    }

    /// Records that this process wrote an object of the kind at `revision`.
    pub(super) fn note_write(&self, kind: &Kind, revision: i64) {
        if let Some((cache, _)) = lock(&self.running).get(kind) {
            cache.written.fetch_max(revision, Relaxed);
        }
    }
}

/// The cache of one kind in one version.
#[derive(Debug)]
pub(super) struct Cache {
    kind: Kind,
    state: Mutex<State>,
    /// The revision that is reached.
    progress: watch::Receiver<i64>,
    /// The revision of the last change.
    changed: AtomicI64,
    /// Progress alone wakes none of them. Locked before `state`.
    watchers: Watchers,
    /// Signalled when a reader waits for progress.
    progress_requested: Notify,
    used: AtomicBool,
    /// The revision of this process's last write of the kind.
    written: AtomicI64,
}

impl Cache {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn last_change(&self) -> i64 {
        self.changed.load(Relaxed)
    }

    pub(super) fn runs(&self) -> bool {
        self.progress.has_changed().is_ok()
    }

    /// The objects in a key range; `None` while the cache has not seen this process's last write.
    pub(super) fn latest(&self, from: &[u8], to: &[u8]) -> Option<Vec<Object>> {
        self.selected(from, to, &Selector::default())
    }

    /// Those of [`Self::latest`] that a selector matches.
    pub(super) fn selected(
        &self,
        from: &[u8],
        to: &[u8],
        selector: &Selector,
    ) -> Option<Vec<Object>> {
        let revision = self.written.load(Relaxed).max(*self.progress.borrow());
        let state = self.state();
        let found = state.range((from, to), None, revision)?.map(|(_, one)| one);
        let found: Vec<_> =
            found.filter(|one| selector.selects(&one.selectable)).cloned().collect();
        drop(state);
        Some(found.iter().map(|one| one.decode()).collect())
    }

    /// Waits briefly for a revision, and returns whether it was reached.
    pub(super) async fn wait_for(&self, revision: i64) -> bool {
        let mut progress = self.progress.clone();
        // The store does not answer a request for progress while the watch catches up.
        for _ in 0..WAITS.0 {
            if *progress.borrow() < revision {
                self.progress_requested.notify_one();
            }
            if let Ok(reached) = timeout(WAITS.1, progress.wait_for(|at| *at >= revision)).await {
                return reached.is_ok();
            }
        }
        false
    }
}

/// Keeps a cache up to date, and empties it when it ends.
struct Reflector {
    /// The registry owns this task.
    registry: Weak<Shared>,
    store: Store,
    cache: Arc<Cache>,
    progress: watch::Sender<i64>,
    /// Bytes held by all caches, and by this one.
    all_bytes: Arc<AtomicUsize>,
    bytes: usize,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Conversion(#[from] Status),
    #[error("the caches hold more than {CACHE_BYTES_MAX} bytes")]
    Full,
}

impl Reflector {
    fn new(registry: &Registry, kind: &Kind) -> Self {
        let progress = watch::Sender::new(0);
        let cache = Arc::new(Cache {
            kind: kind.clone(),
            state: Mutex::default(),
            progress: progress.subscribe(),
            changed: AtomicI64::new(0),
            watchers: Watchers::default(),
            progress_requested: Notify::new(),
            used: AtomicBool::new(true),
            written: AtomicI64::new(0),
        });
        Self {
            registry: Arc::downgrade(&registry.shared),
            store: registry.store().clone(),
            cache,
            progress,
            all_bytes: Arc::clone(&registry.shared.caches.bytes),
            bytes: 0,
        }
    }

    async fn run(mut self) {
        let Err(failure) = self.follow().await else { return };
        let kind = self.cache.kind.clone();
        drop(self);
        let pause = match failure {
            Failure::Store(_) => {
                logging::debug!(?kind, "the watch cache has lost the store: {failure}");
                return sleep(PAUSE_LOST).await;
            }
            Failure::Conversion(_) => PERIOD,
            Failure::Full => PAUSE_FULL,
        };
        logging::warn!(?kind, "served without a watch cache: {failure}");
        sleep(pause).await;
    }

    /// Returns when nobody uses the cache.
    async fn follow(&mut self) -> Result<(), Failure> {
        let all = Range::prefix(key::prefix(&self.cache.kind, None));
        let limit = convert::webhook(&self.cache.kind).map_or(PAGE, |_| PAGE_CONVERTED);
        let mut mark = self.load(Range { limit, ..all.clone() }).await?;
        let (key, range_end, start_revision) = (all.key, all.range_end, mark + 1);
        let from = WatchFrom { key, range_end, start_revision, ..WatchFrom::default() };
        let mut changes = self.store.watch(from).await?;
        let mut periods = interval_at(Instant::now() + PERIOD, PERIOD);
        loop {
            tokio::select! {
                batch = changes.recv() => self.apply(batch.ok_or(StoreError::Overrun)??).await?,
                () = self.cache.progress_requested.notified() => changes.request_progress(),
                _ = periods.tick() => {
                    // This task and the map hold one reference each; any further one is a reader's.
                    if !self.cache.used.swap(false, Relaxed) && Arc::strong_count(&self.cache) <= 2 {
                        return Ok(());
                    }
                    self.cache.state().forget(mark);
                    mark = *self.progress.borrow();
                    // Bookmarks must not fall behind the compaction.
                    changes.request_progress();
                }
            }
        }
    }

    async fn load(&mut self, mut range: Range) -> Result<i64, Failure> {
        loop {
            let mut page = self.store.page(&mut range).await?;
            self.convert(page.entries.iter_mut().collect()).await?;
            if range.revision == 0 {
                range.revision = page.revision;
            }
            for entry in &page.entries {
                if let Some(object) = self.encode(entry) {
                    self.cache.state().load(own_key(entry), object);
                }
            }
            self.count_bytes()?;
            match page.entries.last().filter(|_| page.more) {
                Some(last) => range.key = [&last.key, &b"\0"[..]].concat().into(),
                None => break,
            }
        }
        self.cache.state().advance(range.revision);
        self.cache.changed.store(range.revision, Relaxed);
        self.progress.send_replace(range.revision);
        Ok(range.revision)
    }

    async fn apply(&mut self, mut batch: WatchBatch) -> Result<(), Failure> {
        self.convert(batch.events.iter_mut().map(|event| &mut event.entry).collect()).await?;
        let put =
            batch.events.iter().map(|event| (event.kind == EventKind::Put).then_some(&event.entry));
        let objects: Vec<_> = put.map(|entry| self.encode(entry?)).collect();
        let (mut state, mut changed) = (self.cache.state(), BTreeSet::new());
        for (event, object) in batch.events.iter().zip(objects) {
            state.apply(event.entry.mod_revision, own_key(&event.entry), object, &mut changed);
        }
        state.advance(batch.revision);
        drop(state);
        if !batch.events.is_empty() {
            self.cache.changed.store(batch.revision, Relaxed);
            self.cache.watchers.wake(&changed);
        }
        self.progress.send_modify(|reached| *reached = batch.revision.max(*reached));
        self.count_bytes()
    }

    async fn convert(&self, entries: Vec<&mut Entry>) -> Result<(), Status> {
        let shared = self.registry.upgrade().ok_or_else(|| Status::unavailable("shutting down"))?;
        let registry = Registry { shared, validator: None, calls_hooks: false };
        registry.convert_entries(&self.cache.kind, entries).await
    }

    fn encode(&self, entry: &Entry) -> Option<Arc<Encoded>> {
        let kind = &self.cache.kind;
        key::parse(kind, &entry.key)?;
        Some(Encoded::new(
            kind,
            codec::decode_or_skip(kind, &entry.key, &entry.value, entry.mod_revision)?,
        ))
    }

    fn count_bytes(&mut self) -> Result<(), Failure> {
        let before = std::mem::replace(&mut self.bytes, self.cache.state().bytes());
        self.all_bytes.fetch_sub(before, Relaxed);
        let all = self.all_bytes.fetch_add(self.bytes, Relaxed) + self.bytes;
        if all > CACHE_BYTES_MAX && self.bytes > before { Err(Failure::Full) } else { Ok(()) }
    }
}

impl Drop for Reflector {
    fn drop(&mut self) {
        *self.cache.state() = State::default();
        self.cache.watchers.wake_all();
        self.all_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// A copy of the key, which does not keep the store's whole response alive.
fn own_key(entry: &Entry) -> Bytes {
    Bytes::copy_from_slice(&entry.key)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::Key;
    use api::kinds::SECRET;
    use etcd::WatchEvent;

    fn created(revision: i64, bytes: usize) -> WatchBatch {
        let mut object = Object::new(&SECRET, &Key::namespaced("a", revision.to_string()));
        object.set_annotation("fill", &"x".repeat(bytes));
        let entry = Entry {
            key: key::object(&SECRET, &object.key()).into(),
            value: codec::encode(&object),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        };
        WatchBatch {
            revision,
            events: vec![WatchEvent { kind: EventKind::Put, entry, prev: None }],
        }
    }

    #[tokio::test]
    async fn the_cache_that_exceeds_the_limit_ends_and_frees_its_share() {
        let unused = tonic::transport::Endpoint::from_static("http://127.0.0.1:0").connect_lazy();
        let registry = Registry::new(Store::from_channel(unused), Default::default());
        let (all, of_others) = (&registry.shared.caches.bytes, CACHE_BYTES_MAX - 10_000);
        all.store(of_others, Relaxed);
        let mut reflector = Reflector::new(&registry, &SECRET);
        let cache = Arc::clone(&reflector.cache);
        reflector.apply(created(1, 100)).await.expect("there is room");
        assert!(matches!(reflector.apply(created(2, 10_000)).await, Err(Failure::Full)));
        drop(reflector);
        assert_eq!((all.load(Relaxed), cache.runs()), (of_others, false));
    }
}
