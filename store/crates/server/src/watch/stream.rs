//! One client's Watch call: its watchers, and the outbox that everything it is sent passes.
//!
//! The outbox is bounded in messages and in bytes. What does not fit is not kept: the watcher lags
//! and reads it from history when the client has made room.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use store_engine::command::{Event, KeyRange, Revision};
use store_engine::limits::{OUTBOX_BYTES_MAX, OUTBOX_MESSAGES_MAX, WATCHERS_PER_STREAM_MAX};
use store_raft::seeded_bugs::Bug;

use super::Slot;
use super::group::{Form, Group};
use super::hub::Match;
use super::message::{Create, CreateRefusal, EventSelection, Filters, Message, StreamId};

/// Room that an empty outbox keeps, in messages: a burst should not cost each of ten thousand
/// streams its largest outbox for good.
const OUTBOX_CAPACITY_KEPT: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Stream {
    /// The stream's watchers, by watch id.
    pub(super) ids: BTreeMap<i64, Slot>,
    /// The next id for a watcher that names none. Ids are not reused: a late message for an old
    /// watcher must not look like one for a new watcher.
    next_id: i64,
    pub(super) lagging: BTreeSet<Slot>,
    outbox: VecDeque<Message>,
    /// Size of the queued events.
    bytes: usize,
    events: usize,
    /// The stream has had news since its messages were last taken, and needs no further wake-up.
    pub(super) notified: bool,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) stream: StreamId,
    pub(super) id: i64,
    pub(super) range: KeyRange,
    /// The first revision not yet given.
    pub(super) next: Revision,
    /// The start revision that the client asked for. No progress is reported before it.
    pub(super) start: Revision,
    pub(super) synced: bool,
    pub(super) filters: Filters,
    pub(super) form: Form,
    pub(super) fragment: bool,
    pub(super) progress: bool,
    /// Got events since the last progress tick.
    pub(super) busy: bool,
}

impl Stream {
    pub(super) fn push(&mut self, message: Message) {
        self.notified = true;
        self.outbox.push_back(message);
    }

    pub(super) fn is_full(&self) -> bool {
        self.outbox.len() >= OUTBOX_MESSAGES_MAX || self.bytes >= OUTBOX_BYTES_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.outbox.is_empty()
    }

    pub(super) fn events_waiting(&self) -> usize {
        self.events
    }

    /// Queues a revision's events. Returns false if the watcher must read them from history
    /// instead, because the outbox is full or they lack previous values.
    pub(super) fn offer(
        &mut self,
        watcher: &mut Watcher,
        group: &Arc<Group>,
        picks: EventSelection,
    ) -> bool {
        if self.is_full() || !group.suits(watcher.form) {
            return false;
        }

        watcher.busy = true;
        self.bytes += group.bytes();
        self.events += picks.count(group);
        self.outbox.push_back(Message::Events {
            id: watcher.id,
            group: Arc::clone(group),
            picks,
            form: watcher.form,
            fragment: watcher.fragment,
            now: group.revision(),
        });
        true
    }

    /// Records that a watcher has been given everything up to `revision`, in the header of its events
    /// if they are the last message.
    pub(super) fn advance_header(&mut self, watcher: &Watcher, revision: Revision) {
        if let Some(Message::Events { id, now, .. }) = self.outbox.back_mut()
            && *id == watcher.id
        {
            *now = revision;
        }
    }

    /// Moves up to `max` waiting messages to the end of `into`.
    pub(super) fn take(&mut self, max: usize, into: &mut VecDeque<Message>) {
        self.notified = false;
        if Bug::SplitRevision.is_seeded()
            && let Some(first) = self.split_off_first_event()
        {
            return into.push_back(first);
        }

        for message in self.outbox.drain(..max.min(self.outbox.len())) {
            if let Message::Events { group, picks, .. } = &message {
                self.bytes -= group.bytes();
                self.events -= picks.count(group);
            }
            into.push_back(message);
        }

        if self.outbox.is_empty() {
            assert_eq!((self.bytes, self.events), (0, 0), "an empty outbox holds nothing");
            self.outbox.shrink_to(OUTBOX_CAPACITY_KEPT);
        }
    }

    /// For [`Bug::SplitRevision`]: the first event of the next message, if that has more.
    fn split_off_first_event(&mut self) -> Option<Message> {
        let next = self.outbox.front_mut()?;
        let Message::Events { id, ref group, ref mut picks, form, fragment, now } = *next else {
            return None;
        };
        let mut places = picks.indices(group).filter_map(|place| u32::try_from(place).ok());
        let first = EventSelection::Some([places.next()?].into());
        *picks = EventSelection::of(places.collect(), group)?;
        self.events -= 1;
        Some(Message::Events { id, group: Arc::clone(group), picks: first, form, fragment, now })
    }

    /// Chooses the id of a new watcher, or refuses it.
    pub(super) fn admit(&mut self, create: &Create) -> Result<i64, CreateRefusal> {
        if create.start.0 < 0 {
            return Err(CreateRefusal::NegativeStart);
        }
        if create.range.is_empty() {
            return Err(CreateRefusal::EmptyRange);
        }
        if self.ids.len() >= WATCHERS_PER_STREAM_MAX {
            return Err(CreateRefusal::TooMany);
        }

        if create.id != 0 {
            return match self.ids.contains_key(&create.id) {
                true => Err(CreateRefusal::DuplicateId),
                false => Ok(create.id),
            };
        }

        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }
}

impl Watcher {
    /// The events of a revision that match the watcher, if any.
    pub(super) fn picks(&self, group: &Group) -> Option<EventSelection> {
        let matches =
            |event: &Event| self.range.contains(&event.kv.key) && self.filters.pass(event.kind);
        let events = (0u32..).zip(group.events());
        let picks = events.filter(|(_, event)| matches(event)).map(|(at, _)| at).collect();
        EventSelection::of(picks, group)
    }

    /// Like [`Self::picks`], given the range matches `found` in this group.
    pub(super) fn choose(&self, found: &[Match], group: &Group) -> Option<EventSelection> {
        if group.revision() < self.next {
            return None;
        }
        if found.len() == group.events().len() && self.filters == Filters::default() {
            return Some(EventSelection::All);
        }

        let passes = |at: &u32| self.filters.pass(group.events()[*at as usize].kind);
        EventSelection::of(found.iter().map(|matches| matches.at).filter(passes).collect(), group)
    }

    /// Whether the watcher is synced, and `revision` has reached its start revision.
    pub(super) fn is_current(&self, revision: Revision) -> bool {
        self.synced && self.start <= revision
    }
}
