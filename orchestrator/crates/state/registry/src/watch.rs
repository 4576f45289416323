//! Watching: the changes of a kind as a stream.
//!
//! The store reports keys that were put or deleted; a watcher needs objects that were added to,
//! modified in or deleted from its selection. With a selector these differ, and the previous value,
//! which the store sends along, decides: an object that stops matching is *deleted* for this
//! watcher, in its last matching state but with the revision of the change.
//!
//! A watcher that may use the watch cache reads from it whenever the cache has its revision or can
//! be extended to it, and otherwise from its own watch of the store. The exception is a watch like
//! that of a node's pods in a large cluster: in the store, each of thousands would read the changes
//! of all pods. It expires instead, as upstream's does.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::cache::{Cache, Change, LONG, Subscription, Topic};
use super::listing::Listing;
use super::options::{ListOptions, WatchOptions};
use super::{Item, Registry, codec, compact, convert, key, summary};
use api::{Key, Kind, Object, Selector, Status};
use store_client::{Entry, EventKind, StoreError, WatchEvent, WatchFrom, WatchStream};

/// How often a watcher that asked for bookmarks gets one. Changes outside its selection must not
/// delay them: it could not resume once its revision is compacted.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// How often a quiet watch of the store asks for progress, to reach the cache's history.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(1);
/// Changes taken from the watch cache at once. A stalled watcher keeps them alive.
const CHANGES_AT_ONCE: usize = 16;

/// One change of one object, as a watcher sees it.
#[derive(Debug, Clone)]
pub enum Event<T = Object> {
    /// The object was created, or began to match.
    Added(T),
    /// The object changed.
    Modified(T),
    /// The object was deleted, or stopped matching; this is its last matching state.
    Deleted(T),
    /// All changes up to this revision have been delivered.
    Bookmark(i64),
    /// All objects that existed at this revision have been delivered; changes follow.
    Complete(i64),
}

impl<T> Event<T> {
    fn map<U>(self, change: impl FnOnce(T) -> U) -> Event<U> {
        match self {
            Self::Added(one) => Event::Added(change(one)),
            Self::Modified(one) => Event::Modified(change(one)),
            Self::Deleted(one) => Event::Deleted(change(one)),
            Self::Bookmark(revision) => Event::Bookmark(revision),
            Self::Complete(revision) => Event::Complete(revision),
        }
    }
}

/// A running watch. An error is its last item.
#[derive(Debug)]
pub struct Watch {
    registry: Registry,
    kind: Kind,
    namespace: Option<String>,
    options: WatchOptions,
    phase: Phase,
    /// When the next bookmark is due.
    bookmark: Pin<Box<Sleep>>,
    /// The time of one extra bookmark, outside the interval.
    last_bookmark: Option<Instant>,
    /// All changes up to this revision are delivered, or wait in `phase`.
    revision: i64,
    cache: Option<Arc<Cache>>,
    topic: Topic,
    /// The topic [implies](Topic::implies) the selector.
    selects_topic: bool,
}

/// Where a watch's next event comes from.
#[derive(Debug)]
enum Phase {
    /// The initial list of existing objects.
    InitialList(Box<Listing>),
    /// A watch of the store. Its changes stay encoded until they are delivered.
    Stored {
        stream: WatchStream,
        waiting: std::vec::IntoIter<WatchEvent>,
        /// The next report of progress becomes a bookmark.
        bookmark_due: bool,
    },
    /// A subscription to the watch cache.
    Cached {
        subscription: Subscription,
        prefix: String,
        waiting: std::vec::IntoIter<Arc<Change>>,
    },
    /// The watch would begin before this revision, which is the first that it can have.
    Expired(i64),
    End,
}

impl Registry {
    /// Follows the changes of a kind, in one namespace or in all.
    #[tasks::boxed]
    pub async fn watch(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
        options: WatchOptions,
    ) -> Result<Watch, Status> {
        let topic = Topic::of(kind, namespace, &options.selector);
        self.watch_topic(kind, namespace, topic, options).await
    }

