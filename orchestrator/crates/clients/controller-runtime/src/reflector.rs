//! List, then watch: the one loop behind every cache, on either back end or in another cluster.
//!
//! ```text
//!            ┌────── expired (410), pause ────┐
//!            ▼                                │
//!  list at revision R ──▶ watch after R ──▶ changes, bookmarks
//!                             ▲               │
//!                             └─ lost, pause ─┘  resumes after the last delivered revision
//! ```
//!
//! All masters count the same revisions, so a node's watch resumes at whichever it reaches. Any
//! other [`ListWatch`] says itself whether it can resume.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::backend::{Backend, Failure, Record, Reply, Scope, Sink, Watch};
use super::checkpoint::{SavedList, Section};
use api::{Kind, Status};
use base::backoff;

/// Bounds of the back-off after consecutive failures.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The upper bound while a server refuses: it has to answer each attempt, from every node.
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Objects that can be listed and watched, as client-go's `ListerWatcher`.
pub trait ListWatch: Send {
    /// One object of a list, or one change of a watch.
    type Item;
    /// For how long the source must work before the back-off starts anew.
    const STABLE_AFTER: Duration = Duration::ZERO;

    /// Delivers all objects, and returns their revision, which is positive.
    fn list<'a>(&'a mut self, sink: Sink<'a, Self::Item>) -> Reply<'a, i64, Failure>;

    /// Whether the last list came from a [checkpoint](crate::checkpoint), so that another is due.
    fn is_saved(&self) -> bool {
        false
    }

    /// Delivers the next changes after `revision`, and returns the revision that they reach. `None`
    /// if the watch has ended in order; the next call opens another.
    fn watch<'a>(
        &'a mut self,
        revision: i64,
        sink: Sink<'a, Self::Item>,
    ) -> Reply<'a, Option<i64>, Failure>;

    /// Closes the watch after a failure, and logs that. `last_pause` is zero as an outage begins.
    fn failed(&mut self, error: &Status, last_pause: Duration) -> Recovery;
}

/// How a reflector goes on after a failure.
pub struct Recovery {
    /// Whether a new list is needed, because the watch cannot be resumed.
    pub lists_again: bool,
    /// The upper bound of the back-off.
    pub pause_max: Duration,
}

/// Follows the objects of one kind and scope, or those of another source.
pub struct Reflector<S = Scoped> {
    source: S,
    /// Everything up to this revision is delivered; `None` while a list is due.
    revision: Option<i64>,
    /// The pause after the last failure; zero before the first.
    pause: Duration,
    /// The first success after the last failure.
    works_since: Option<Instant>,
}

/// A list of the objects, or a batch of changes to them.
#[derive(Debug)]
#[non_exhaustive]
pub struct Update<T> {
    /// All objects if this is a list, otherwise the changes in their order.
    pub items: Vec<T>,
    /// Whether this update is a list, which replaces all earlier updates.
    pub is_list: bool,
    /// The revision that the objects have reached with this update.
    pub revision: i64,
    /// Whether this is the list of a checkpoint.
    pub(crate) is_saved: bool,
}

impl<S: ListWatch> From<S> for Reflector<S> {
    fn from(source: S) -> Self {
        Self { source, revision: None, pause: Duration::ZERO, works_since: None }
    }
}

impl<S: ListWatch> Reflector<S> {
    /// The next update, each item as `parse` reads it. The first is a list. A failure is logged;
    /// the call after it pauses, and resumes without a gap.
    pub async fn next<T: Send>(
        &mut self,
        mut parse: impl FnMut(S::Item) -> T + Send,
    ) -> Result<Update<T>, Failure> {
        let is_list = self.revision.is_none();
        let mut items = Vec::new();
        let revision = self.advance(&mut |item| items.push(parse(item))).await?;
        Ok(Update { items, is_list, revision, is_saved: self.source.is_saved() })
    }

    /// Lists if a list is due, and otherwise waits for changes. Returns the revision reached.
    #[tasks::boxed]
    async fn advance<'s>(&'s mut self, sink: Sink<'s, S::Item>) -> Result<i64, Failure> {
        if self.works_since.is_none() && !self.pause.is_zero() {
            // Nodes that lost their master together do not come back together.
            sleep(backoff::jitter(self.pause)).await;
        }

        let reached = match self.revision {
            None => self.source.list(sink).await,
            Some(revision) => self.watch_after(revision, sink).await,
        };

