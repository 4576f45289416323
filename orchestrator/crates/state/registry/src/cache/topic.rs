//! The index of watchers: a change wakes only the watchers of its topics.
//!
//! Every node watches its own pods, its Node, and single ConfigMaps and Secrets. Without the index,
//! each write would wake the watchers of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Cache, Change};
use crate::endpoints::SERVICE_NAME_LABEL;
use crate::key;
use api::kinds::ENDPOINT_SLICE;
use api::scan::Scanner;
use api::{FieldSelector, Kind, Selector};

/// The field by which the cache indexes a kind, and its JSON pointer. A node selects its pods by
/// such a field, and `kubectl describe` an object's Events.
pub(super) fn indexed_field(kind: &Kind) -> Option<(&'static str, &'static str)> {
    let mut fields = kind.scheme().field_selectors().iter().copied();
    fields.find(|(name, _)| {
        matches!(*name, "spec.nodeName" | "involvedObject.name" | "regarding.name")
    })
}

/// The [`indexed_field`] as a top-level member and a member of that, such as `spec` and `nodeName`.
pub(crate) fn indexed_member(kind: &Kind) -> Option<(&'static str, &'static str)> {
    let (name, _) = indexed_field(kind)?;
    name.split_once('.')
}

/// The value by which the cache indexes an object: its [`indexed_field`], or the Service of an
/// EndpointSlice. `text` is canonical.
pub(crate) fn indexed_value(kind: &Kind, text: &str) -> Option<Box<str>> {
    if kind == &*ENDPOINT_SLICE {
        return string_at(text, ["metadata", "labels", SERVICE_NAME_LABEL]);
    }
    let (_, pointer) = indexed_field(kind)?;
    Some(string_at(text, pointer.split('/').skip(1)).unwrap_or_default())
}

fn string_at(text: &str, path: impl IntoIterator<Item = &'static str>) -> Option<Box<str>> {
    let mut from = Scanner::new(text);
    path.into_iter().try_for_each(|name| from.enter(name))?;
    Some(from.string()?.value()?.into())
}

/// The part of a kind that can concern a watch or a list. Its selector may narrow them further.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Topic {
    All,
    /// The objects of a namespace, whose keys have this prefix.
    Namespace(Bytes),
    /// The object with this key in the store.
    Key(Bytes),
    /// The objects of this name in all namespaces.
    Name(Bytes),
    /// The objects with this [`indexed_value`], before or after a change.
    Field(Box<str>),
    /// Changes of summaries, in which summaries stand for the objects.
    Summaries,
}

impl Topic {
    /// The narrowest topic that has all objects which the selector can match.
    pub(crate) fn of(kind: &Kind, namespace: Option<&str>, selector: &Selector) -> Self {
        let name = selector.fields.required("metadata.name").filter(|name| !name.contains('/'));
        let namespace = namespace.or_else(|| selector.fields.required("metadata.namespace"));
        let value = indexed_field(kind).and_then(|(field, _)| selector.fields.required(field));
        let prefix = key::prefix(kind, namespace);

        match (name, value, namespace) {
            (Some(name), _, None) if kind.namespaced => Self::Name(name.to_owned().into()),
            (Some(name), _, _) => Self::Key((prefix + name).into()),
            (None, Some(value), _) => Self::Field(value.into()),
            (None, None, Some(_)) if kind.namespaced => Self::Namespace(prefix.into()),
            (None, None, _) => Self::All,
        }
    }

    /// Whether `selector`, from which [`Self::of`] made this topic, matches every object of the
    /// topic, as a node's selectors do. Labels and fields then need not be extracted.
    pub(crate) fn implies(&self, kind: &Kind, selector: &Selector) -> bool {
        let implied = match (self, indexed_field(kind)) {
            (Self::Key(_) | Self::Name(_), _) => {
                selector.fields.required("metadata.name").map(FieldSelector::name)
            }
            (Self::Field(value), Some((field, _))) => {
                FieldSelector::parse(kind, &format!("{field}={value}")).ok()
            }
            _ => None,
        };
        selector.labels.is_everything() && implied.as_ref() == Some(&selector.fields)
    }
}

/// For each topic that is watched: the number of its subscriptions, and what wakes them.
#[derive(Debug, Default)]
pub(super) struct Watchers(Mutex<BTreeMap<Topic, (usize, watch::Sender<()>)>>);

impl Watchers {
    pub(super) fn wake<'a>(&self, topics: impl IntoIterator<Item = &'a Topic>) {
        let watchers = self.0.lock();
        for (_, waker) in topics.into_iter().filter_map(|topic| watchers.get(topic)) {
            waker.send_replace(());
        }
    }

    pub(super) fn wake_all(&self) {
        self.0.lock().values().for_each(|(_, waker)| waker.send_replace(()));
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
        let mut watchers = cache.watchers.0.lock();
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

    /// The oldest revision of the cache; `None` if it has ended.
    pub(crate) fn oldest(&self) -> Option<i64> {
        self.cache.state().oldest()
    }

    /// Resolves when the topic has changed since the last [`Self::read`], or the cache has ended.
    pub(crate) async fn changed(&mut self) {
        self.changed.changed().await.expect("the sender lives as long as a subscription");
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut watchers = self.cache.watchers.0.lock();
        let Some((count, _)) = watchers.get_mut(&self.topic) else { return };
        *count -= 1;
        if *count == 0 {
            watchers.remove(&self.topic);
            self.cache.state().drop_index(&self.topic);
        }
    }
}
