//! The watch cache: one watch of the store for a kind feeds all lists and watches of clients.
//!
//! Objects are kept as their stored [`text`], and what clients have asked for of late is shared
//! ([`recent`]). A list is as consistent as one from the store: it reads the store's current
//! revision, and waits until the cache's watch has reached it.
//!
//! The cache is optional. It starts with the first watch or long list of its kind, and stops when
//! it is unused, when the store is lost, when a conversion webhook fails, or when all caches
//! together grow too large. [`Listing`](super::Listing) and [`Watch`](super::Watch) read from the
//! store whenever the cache cannot serve them.

mod backfill;
mod recent;
mod state;
mod text;
mod topic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep, timeout};

pub(super) use self::recent::{Memo, RecentEncodings};
pub(super) use self::state::{Change, State};
pub(super) use self::text::{Compressor, Text};
use self::topic::Watchers;
pub(super) use self::topic::{Subscription, Topic, indexed_member, indexed_value};
use super::{Encoded, Registry, Shared, convert, key};
use api::limits::CACHE_BYTES_MAX;
use api::{Kind, Object, Status};
use store_client::{Entry, EventKind, Range, Store, StoreError, WatchBatch, WatchEvent, WatchFrom};

/// Changes are kept, and an unused cache lives, for one to two of these.
const PERIOD: Duration = Duration::from_secs(60);
/// A list of more objects is worth a watch cache, and worth waiting for it.
pub(super) const LONG: u16 = 250;
/// How often a reader that waits for a revision repeats its progress request.
const POLL: Duration = Duration::from_millis(100);
/// Once a cache's objects take more bytes than this, it compresses further ones.
const PLAIN_BYTES_MAX: usize = 24 << 20;
/// Pauses before a cache restarts: after it lost the store, and after it grew too large.
const PAUSE_LOST: Duration = Duration::from_secs(1);
const PAUSE_FULL: Duration = Duration::from_secs(600);
/// Objects in the first page of the initial list, and in all pages that a webhook converts.
const PAGE_MIN: i64 = 16;
/// Other pages have at most so many objects, and about so many bytes.
const PAGE_MAX: i64 = 500;
const PAGE_BYTES: usize = 2 << 20;
/// Objects that are loaded before other tasks get their turn.
const LOADED_AT_ONCE: usize = 100;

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
        let running = self.running.lock();
        let cache = &running.get(kind)?.0;
        cache.used.store(true, Relaxed);
        if cache.kind.is(kind) && cache.runs() { Some(Arc::clone(cache)) } else { None }
    }

    /// The cache of a kind, started if necessary. `None` during the pause after a failure.
    pub(super) fn start(&self, registry: &Registry, kind: &Kind) -> Option<Arc<Cache>> {
        let mut running = self.running.lock();
        // The task of a failed cache sleeps through its pause, so its entry prevents a restart.
        running.retain(|_, (_, task)| task.try_join_next().is_none());
        if !running.get(kind).is_some_and(|(cache, _)| cache.kind.is(kind)) {
            let reflector = Reflector::new(registry, kind);
            let mut task = JoinSet::new();
            let cache = Arc::clone(&reflector.cache);
            task.spawn(reflector.run());
            running.insert(kind.clone(), (cache, task));
        }
        drop(running);

        self.get(kind)
    }

    /// The cache of a kind once it has all objects; `None` if it fails. For readers that would
    /// otherwise each read the whole kind from the store, as all nodes would after a restart.
    pub(super) async fn filled(&self, registry: &Registry, kind: &Kind) -> Option<Arc<Cache>> {
        let is_lost =
            || self.running.lock().get(kind).is_some_and(|running| running.0.lost.load(Relaxed));
        if registry.cache(kind).is_none() && is_lost() {
            sleep(PAUSE_LOST + POLL).await;
        }

        let cache = registry.cache(kind)?;
        cache.progress.clone().wait_for(|at| *at > 0).await.ok()?;
        Some(cache)
    }

    /// Records that this process wrote an object of the kind at `revision`.
    pub(super) fn note_write(&self, kind: &Kind, revision: i64) {
        if let Some((cache, _)) = self.running.lock().get(kind) {
            cache.written.fetch_max(revision, Relaxed);
        }
    }
}

