//! One change of a cached object: the topics that it concerns, and the event that a watcher gets.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::cache::Topic;
use crate::{Encoded, Event, Item, key};
use api::Selector;

/// One change of one object.
#[derive(Debug)]
pub(crate) struct Change {
    pub(super) revision: i64,
    pub(super) key: Bytes,
    pub(crate) old: Option<Arc<Encoded>>,
    pub(crate) new: Option<Arc<Encoded>>,
    /// The old object with the revision of the change, for watchers that get a `DELETED` event.
    last: OnceLock<Arc<Encoded>>,
}

impl Change {
    pub(crate) fn new(
        revision: i64,
        key: Bytes,
        old: Option<Arc<Encoded>>,
        new: Option<Arc<Encoded>>,
    ) -> Self {
        Self { revision, key, old, new, last: OnceLock::new() }
    }

    /// The event, if any, for a watcher of this prefix and topic. Its selector is left out if the
    /// topic [implies](Topic::implies) it.
    pub(crate) fn to_event(
        &self,
        prefix: &str,
        topic: &Topic,
        selector: Option<&Selector>,
    ) -> Option<Event<Item>> {
        if !self.key.starts_with(prefix.as_bytes()) {
            return None;
        }

        let selected = |encoded: &&Arc<Encoded>| match selector {
            Some(selector) => encoded.matches(selector),
            None => belongs(&self.key, encoded, topic),
        };
        let item = |encoded: &Arc<Encoded>| Item::Encoded(Arc::clone(encoded));
        match (self.old.as_ref().filter(selected), self.new.as_ref().filter(selected)) {
            (None, None) => None,
            (None, Some(new)) => Some(Event::Added(item(new))),
            (Some(_), Some(new)) => Some(Event::Modified(item(new))),
            (Some(old), None) => {
                Some(Event::Deleted(item(self.last.get_or_init(|| old.at(self.revision)))))
            }
        }
    }

    fn objects(&self) -> impl Iterator<Item = &Arc<Encoded>> {
        self.old.iter().chain(&self.new)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.objects().map(|encoded| encoded.bytes()).sum()
    }

    /// The topics, other than [`Topic::All`], that the change may belong to.
    pub(super) fn topics(&self) -> impl Iterator<Item = Topic> {
        let (prefix, name) = key::split_name(&self.key);
        let by_key = [
            Topic::Namespace(self.key.slice_ref(prefix)),
            Topic::Key(self.key.clone()),
            Topic::Name(self.key.slice_ref(name)),
            Topic::Summaries,
        ];
        self.values().map(|value| Topic::Field(value.into())).chain(by_key)
    }

    /// The distinct indexed values before and after the change.
    pub(super) fn values(&self) -> impl Iterator<Item = &str> {
        let [old, new] = [&self.old, &self.new].map(|side| side.as_ref()?.indexed.as_deref());
        let distinct_new = if new == old { None } else { new };
        old.into_iter().chain(distinct_new)
    }

    /// The change as the watchers of a topic get it, if it concerns them.
    pub(super) fn within(self: &Arc<Self>, topic: &Topic) -> Option<Arc<Self>> {
        if *topic == Topic::Summaries {
            return self.summarized();
        }

        let concerns_topic = self.objects().any(|encoded| belongs(&self.key, encoded, topic));
        if concerns_topic { Some(Arc::clone(self)) } else { None }
    }

    /// The change of the object's summary; `None` if the summary stays the same.
    fn summarized(&self) -> Option<Arc<Self>> {
        let [old, new] =
            [&self.old, &self.new].map(|side| side.as_ref().map(|encoded| encoded.summary()));
        if let (Some(old), Some(new)) = (&old, &new)
            && !old.differs(new)
        {
            return None;
        }
        Some(Arc::new(Self::new(self.revision, self.key.clone(), old, new)))
    }
}

/// Whether the object at a key belongs to a topic.
pub(super) fn belongs(key: &Bytes, object: &Encoded, topic: &Topic) -> bool {
    #[cfg(test)]
    super::tests::visit();
    match topic {
        Topic::All | Topic::Summaries => true,
        Topic::Namespace(prefix) => key::split_name(key).0 == &prefix[..],
        Topic::Key(wanted) => key == wanted,
        Topic::Name(name) => key::split_name(key).1 == &name[..],
        Topic::Field(value) => object.indexed.as_ref() == Some(value),
    }
}