    /// Follows all pods or all nodes with only the fields that every node may read. A change of
    /// other fields is no event.
    #[tasks::boxed]
    pub async fn watch_summaries(
        &self,
        kind: &Kind,
        options: WatchOptions,
    ) -> Result<Watch, Status> {
        self.watch_topic(kind, None, Topic::Summaries, options).await
    }

    async fn watch_topic(
        &self,
        kind: &Kind,
        namespace: Option<&str>,
        topic: Topic,
        options: WatchOptions,
    ) -> Result<Watch, Status> {
        let mut watch = Watch {
            registry: self.clone(),
            kind: kind.clone(),
            namespace: namespace.map(str::to_owned),
            phase: Phase::End,
            bookmark: Box::pin(sleep(BOOKMARK_INTERVAL)),
            last_bookmark: None,
            revision: options.since.unwrap_or(0),
            cache: if options.cached { self.cache(kind) } else { None },
            selects_topic: topic.implies(kind, &options.selector),
            options,
            topic,
        };

        // After a restart, all clients resume while the cache fills.
        let resumes =
            watch.revision > 0 && watch.cache.is_some() && convert::webhook(kind).is_none();
        if resumes || watch.needs_index() {
            watch.wait_for_cache().await;
        }

        watch.phase = match watch.options.since {
            Some(revision) => {
                if revision == 0 {
                    watch.revision = self.revision(0).await.map_err(|error| watch_error(&error))?;
                }
                watch.changes().await?
            }
            None => {
                let all = ListOptions {
                    selector: watch.options.selector.clone(),
                    resource_version: watch.options.at_least.to_string(),
                    cached: watch.options.cached,
                    ..ListOptions::default()
                };
                let all = self.listing(kind, namespace, &all).await?;
                let summaries = watch.topic == Topic::Summaries;
                Phase::InitialList(Box::new(if summaries { all.summaries() } else { all }))
            }
        };
        Ok(watch)
    }
}

/// The keys to watch: one when the selector names one object, else all of the kind.
fn range(kind: &Kind, namespace: Option<&str>, selector: &Selector) -> (String, bytes::Bytes) {
    let name = selector.fields.required("metadata.name").filter(|name| !name.contains('/'));
    let one = match (name, namespace) {
        (Some(name), Some(namespace)) if kind.namespaced => Some(Key::namespaced(namespace, name)),
        (Some(name), _) if !kind.namespaced => Some(Key::cluster(name)),
        _ => None,
    };

    match one {
        Some(one) => (key::object(kind, &one), bytes::Bytes::new()),
        None => {
            let prefix = key::prefix(kind, namespace);
            let end = store_client::prefix_end(prefix.as_bytes());
            (prefix, end)
        }
    }
}

fn watch_error(error: &StoreError) -> Status {
    match error {
        StoreError::Compacted { oldest: Some(oldest) } => {
            Status::expired(format!("too old resource version: the oldest is {oldest}"))
        }
        StoreError::Compacted { oldest: None } => {
            Status::expired("The resourceVersion for the provided watch is too old.")
        }
        other => codec::store_error(other),
    }
}

fn next_bookmark(last: Option<Instant>) -> Instant {
    let now = Instant::now();
    let regular = now + BOOKMARK_INTERVAL;
    match last {
        Some(last) if last > now => last.min(regular),
        _ => regular,
    }
}

impl Watch {
    /// Schedules one extra bookmark, if the watcher takes bookmarks.
    pub fn bookmark_after(&mut self, time: Duration) {
        self.last_bookmark = Some(Instant::now() + time);
        self.bookmark.as_mut().reset(next_bookmark(self.last_bookmark));
    }

    /// The watch cache as the source of changes, if its history reaches back to `revision`.
    fn cached(&self) -> Option<Phase> {
        Some(Phase::Cached {
            subscription: Subscription::new(self.cache.as_ref()?, &self.topic, self.revision)?,
            prefix: key::prefix(&self.kind, self.namespace.as_deref()),
            waiting: Vec::new().into_iter(),
        })
    }

