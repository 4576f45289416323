//! The index of watchers: a change wakes only the watchers of its topics.
//!
//! Every node watches its own pods, its Node, and single ConfigMaps and Secrets. Without the index,
//! each write would wake the watchers of all nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::watch;

use super::{Cache, Change, lock};

/// The changes of a kind that can concern a watcher. Its selector may narrow them further.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    All,
    /// Changes of the object with this key in the store.
    Key(Bytes),
    /// Changes of objects that have this `spec.nodeName` before or after.
    Node(Box<str>),
    /// Changes of summaries, in which summaries stand for the objects.
    Summaries,
}

/// For each topic that is watched: the number of its subscriptions, and what wakes them.
#[derive(Debug, Default)]
pub(super) struct Watchers(Mutex<BTreeMap<Topic, (usize, watch::Sender<()>)>>);

impl Watchers {
    pub(super) fn wake<'a>(&self, topics: impl IntoIterator<Item = &'a Topic>) {
        let watchers = lock(&self.0);
        for (_, waker) in topics.into_iter().filter_map(|topic| watchers.get(topic)) {
            waker.send_replace(());
        }
    }

    pub(super) fn wake_all(&self) {
        lock(&self.0).values().for_each(|(_, waker)| waker.send_replace(()));
    }
}

/// One watcher's interest in a topic, which ends on drop.
#[derive(Debug)]
pub(crate) struct Subscription {
    cache: Arc<Cache>,
    topic: Topic,
    changed: watch::Receiver<()>,
}

impl Subscription {
    /// Subscribes to the changes after a revision, if the cache's history reaches back to it.
    pub(crate) fn new(cache: &Arc<Cache>, topic: &Topic, after: i64) -> Option<Self> {
        let mut watchers = lock(&cache.watchers.0);
        cache.state().index(topic, after)?;
        let (count, waker) = watchers.entry(topic.clone()).or_default();
        *count += 1;
        Some(Self { cache: Arc::clone(cache), topic: topic.clone(), changed: waker.subscribe() })
    }

    /// About `count` changes after a revision, and the revision they reach. `None` if the cache
    /// has dropped some of them.
    pub(crate) fn read(&mut self, after: i64, count: usize) -> Option<(Vec<Arc<Change>>, i64)> {
        self.changed.mark_unchanged();
        self.cache.state().changes(&self.topic, after, count)
    }

    /// Resolves when the topic has changed since the last [`Self::read`], or the cache has ended.
    pub(crate) async fn changed(&mut self) {
        self.changed.changed().await.expect("the sender lives as long as a subscription");
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut watchers = lock(&self.cache.watchers.0);
        let Some((count, _)) = watchers.get_mut(&self.topic) else { return };
        *count -= 1;
        if *count == 0 {
            watchers.remove(&self.topic);
            self.cache.state().drop_index(&self.topic);
        }
    }
}
