//! Keeps a [`Cache`] equal to what a [`Reflector`] reads, each object parsed into its view.
//!
//! Failures are retried and never reach readers of the cache: they continue with stale objects, and
//! the compare-and-swap of every write protects them from the changes they missed.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::backend::{Failure, Record};
use super::bulk;
use super::cache::{Cache, Event};
use super::events::{Recorder, Severity};
use super::reflector::Reflector;
use super::view::{Meta, ObjectRef, View, read};
use api::Key;
use api::kinds::Kind;

/// One kind of object, and the cache that shows it.
pub(super) struct Informer<T> {
    kind: Kind,
    cache: Cache<T>,
    /// Records Events about malformed objects.
    events: Recorder,
    /// The part of an update that has been read so far.
    pending: Vec<Event<T>>,
}

/// An [`Informer`] as a trait object, so that its loop is compiled once and not for each view.
pub(super) trait AnyInformer: Send {
    /// Parses one record of an update.
    fn push(&mut self, record: Record);
    /// Forgets the records of an update that has broken off.
    fn discard(&mut self);
    /// Applies the records of a whole update to the cache.
    fn apply(&mut self, is_list: bool, revision: i64);
}

/// Runs until `stop`. If `end` is not cancelled too, the process continues and the kind is no
/// longer served: the cache is emptied, and every waiter for a revision is released.
pub(super) async fn run(
    mut informer: Box<dyn AnyInformer>,
    reflector: Reflector,
    stop: CancellationToken,
    end: CancellationToken,
) -> Result<(), Failure> {
    let ended = stop.run_until_cancelled(Box::pin(follow(&mut *informer, reflector))).await;
    if ended.is_none() && !end.is_cancelled() {
        informer.discard();
        informer.apply(true, i64::MAX);
    }
    ended.unwrap_or(Ok(()))
}

async fn follow(informer: &mut dyn AnyInformer, mut reflector: Reflector) -> Result<(), Failure> {
    loop {
        match reflector.next(|record| informer.push(record)).await {
            Ok(update) => informer.apply(update.is_list, update.revision),
            Err(failure) if failure.permanent => return Err(failure),
            Err(_) => informer.discard(),
        }
    }
}

impl<T: View> AnyInformer for Informer<T> {
    fn push(&mut self, record: Record) {
        self.pending.push(self.event(record));
    }

    fn discard(&mut self) {
        self.pending = Vec::new();
    }

    fn apply(&mut self, is_list: bool, revision: i64) {
        let events = std::mem::take(&mut self.pending);
        if is_list {
            bulk::run(events.len() + self.cache.len(), Box::new(|| self.replace(events, revision)));
        } else {
            bulk::run(events.len(), Box::new(|| self.cache.apply(events, revision)));
        }
    }
}

impl<T: View> Informer<T> {
    pub(super) fn new(kind: Kind, cache: Cache<T>, events: Recorder) -> Self {
        Self { kind, cache, events, pending: Vec::new() }
    }

    fn replace(&self, listed: Vec<Event<T>>, revision: i64) {
        let objects = listed.into_iter().filter_map(Event::into_put);
        self.cache.replace(objects.collect(), revision);
    }

    fn event(&self, record: Record) -> Event<T> {
        let Some(object) = parse::<T>(&self.kind, &record) else {
            return Event::Delete(record.key);
        };

        if object.meta().malformed.is_some() {
            let known = self.cache.get(&record.key);
            let known = known.as_deref().map(View::meta);
            report_malformed(&self.events, &self.kind, &record.key, object.meta(), known);
        }
        Event::Put(record.key, object)
    }
}

/// Reports a malformed object once, and not again with each of its changes.
fn report_malformed(events: &Recorder, kind: &Kind, name: &Key, meta: &Meta, known: Option<&Meta>) {
    let Some(why) = &meta.malformed else { return };
    if known.is_some_and(|known| known.uid == meta.uid && known.malformed == meta.malformed) {
        return;
    }

    logging::error!(kind = kind.kind, %name, why, "a stored object cannot be read whole");
    let about = ObjectRef {
        kind: kind.clone(),
        key: name.clone(),
        uid: meta.uid.clone(),
        revision: meta.revision,
    };
    let message = format!("The stored object cannot be read whole: {why}");
    events.report("reflector", &about, Severity::Warning, "Malformed", message);
}

/// The view of a record's object; `None` if it was deleted.
pub(super) fn parse<T: View>(kind: &Kind, record: &Record) -> Option<Arc<T>> {
    let (mut object, unread) = match record.json()? {
        Ok(text) => (read::<T>(kind, &text), None),
        Err(status) => (T::default(), Some(status.message)),
    };

    let meta = object.meta_mut();
    meta.malformed = unread.or_else(|| meta.malformed.take());
    meta.revision = record.revision;
    // The key decides an object's name and namespace, whatever its value says.
    meta.name.clone_from(&record.key.name);
    record.key.namespace.as_deref().unwrap_or_default().clone_into(&mut meta.namespace);
    Some(Arc::new(object))
}
