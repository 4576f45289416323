//! List, then watch: the one loop behind every cache, on either back end.
//!
//! ```text
//!            ┌────── expired (410), pause ────┐
//!            ▼                                │
//!  list at revision R ──▶ watch after R ──▶ changes, bookmarks
//!                             ▲               │
//!                             └─ lost, pause ─┘  resumes after the last delivered revision
//! ```
//!
//! All masters count the same revisions, so a node's watch resumes at whichever it reaches.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::backend::{Backend, Failure, Record, Scope, Sink, Watch};
use api::Kind;

/// Bounds of the back-off after consecutive failures.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The upper bound while a server refuses: it has to answer each attempt, from every node.
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Follows the objects of one kind and scope.
pub struct Reflector {
    backend: Backend,
    kind: Kind,
    scope: Scope,
    /// Everything up to this revision is delivered; `None` while a list is due.
    revision: Option<i64>,
    watch: Option<Box<dyn Watch>>,
    /// Makes the watch ask for the newest revision.
    progress_requested: Arc<Notify>,
    /// The last pause; zero if the last attempt has succeeded.
    pause: Duration,
}

/// What has happened to the objects.
#[derive(Debug)]
#[non_exhaustive]
pub struct Update<T> {
    /// All objects if this is a list, otherwise the changes in their order.
    pub items: Vec<T>,
    /// It is a list, which replaces all earlier updates.
    pub is_list: bool,
    /// The revision that the objects have reached with it.
    pub revision: i64,
}

impl Backend {
    /// A reflector that has not read anything yet.
    pub fn reflector(&self, kind: &Kind, scope: Scope) -> Reflector {
        Reflector {
            backend: self.clone(),
            kind: kind.clone(),
            scope,
            revision: None,
            watch: None,
            progress_requested: Arc::default(),
            pause: Duration::ZERO,
        }
    }
}

impl Reflector {
    pub(super) fn with_progress_on(self, progress_requested: Arc<Notify>) -> Self {
        Self { progress_requested, ..self }
    }

    /// The next update, each record as `parse` reads it. The first is a list. A failure is logged;
    /// the call after it pauses, and resumes without a gap.
    pub async fn next<T: Send>(
        &mut self,
        mut parse: impl FnMut(Record) -> T + Send,
    ) -> Result<Update<T>, Failure> {
        let (mut items, is_list) = (Vec::new(), self.revision.is_none());
        let revision = self.advance(&mut |record| items.push(parse(record))).await?;
        Ok(Update { items, is_list, revision })
    }

    #[tasks::boxed]
    async fn advance<'s>(&'s mut self, sink: Sink<'s>) -> Result<i64, Failure> {
        if !self.pause.is_zero() {
            // Nodes that lost their master together do not come back together.
            tokio::time::sleep(self.pause.mul_f64(rand::random_range(0.5..1.0))).await;
        }
        let reached = match self.revision {
            None => self.backend.0.list(&self.kind, &self.scope, sink).await,
            Some(revision) => self.watch_after(revision, sink).await,
        };
        match &reached {
            Ok(revision) => (self.revision, self.pause) = (Some(*revision), Duration::ZERO),
            Err(failure) => self.back_off(failure),
        }
        reached
    }

    async fn watch_after(&mut self, revision: i64, sink: Sink<'_>) -> Result<i64, Failure> {
        loop {
            let watch = match &mut self.watch {
                Some(watch) => watch,
                none => none.insert(self.backend.0.watch(&self.kind, &self.scope, revision).await?),
            };
            tokio::select! {
                () = self.progress_requested.notified() => watch.request_progress(),
                reached = watch.next(sink) => match reached? {
                    Some(reached) => return Ok(reached.max(revision)),
                    // A server ends every watch after some time.
                    None => {
                        self.watch = None;
                        tokio::time::sleep(PAUSE_MIN).await;
                    }
                },
            }
        }
    }

    fn back_off(&mut self, Failure { status: error, .. }: &Failure) {
        let (kind, scope) = (&self.kind.kind, &self.scope);
        if error.is_expired() {
            logging::info!(kind, ?scope, "history is compacted, listing again");
            self.revision = None;
        } else if self.pause == PAUSE_MIN && !matches!(scope, Scope::Named(_)) {
            // Once for an outage, and not for a change of master, which the first retry mends.
            logging::warn!(kind, ?scope, %error, "the watch is lost, resuming");
        } else {
            logging::debug!(kind, ?scope, %error, "the watch is lost, resuming");
        }
        let longest = if error.code < 500 { REFUSED_PAUSE_MAX } else { PAUSE_MAX };
        (self.watch, self.pause) = (None, (self.pause * 2).clamp(PAUSE_MIN, longest));
    }
}