/// The cache of one kind in one version.
#[derive(Debug)]
pub(super) struct Cache {
    kind: Kind,
    state: Mutex<State>,
    /// The revision that the cache has reached; 0 while it fills. Closed when the cache ends.
    progress: watch::Receiver<i64>,
    /// The revision of the last change.
    changed: AtomicI64,
    /// The watchers, by topic. Progress alone wakes none of them. Locked before `state`.
    watchers: Watchers,
    /// Signalled when a reader waits for progress.
    progress_requested: Notify,
    /// Whether a [`Self::backfill`] has failed. The lock is held during each backfill.
    has_backfill_failed: tokio::sync::Mutex<bool>,
    /// A reader has asked for the cache in the current [`PERIOD`].
    used: AtomicBool,
    /// The cache has ended because it lost the store, and may soon start again.
    lost: AtomicBool,
    /// The revision of this process's last write of the kind.
    written: AtomicI64,
}

impl Cache {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn last_change(&self) -> i64 {
        self.changed.load(Relaxed)
    }

    pub(super) fn runs(&self) -> bool {
        self.progress.has_changed().is_ok()
    }

    /// The objects in a key range; `None` while the cache has not seen this process's last write.
    pub(super) fn latest(&self, from: &[u8], to: &[u8]) -> Option<Vec<Arc<Encoded>>> {
        self.latest_of(from, to, &Topic::All)
    }

    /// The objects of [`Self::latest`] that belong to a topic.
    pub(super) fn selected(&self, from: &[u8], to: &[u8], topic: &Topic) -> Option<Vec<Object>> {
        let found = self.latest_of(from, to, topic)?;
        Some(found.iter().map(|encoded| encoded.decode_on_demand()).collect())
    }

    fn latest_of(&self, from: &[u8], to: &[u8], topic: &Topic) -> Option<Vec<Arc<Encoded>>> {
        let revision = self.written.load(Relaxed).max(*self.progress.borrow());
        let state = self.state();
        let found = state.range((from, to), topic, revision)?;
        Some(found.map(|(_, one)| Arc::clone(one)).collect())
    }

    /// Waits briefly for a revision, and returns whether it was reached.
    pub(super) async fn wait_for(&self, revision: i64) -> bool {
        self.wait_up_to(Duration::from_secs(1), revision).await
    }

    pub(super) async fn wait_up_to(&self, time: Duration, revision: i64) -> bool {
        let mut progress = self.progress.clone();
        // The store does not answer a request for progress while the watch catches up.
        for _ in 0..time.as_millis() / POLL.as_millis() {
            if *progress.borrow() < revision {
                self.progress_requested.notify_one();
            }
            if let Ok(reached) = timeout(POLL, progress.wait_for(|at| *at >= revision)).await {
                return reached.is_ok();
            }
        }
        false
    }
}