    /// Whether the watch selects from the whole kind by a field that only the cache indexes.
    fn needs_index(&self) -> bool {
        self.options.cached && self.namespace.is_none() && matches!(self.topic, Topic::Field(_))
    }

    async fn wait_for_cache(&mut self) {
        self.cache = self.registry.shared.caches.filled(&self.registry, &self.kind).await;
    }

    /// The oldest revision of the cache, if the watch would cost too much without it.
    fn oldest_indexed(&self) -> Option<i64> {
        if !self.needs_index() {
            return None;
        }

        let state = self.cache.as_ref()?.state();
        if state.object_count() > LONG.into() { state.oldest() } else { None }
    }

    /// Chooses the source of the changes after `revision`: the cache, the cache after a backfill,
    /// or a watch of the store.
    async fn changes(&self) -> Result<Phase, Status> {
        if let Some(cached) = self.cached() {
            return Ok(cached);
        }

        let first = compact::first_unexpired(self.registry.store()).await;
        let first = first.map_err(|error| watch_error(&error))?;
        if self.revision < first - 1 {
            return Ok(Phase::Expired(first));
        }

        if let Some(cache) = &self.cache {
            Box::pin(cache.backfill(self.registry.store(), self.revision)).await;
        }
        if let Some(phase) = self.cached().or_else(|| self.oldest_indexed().map(Phase::Expired)) {
            return Ok(phase);
        }

        let (from, to) = range(&self.kind, self.namespace.as_deref(), &self.options.selector);
        let from = WatchFrom {
            key: from.into(),
            range_end: to,
            start_revision: self.revision.saturating_add(1),
            prev_kv: true,
            progress: false,
        };
        let stream =
            self.registry.store().watch(from).await.map_err(|error| watch_error(&error))?;
        Ok(Phase::Stored { stream, waiting: Vec::new().into_iter(), bookmark_due: false })
    }