        match &reached {
            Ok(_) if self.source.is_saved() => self.works_since = Some(Instant::now()),
            Ok(revision) => {
                self.revision = Some(*revision);
                self.works_since.get_or_insert_with(Instant::now);
            }
            Err(failure) => self.back_off(&failure.status),
        }
        reached
    }

    async fn watch_after(
        &mut self,
        revision: i64,
        sink: Sink<'_, S::Item>,
    ) -> Result<i64, Failure> {
        loop {
            match self.source.watch(revision, sink).await? {
                Some(reached) => return Ok(reached.max(revision)),
                // A server ends every watch after some time.
                None => sleep(PAUSE_MIN).await,
            }
        }
    }

    /// Reports a failure to the source, and sets the pause before the next attempt.
    fn back_off(&mut self, error: &Status) {
        let working_since = self.works_since.take();
        if working_since.is_some_and(|since| since.elapsed() >= S::STABLE_AFTER) {
            self.pause = Duration::ZERO;
        }

        let recovery = self.source.failed(error, self.pause);
        if recovery.lists_again {
            self.revision = None;
        }
        self.pause = backoff::doubled(self.pause, PAUSE_MIN, recovery.pause_max);
    }
}

/// The objects of one kind and scope in this cluster.
pub struct Scoped {
    backend: Backend,
    kind: Kind,
    scope: Scope,
    watch: Option<Box<dyn Watch>>,
    saved: Option<SavedList>,
    /// Makes the watch ask for the newest revision.
    progress_requested: Arc<Notify>,
}

impl Backend {
    /// A reflector that has not read anything yet.
    pub fn reflector(&self, kind: &Kind, scope: Scope) -> Reflector {
        let checkpoint = self.0.checkpoint();
        Reflector::from(Scoped {
            saved: checkpoint.and_then(|checkpoint| SavedList::new(checkpoint, kind, &scope)),
            backend: self.clone(),
            kind: kind.clone(),
            scope,
            watch: None,
            progress_requested: Arc::default(),
        })
    }
}

impl Reflector {
    /// Keeps the objects in the checkpoint, if there is one, after the reflector is dropped.
    #[doc(hidden)]
    pub fn section(&self) -> Option<Section> {
        self.source.saved.as_ref().map(|saved| saved.section().clone())
    }

    pub(super) fn with_progress_on(mut self, progress_requested: Arc<Notify>) -> Self {
        self.source.progress_requested = progress_requested;
        self
    }
}

impl ListWatch for Scoped {
    type Item = Record;

    fn list<'a>(&'a mut self, sink: Sink<'a>) -> Reply<'a, i64, Failure> {
        match &mut self.saved {
            Some(saved) => Box::pin(saved.list(&self.backend, &self.kind, &self.scope, sink)),
            None => self.backend.0.list(&self.kind, &self.scope, sink),
        }
    }

    fn is_saved(&self) -> bool {
        self.saved.as_ref().is_some_and(SavedList::stands_in)
    }

    fn watch<'a>(&'a mut self, revision: i64, sink: Sink<'a>) -> Reply<'a, Option<i64>, Failure> {
        Box::pin(async move {
            let watch = match &mut self.watch {
                Some(watch) => watch,
                none => none.insert(self.backend.0.watch(&self.kind, &self.scope, revision).await?),
            };

            let saved = self.saved.as_ref();
            let mut save_and_deliver = |record: Record| {
                if let Some(saved) = saved {
                    saved.apply(&record);
                }
                sink(record);
            };
            let reached = loop {
                tokio::select! {
                    () = self.progress_requested.notified() => watch.request_progress(),
                    reached = watch.next(&mut save_and_deliver) => break reached?,
                }
            };

            if reached.is_none() {
                self.watch = None;
            }
            Ok(reached)
        })
    }

    fn failed(&mut self, error: &Status, last_pause: Duration) -> Recovery {
        self.watch = None;

        let kind = &self.kind.kind;
        let scope = &self.scope;
        if error.is_expired() {
            logging::info!(kind, ?scope, "history is compacted, listing again");
        } else if last_pause == PAUSE_MIN && !matches!(scope, Scope::Named(_)) {
            // Once for an outage, and not for a change of master, which the first retry mends.
            logging::warn!(kind, ?scope, %error, "the watch is lost, resuming");
        } else {
            logging::debug!(kind, ?scope, %error, "the watch is lost, resuming");
        }

        let pause_max = if error.code < 500 { REFUSED_PAUSE_MAX } else { PAUSE_MAX };
        // A pod's status tells of a single object that cannot be read.
        if last_pause >= PAUSE_MAX && !matches!(scope, Scope::Named(_)) {
            tasks::health::warning(&format!("cannot watch the kind {kind}"), error, pause_max);
        }
        let is_outdated = self.saved.as_mut().is_some_and(SavedList::watch_failed);
        Recovery { lists_again: error.is_expired() || is_outdated, pause_max }
    }
}
