//! A [`Cache`] that keeps of each object only what one controller needs.
//!
//! It serves kinds without a view, and other clusters. Unlike the shared caches it has no task: it
//! changes only while its owner polls it, so code between two awaits sees all projections at rest.
//! A list counts only once it is whole, and the objects stay while the server is out of reach.

use std::ops::Deref;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::bulk;
use crate::cache::{Cache, Change, Event};
use crate::indexer::Terms;
use crate::reflector::{ListWatch, Reflector, Update};
use api::{Key, Object};

/// An object's name, and the object unless it was deleted.
pub type Observed = (Key, Option<Object>);

type Project<T> = dyn Fn(Object) -> Option<T> + Send + Sync;

/// Cheap to clone; clones share the objects. It is filled while [`Projection::run`] is polled.
pub struct Projection<T> {
    cache: Cache<T>,
    follow: Arc<dyn Fn(Cache<T>) -> BoxFuture<'static, ()> + Send + Sync>,
}

impl<T> Clone for Projection<T> {
    fn clone(&self) -> Self {
        Self { cache: self.cache.clone(), follow: Arc::clone(&self.follow) }
    }
}

impl<T: PartialEq + Send + Sync + 'static> Projection<T> {
    /// An object for which `project` returns `None` counts as absent.
    pub fn new<S: ListWatch<Item = Observed> + 'static>(
        source: impl Fn() -> S + Send + Sync + 'static,
        project: Arc<Project<T>>,
    ) -> Self {
        Self {
            cache: Cache::indexed_by(|_| Terms::default()),
            follow: Arc::new(move |cache| Box::pin(follow(source(), Arc::clone(&project), cache))),
        }
    }

    /// Lists and watches until it is dropped.
    pub fn run(&self) -> BoxFuture<'static, ()> {
        (self.follow)(self.cache.clone())
    }

    /// Calls `handler(key, old, new)` for the present objects, and after each change of what is
    /// kept. It may read any cache.
    pub fn on_change(
        &self,
        handler: impl Fn(&Key, Option<&T>, Option<&T>) + Send + Sync + 'static,
    ) {
        let subscriber = move |change: &Change<'_, T>| {
            if change.old != change.new {
                handler(change.key, change.old.map(Arc::as_ref), change.new.map(Arc::as_ref));
            }
        };
        // It outlasts a term, so that an index that it keeps is never behind the cache.
        self.cache.add_subscriber(Box::new(subscriber), None);
    }

    /// Waits for the end of the first list.
    pub async fn synced(&self) {
        self.cache.synced().await;
    }

    /// Whether a list has ended. Until then the absence of an object means nothing.
    pub fn is_synced(&self) -> bool {
        self.cache.revision() > 0
    }

    /// The object of this name.
    pub fn get(&self, key: &Key) -> Option<Arc<T>> {
        self.cache.get(key)
    }

    /// All projected objects, in the order of their keys.
    pub fn all(&self) -> Vec<(Key, Arc<T>)> {
        self.cache.entries(None)
    }

    /// Visits no object that has a namespace.
    pub fn cluster_scoped(&self) -> Vec<(Key, Arc<T>)> {
        self.cache.entries(Some(""))
    }

    /// Visits no object of another namespace.
    pub fn in_namespace(&self, namespace: &str) -> Vec<(Key, Arc<T>)> {
        if namespace.is_empty() { Vec::new() } else { self.cache.entries(Some(namespace)) }
    }
}

async fn follow<T: PartialEq + Send + Sync>(
    source: impl ListWatch<Item = Observed>,
    project: Arc<Project<T>>,
    cache: Cache<T>,
) {
    let mut reflector = Reflector::from(source);
    let event = |(key, object): Observed| {
        let Some(new) = object.and_then(&*project) else { return Event::Delete(key) };
        // A relist must not hold every unchanged object twice.
        let unchanged = cache.get(&key).filter(|old| **old == new);
        Event::Put(key, unchanged.unwrap_or_else(|| Arc::new(new)))
    };
    loop {
        let Ok(Update { items, is_list, revision, .. }) = reflector.next(event).await else {
            continue;
        };
        if is_list {
            let listed = Vec::from_iter(items.into_iter().filter_map(Event::into_put));
            bulk::run(
                listed.len() + cache.len(),
                Box::new(|| cache.replace_by(listed, revision, T::eq)),
            );
        } else {
            cache.apply(items, revision);
        }
    }
}