    /// The next change. `None` after the end; an error is the last item. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Result<Event, Status>> {
        Some(self.recv_item().await?.map(|event| event.map(Item::into_object)))
    }

    /// [`Self::recv`] without decoding the objects that the watch cache has encoded.
    #[tasks::boxed]
    pub async fn recv_item(&mut self) -> Option<Result<Event<Item>, Status>> {
        loop {
            let step = match self.phase {
                Phase::End => return None,
                Phase::Expired(first) => {
                    Err(watch_error(&StoreError::Compacted { oldest: Some(first) }))
                }
                Phase::InitialList(_) => Box::pin(self.step_initial_list()).await,
                Phase::Stored { .. } => Box::pin(self.step_stored()).await,
                Phase::Cached { .. } => self.step_cached().await,
            };

            if step.is_err() {
                self.phase = Phase::End;
            }
            if let Some(next) = step.transpose() {
                return Some(next);
            }
        }
    }

    /// Whether more is at hand without a request to the store.
    pub fn has_more(&self) -> bool {
        match &self.phase {
            Phase::InitialList(listing) => listing.has_more(),
            Phase::Stored { waiting, .. } => waiting.len() > 0,
            Phase::Cached { waiting, .. } => waiting.len() > 0,
            Phase::Expired(_) | Phase::End => false,
        }
    }

    async fn step_initial_list(&mut self) -> Step {
        let Phase::InitialList(listing) = &mut self.phase else { return Ok(None) };
        if let Some(item) = listing.next_item().await? {
            return Ok(Some(Event::Added(item)));
        }

        self.revision = listing.revision();
        self.phase = self.changes().await?;
        Ok(if self.options.tell_complete { Some(Event::Complete(self.revision)) } else { None })
    }

    async fn step_stored(&mut self) -> Step {
        // Hand over to the cache as soon as its history has this watch's revision.
        if self.options.cached && !self.cache.as_ref().is_some_and(|cache| cache.runs()) {
            self.cache = self.registry.shared.caches.get(&self.kind);
        }
        if !self.has_more()
            && let Some(cached) = self.cached()
        {
            self.phase = cached;
        }
        let Phase::Stored { stream, waiting, bookmark_due } = &mut self.phase else {
            return Ok(None);
        };

        // The event is converted before it is taken, so that a cancelled call does not lose it.
        if let Some(WatchEvent { entry, prev, .. }) = waiting.as_mut_slice().first_mut() {
            self.registry
                .convert_entries(&self.kind, prev.iter_mut().chain([entry]).collect())
                .await?;
        }
        if let Some(event) = waiting.next() {
            let summaries = self.topic == Topic::Summaries;
            let seen = to_event(&self.kind, &self.options.selector, summaries, &event)?;
            return Ok(seen.map(|event| event.map(Item::Decoded)));
        }

        let batch = tokio::select! {
            batch = stream.recv() => batch,
            () = &mut self.bookmark, if self.options.bookmarks || self.options.cached => {
                self.bookmark.as_mut().reset(next_bookmark(self.last_bookmark));
                *bookmark_due = self.options.bookmarks;
                stream.request_progress();
                return Ok(None);
            }
            () = sleep(HANDOVER_INTERVAL), if self.cache.is_some() => {
                stream.request_progress();
                return Ok(None);
            }
        };

        match batch {
            Some(Ok(batch)) => {
                self.revision = self.revision.max(batch.revision);
                if batch.events.is_empty() && std::mem::take(bookmark_due) {
                    return Ok(Some(Event::Bookmark(self.revision)));
                }
                *waiting = batch.events.into_iter();
            }
            // As upstream, a watcher that is too slow just sees the watch end, and may resume.
            None | Some(Err(StoreError::Overrun)) => self.phase = Phase::End,
            Some(Err(error)) => return Err(watch_error(&error)),
        }
        Ok(None)
    }

    async fn step_cached(&mut self) -> Step {
        let Phase::Cached { subscription, prefix, waiting } = &mut self.phase else {
            unreachable!("only a cache is read as one")
        };

        let selector = if self.selects_topic { None } else { Some(&self.options.selector) };
        let seen = waiting.find_map(|change| change.to_event(prefix, &self.topic, selector));
        if seen.is_some() {
            return Ok(seen);
        }

        let Some((changes, reached)) = subscription.read(self.revision, CHANGES_AT_ONCE) else {
            let Some(oldest) = subscription.oldest() else {
                // The cache has ended: go on from another source.
                if self.needs_index() {
                    Box::pin(self.wait_for_cache()).await;
                }
                self.phase = Box::pin(self.changes()).await?;
                return Ok(None);
            };
            return Err(Status::expired(format!(
                "too old resource version: {} ({oldest})",
                self.revision
            )));
        };
        self.revision = reached;
        *waiting = changes.into_iter();
        if waiting.len() > 0 {
            return Ok(None);
        }

        // Also without bookmarks `revision` is kept fresh, to go on from if the cache ends.
        if self.bookmark.is_elapsed() {
            self.bookmark.as_mut().reset(next_bookmark(self.last_bookmark));
            return Ok(if self.options.bookmarks { Some(Event::Bookmark(reached)) } else { None });
        }

        tokio::select! {
            biased;
            () = &mut self.bookmark => {}
            () = subscription.changed() => {}
        }
        Ok(None)
    }
}

/// The event that one step of a watch yields, if any.
type Step = Result<Option<Event<Item>>, Status>;

