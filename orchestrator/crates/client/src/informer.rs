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
use super::reflector::{Reflector, Update};
use super::view::{Meta, ObjectRef, View, read};
use api::Key;
use api::kinds::Kind;
use registry::codec;

/// One kind of object, and the cache that shows it.
pub(super) struct Informer<T> {
    pub(super) kind: Kind,
    pub(super) cache: Cache<T>,
    /// For Events about malformed objects.
    pub(super) events: Recorder,
}

impl<T: View> Informer<T> {
    /// Runs until `stop`. If `end` is not cancelled too, the process continues and the kind is no
    /// longer served: the cache is emptied, and every waiter for a revision is released.
    pub(super) async fn run(
        self,
        reflector: Reflector,
        stop: CancellationToken,
        end: CancellationToken,
    ) -> Result<(), Failure> {
        let ended = stop.run_until_cancelled(Box::pin(self.follow(reflector))).await;
        if ended.is_none() && !end.is_cancelled() {
            self.cache.replace(Vec::new(), i64::MAX);
        }
        ended.unwrap_or(Ok(()))
    }

    async fn follow(&self, reflector: Reflector) -> Result<(), Failure> {
        let mut reflector = reflector.with_progress_on(self.cache.progress_requested());
        loop {
            match reflector.next(|record| self.event(record)).await {
                Ok(update) => {
                    let replaced = if update.is_list { self.cache.len() } else { 0 };
                    bulk::run(update.items.len() + replaced, Box::new(|| self.apply(update)));
                }
                Err(failure) if failure.permanent => return Err(failure),
                Err(_) => {}
            }
        }
    }

    fn apply(&self, update: Update<Event<T>>) {
        if !update.is_list {
            return self.cache.apply(update.items, update.revision);
        }
        let objects = update.items.into_iter().filter_map(|event| match event {
            Event::Put(key, object) => Some((key, object)),
            Event::Delete(_) => None,
        });
        self.cache.replace(objects.collect(), update.revision);
    }

    fn event(&self, record: Record) -> Event<T> {
        let Some(object) = parse::<T>(&self.kind, &record) else {
            return Event::Delete(record.key);
        };
        if let Some(why) = &object.meta().malformed {
            self.report_malformed(&record.key, object.meta(), why);
        }
        Event::Put(record.key, object)
    }

    /// Reports a malformed object once, and not again with each of its changes.
    fn report_malformed(&self, name: &Key, meta: &Meta, why: &str) {
        let known = self.cache.get(name).filter(|known| known.meta().uid == meta.uid);
        if known.is_some_and(|known| known.meta().malformed.as_deref() == Some(why)) {
            return;
        }
        logging::error!(kind = self.kind.kind, %name, why, "a stored object cannot be read whole");
        let about = ObjectRef {
            kind: self.kind.clone(),
            key: name.clone(),
            uid: meta.uid.clone(),
            revision: meta.revision,
        };
        let message = format!("The stored object cannot be read whole: {why}");
        self.events.report("reflector", &about, Severity::Warning, "Malformed", message);
    }
}

/// The view of a record's object; `None` if it was deleted.
pub(super) fn parse<T: View>(kind: &Kind, record: &Record) -> Option<Arc<T>> {
    let (mut object, unread) = match codec::text(record.value.as_ref()?) {
        Ok(text) => (read::<T>(kind, &text), None),
        Err(status) => (T::default(), Some(status.message)),
    };
    let meta = object.meta_mut();
    meta.malformed = unread.or_else(|| meta.malformed.take());
    meta.revision = record.revision;
    // The key decides an object's name and namespace, whatever its value says.
    meta.name.clone_from(&record.key.name);
    meta.namespace = record.key.namespace.clone().unwrap_or_default();
    Some(Arc::new(object))
}
