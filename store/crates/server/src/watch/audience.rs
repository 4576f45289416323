//! Matches a large revision to its watchers without the hub, which streams need meanwhile.
//!
//! The hub lists what its watchers want, the list is matched against the events, and the hub then
//! queues the results. A watcher that has come in between reads the revision from history.

use std::collections::BTreeMap;

use store_engine::command::KeyRange;
use store_engine::machine::auth::spans::{self, Spans};

use super::Slot;
use super::group::Group;
use super::message::{EventSelection, Filters};
use super::stream::Watcher;

/// The watchers of a hub at one moment.
#[derive(Default)]
pub(crate) struct Audience(BTreeMap<Slot, Interest>);

struct Interest {
    range: KeyRange,
    filters: Filters,
    picks: Option<EventSelection>,
}

impl Audience {
    pub(super) fn add(&mut self, slot: Slot, watcher: &Watcher) {
        let range = watcher.range.clone();
        self.0.insert(slot, Interest { range, filters: watcher.filters, picks: None });
    }

    /// Leaves out the watchers that want more than these keys.
    pub(crate) fn restrict_to(&mut self, keys: &Spans) {
        self.0.retain(|_, interest| spans::cover([keys].into_iter(), &interest.range));
    }

    /// Finds the events of each watcher.
    pub(crate) fn pick(&mut self, group: &Group) {
        let mut by_key: Vec<_> = (0u32..).zip(group.events()).collect();
        // This sort is quick for the long ascending runs of deletes.
        by_key.sort_by_key(|&(_, event)| &event.kv.key);

        for Interest { range, filters, picks } in self.0.values_mut() {
            let first = by_key.partition_point(|(_, event)| event.kv.key < *range.start());
            let later = &by_key[first..];
            let inside =
                &later[..later.partition_point(|(_, event)| range.contains(&event.kv.key))];

            let passing = inside.iter().filter(|(_, event)| filters.pass(event.kind));
            let mut places: Vec<u32> = passing.map(|(place, _)| *place).collect();
            places.sort_unstable();
            *picks = EventSelection::of(places, group);
        }
    }

    /// Whether the events were picked for this watcher. Its slot may have been another's.
    pub(super) fn includes(&self, slot: Slot, watcher: &Watcher) -> bool {
        self.0.get(&slot).is_some_and(|interest| {
            interest.range == watcher.range && interest.filters == watcher.filters
        })
    }

    /// The watchers that get events, with those events.
    pub(super) fn into_picks(self) -> impl Iterator<Item = (Slot, EventSelection)> {
        self.0.into_iter().filter_map(|(slot, interest)| Some((slot, interest.picks?)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Arc;

    use super::*;
    use crate::watch::{Create, Form, Hub, Message};
    use store_engine::command::{Event, EventKind, KeyValue, Revision, RevisionEvents};

    #[test]
    fn a_watcher_that_comes_while_events_are_picked_reads_history() {
        let watch = |id, from: &'static str| Create {
            range: KeyRange::From(from.into()),
            start: Revision(0),
            id,
            filters: Filters::default(),
            form: Form::Plain,
            fragment: false,
            progress: false,
        };
        let events = ["c", "a", "b"].map(|key| {
            let kv = KeyValue { key: key.into(), ..KeyValue::default() };
            Event { kind: EventKind::Delete, kv, prev: None }
        });
        let revised = RevisionEvents { revision: Revision(2), events: events.into(), bare: false };
        let group = Arc::new(Group::new(Arc::new(revised)));

        let mut hub = Hub::new(Revision(1));
        let stream = hub.open();
        hub.create(stream, watch(1, "b"));
        hub.create(stream, watch(2, "c"));
        let mut audience = hub.audience();
        hub.cancel(stream, 2);
        hub.create(stream, watch(3, "a"));
        audience.pick(&group);
        hub.publish_to(audience, &group, &mut Vec::new());

        let mut messages = VecDeque::new();
        hub.take(stream, 9, &mut messages);
        let sent = messages.into_iter().filter_map(|message| match message {
            Message::Events { id, picks, .. } => Some((id, picks)),
            _ => None,
        });
        assert_eq!(Vec::from_iter(sent), [(1, EventSelection::Some([0, 2].into()))]);
        assert_eq!(hub.lagging(stream).map(|wanted| wanted.from), Some(Revision(2)));
    }
}