/// The event for a change of a key, given the selector. If that depends on a previous value that is
/// compacted, the watcher has to list again.
fn to_event(
    kind: &Kind,
    selector: &Selector,
    summaries: bool,
    event: &WatchEvent,
) -> Result<Option<Event>, Status> {
    let revision = event.entry.mod_revision;
    if key::parse(kind, &event.entry.key).is_none() {
        return Ok(None);
    }

    let matching = |entry: &Entry| {
        codec::decode_or_skip(kind, &event.entry.key, &entry.value, revision)
            .map(|object| if summaries { summary::of(&object) } else { object })
            .filter(|object| selector.matches(object))
    };
    let before = event.prev.as_ref().and_then(matching);
    let deleted = event.kind == EventKind::Delete;
    let after = if deleted { None } else { matching(&event.entry) };

    // The key had a previous value, but the store has compacted it.
    let lost = event.prev.is_none() && (deleted || event.entry.version > 1);
    Ok(match (before, after) {
        (Some(before), Some(after)) if summaries && !summary::differ(&before, &after) => None,
        (Some(_), Some(after)) => Some(Event::Modified(after)),
        (Some(before), None) => Some(Event::Deleted(before)),
        // `Modified` is safe whether or not the object matched before.
        (None, Some(after)) if lost => Some(Event::Modified(after)),
        (None, Some(after)) => Some(Event::Added(after)),
        (None, None) if lost => return Err(watch_error(&StoreError::Compacted { oldest: None })),
        (None, None) => None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use api::{LabelSelector, kinds};

    fn entry(value: &Value, version: i64) -> Entry {
        Entry {
            key: "/registry/pods/a/p".into(),
            value: value.to_string().into(),
            create_revision: 1,
            mod_revision: 9,
            version,
            lease: 0,
        }
    }

    fn seen(before: Option<Value>, after: Option<Value>) -> String {
        let labels = LabelSelector::parse("app=web").expect("valid");
        let selector = Selector { labels, ..Selector::default() };
        let event = WatchEvent {
            kind: if after.is_some() { EventKind::Put } else { EventKind::Delete },
            entry: entry(&after.unwrap_or_default(), if before.is_some() { 2 } else { 1 }),
            prev: before.as_ref().map(|value| entry(value, 1)),
        };
        match to_event(&kinds::POD, &selector, false, &event).expect("valid JSON") {
            Some(Event::Added(o)) => format!("added {:?}", o.resource_version()),
            Some(Event::Modified(o)) => format!("modified {:?}", o.resource_version()),
            Some(Event::Deleted(o)) => {
                format!("deleted {:?} {:?}", o.resource_version(), o.label("app"))
            }
            Some(Event::Bookmark(_) | Event::Complete(_)) | None => "nothing".into(),
        }
    }

    #[test]
    fn a_selector_turns_changes_into_coming_and_going() {
        let web = || Some(json!({"metadata": {"labels": {"app": "web"}}}));
        let db = || Some(json!({"metadata": {"labels": {"app": "db"}}}));
        assert_eq!(seen(None, web()), "added Some(9)");
        assert_eq!(seen(web(), web()), "modified Some(9)");
        assert_eq!(seen(db(), web()), "added Some(9)");
        assert_eq!(seen(web(), db()), "deleted Some(9) Some(\"web\")");
        assert_eq!(seen(web(), None), "deleted Some(9) Some(\"web\")");
        assert_eq!(seen(db(), db()), "nothing");
        assert_eq!(seen(db(), None), "nothing");
        assert_eq!(seen(None, db()), "nothing");
    }

    #[test]
    fn a_value_that_is_no_object_is_out_of_sight() {
        let web = || Some(json!({"metadata": {"labels": {"app": "web"}}}));
        let broken = || Some(json!("no object"));
        assert_eq!(seen(web(), broken()), "deleted Some(9) Some(\"web\")");
        assert_eq!(seen(broken(), web()), "added Some(9)");
        assert_eq!(seen(broken(), None), "nothing");
    }

    /// Goal: a watcher does not keep an object for ever because its deletion could not be
    /// delivered.
    #[test]
    fn a_deletion_whose_object_is_compacted_ends_the_watch() {
        let gone = entry(&Value::Null, 0);
        let event = WatchEvent { kind: EventKind::Delete, entry: gone, prev: None };
        let result = to_event(&kinds::POD, &Selector::default(), false, &event);
        assert_eq!(result.expect_err("it cannot be told").code, 410);
    }

    #[test]
    fn one_name_is_one_key() {
        let fields = api::FieldSelector::name("web");
        let selector = Selector { fields, ..Selector::default() };
        let (key, end) = range(&kinds::POD, Some("a"), &selector);
        assert_eq!((key.as_str(), end.len()), ("/registry/pods/a/web", 0));
        let (key, end) = range(&kinds::POD, None, &selector);
        assert_eq!((key.as_str(), &end[..]), ("/registry/pods/", &b"/registry/pods0"[..]));
    }
}