/// Keeps a cache up to date, and empties it when it ends.
struct Reflector {
    /// A weak handle, because the registry owns this task.
    registry: Weak<Shared>,
    store: Store,
    cache: Arc<Cache>,
    progress: watch::Sender<i64>,
    recent: Arc<RecentEncodings>,
    compressor: Compressor,
    /// The objects exceed [`PLAIN_BYTES_MAX`].
    compresses: bool,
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
            has_backfill_failed: false.into(),
            used: AtomicBool::new(true),
            lost: AtomicBool::new(false),
            written: AtomicI64::new(0),
        });

        Self {
            registry: Arc::downgrade(&registry.shared),
            store: registry.store().clone(),
            cache,
            progress,
            recent: Arc::default(),
            compressor: Compressor::default(),
            compresses: false,
            all_bytes: Arc::clone(&registry.shared.caches.bytes),
            bytes: 0,
        }
    }

    /// Feeds the cache. After a failure it empties the cache, and sleeps until a restart is
    /// allowed.
    async fn run(mut self) {
        let Err(failure) = self.follow().await else { return };
        let kind = self.cache.kind.clone();
        self.cache.lost.store(matches!(failure, Failure::Store(_)), Relaxed);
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

    /// Lists the kind, then applies its changes. Returns when nobody uses the cache.
    async fn follow(&mut self) -> Result<(), Failure> {
        let all = Range::prefix(key::prefix(&self.cache.kind, None));
        let mut mark = self.load(Range { limit: PAGE_MIN, ..all.clone() }).await?;

        let key = all.key;
        let range_end = all.range_end;
        let start_revision = mark + 1;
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

                    // `mark` is the revision of one period ago.
                    self.cache.state().forget(mark);
                    self.recent.clear();
                    self.compressor.sweep();
                    mark = *self.progress.borrow();
                    // Bookmarks must not fall behind the compaction.
                    changes.request_progress();
                }
            }
        }
    }

    /// Lists all objects. The store reads each page while the one before is loaded.
    async fn load(&mut self, mut range: Range) -> Result<i64, Failure> {
        let store = self.store.clone();
        let mut page = store.page(&mut range).await?;
        range.revision = page.revision;

        while page.more
            && let Some(last) = page.entries.last()
        {
            // The smallest key after the last one.
            range.key = [&last.key, &b"\0"[..]].concat().into();
            if convert::webhook(&self.cache.kind).is_none() {
                let bytes: usize = page.entries.iter().map(|entry| entry.value.len()).sum();
                let fitting = i64::try_from(PAGE_BYTES * page.entries.len() / bytes.max(1));
                range.limit = fitting.unwrap_or(PAGE_MAX).clamp(PAGE_MIN, PAGE_MAX);
            }

            let (next, loaded) = tokio::join!(store.page(&mut range), self.load_page(page.entries));
            loaded?;
            page = next?;
        }
        self.load_page(page.entries).await?;

        self.cache.state().advance(range.revision);
        self.cache.changed.store(range.revision, Relaxed);
        self.progress.send_replace(range.revision);
        Ok(range.revision)
    }

    async fn load_page(&mut self, mut entries: Vec<Entry>) -> Result<(), Failure> {
        self.convert(entries.iter_mut().collect()).await?;
        for chunk in entries.chunks(LOADED_AT_ONCE) {
            tokio::task::yield_now().await;
            for entry in chunk {
                if let Some(object) = self.encode(entry) {
                    self.cache.state().load(own_key(entry), object);
                }
            }
        }
        self.count_bytes()
    }

    /// Applies a batch of the store's watch, and wakes the watchers that it concerns.
    async fn apply(&mut self, mut batch: WatchBatch) -> Result<(), Failure> {
        self.convert(batch.events.iter_mut().map(|event| &mut event.entry).collect()).await?;
        let encode = |event: &WatchEvent| {
            if event.kind == EventKind::Put { self.encode(&event.entry) } else { None }
        };
        let objects: Vec<_> = batch.events.iter().map(encode).collect();

        let mut state = self.cache.state();
        let mut changed = BTreeSet::new();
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

    fn encode(&mut self, entry: &Entry) -> Option<Arc<Encoded>> {
        let kind = &self.cache.kind;
        key::parse(kind, &entry.key)?;
        let compressor = if self.compresses { Some(&mut self.compressor) } else { None };
        Encoded::cached(kind, entry, &self.recent, compressor)
    }

    /// Updates the total size of all caches. Fails if that is over the limit and this cache grew.
    fn count_bytes(&mut self) -> Result<(), Failure> {
        let state = self.cache.state();
        self.compresses = state.object_bytes() > PLAIN_BYTES_MAX;

        let before = std::mem::replace(&mut self.bytes, state.bytes() + self.compressor.bytes());
        self.all_bytes.fetch_sub(before, Relaxed);
        let all = self.all_bytes.fetch_add(self.bytes, Relaxed) + self.bytes;
        if all > CACHE_BYTES_MAX && self.bytes > before { Err(Failure::Full) } else { Ok(()) }
    }
}

impl Drop for Reflector {
    fn drop(&mut self) {
        // Closed first, so that a reader who finds the cache empty also finds that it has ended.
        self.progress = watch::Sender::new(0);
        *self.cache.state() = State::default();
        self.recent.clear();
        self.cache.watchers.wake_all();
        self.all_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// A copy of the key, which does not keep the store's whole response alive.
fn own_key(entry: &Entry) -> Bytes {
    Bytes::copy_from_slice(&entry.key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::Key;
    use api::kinds::SECRET;

    fn created(revision: i64, bytes: usize) -> WatchBatch {
        let mut object = Object::new(&SECRET, &Key::namespaced("a", revision.to_string()));
        object.set_annotation("fill", &"x".repeat(bytes));
        let entry = crate::item::tests::entry(&SECRET, &object, revision);
        WatchBatch {
            revision,
            events: vec![WatchEvent { kind: EventKind::Put, entry, prev: None }],
        }
    }

    fn registry() -> Registry {
        let unused = tonic::transport::Endpoint::from_static("http://127.0.0.1:0").connect_lazy();
        Registry::new(Store::from_channel(unused), Default::default())
    }

    #[tokio::test]
    async fn only_a_large_cache_compresses() {
        let mut reflector = Reflector::new(&registry(), &SECRET);
        let entry = created(1, 100_000).events.remove(0).entry;
        let plain = reflector.encode(&entry).expect("readable");
        for nth in 0..=PLAIN_BYTES_MAX / plain.bytes() {
            reflector.cache.state().load(nth.to_string().into(), Arc::clone(&plain));
        }
        reflector.count_bytes().expect("there is room");
        let compressed = reflector.encode(&entry).expect("readable");
        assert!(compressed.bytes() < plain.bytes() / 10 && !compressed.differs(&plain));
    }

    #[tokio::test]
    async fn the_cache_that_exceeds_the_limit_ends_and_frees_its_share() {
        let registry = registry();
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