/// Projections that start and end while a controller runs, such as one for each custom kind.
#[derive(Default)]
pub struct ProjectionSet {
    new: Mutex<Vec<Abortable<BoxFuture<'static, ()>>>>,
    started: Notify,
}

impl ProjectionSet {
    /// Has [`Self::run`] fill a projection, until the result is dropped.
    pub fn start<T: PartialEq + Send + Sync + 'static>(
        &self,
        projection: Projection<T>,
    ) -> Started<T> {
        let (run, stop) = abortable(projection.run());
        self.new.lock().push(run);
        self.started.notify_one();
        Started { projection, stop }
    }

    /// Runs until it is dropped.
    #[tasks::boxed]
    pub async fn run(&self) {
        let mut running = FuturesUnordered::new();
        loop {
            running.extend(self.new.lock().drain(..));
            tokio::select! {
                Some(_) = running.next() => {}
                () = self.started.notified() => {}
            }
        }
    }
}

/// A projection of a [`ProjectionSet`].
pub struct Started<T> {
    projection: Projection<T>,
    stop: AbortHandle,
}

impl<T> Deref for Started<T> {
    type Target = Projection<T>;

    fn deref(&self) -> &Projection<T> {
        &self.projection
    }
}

impl<T> Drop for Started<T> {
    fn drop(&mut self) {
        self.stop.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::backend::{Failure, Reply, Sink};
    use crate::reflector::Recovery;
    use api::Status;

    /// Lists of one-letter names, which break off at a `!`. Every watch fails.
    struct Lists {
        lists: std::slice::Iter<'static, &'static str>,
        ended: Arc<Notify>,
    }

    impl ListWatch for Lists {
        type Item = Observed;

        fn list<'a>(&'a mut self, sink: Sink<'a, Observed>) -> Reply<'a, i64, Failure> {
            Box::pin(async move {
                let Some(list) = self.lists.next() else {
                    self.ended.notify_one();
                    return std::future::pending().await;
                };
                for name in list.trim_end_matches('!').chars() {
                    sink((Key::cluster(name.to_string()), Object::from_value(json!({}))));
                }
                if list.ends_with('!') { Err(Status::unavailable("cut").into()) } else { Ok(1) }
            })
        }

        fn watch<'a>(
            &'a mut self,
            _: i64,
            _: Sink<'a, Observed>,
        ) -> Reply<'a, Option<i64>, Failure> {
            Box::pin(async { Err(Status::unavailable("cut").into()) })
        }

        fn failed(&mut self, _: &Status, _: Duration) -> Recovery {
            Recovery { lists_again: true, pause_max: Duration::ZERO }
        }
    }

    /// The changes that the lists cause; `None` if the projection is not synced after them.
    async fn changes(lists: &'static [&'static str]) -> Option<String> {
        let ended = Arc::new(Notify::new());
        let has_ended = Arc::clone(&ended);
        let source = move || Lists { lists: lists.iter(), ended: Arc::clone(&ended) };
        let projection = Projection::new(source, Arc::new(|_| Some(())));
        let log = Arc::new(Mutex::new(String::new()));
        let writer = Arc::clone(&log);
        projection.on_change(move |key, _, new| {
            writer.lock().extend([if new.is_some() { "+" } else { "-" }, key.name.as_str()]);
        });
        tokio::select! {
            () = projection.run() => {}
            () = has_ended.notified() => {}
        }
        projection.is_synced().then(|| log.lock().clone())
    }

    #[tokio::test]
    async fn only_a_whole_list_shows_that_an_object_is_gone() {
        assert_eq!(changes(&["!", "a!"]).await, None);
        assert_eq!(changes(&[""]).await.unwrap(), "");
        assert_eq!(changes(&["ab", "a!", "!"]).await.unwrap(), "+a+b");
        assert_eq!(changes(&["ab", "d!", "ac"]).await.unwrap(), "+a+b-b+c");
    }
}
