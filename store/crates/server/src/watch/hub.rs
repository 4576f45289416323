//! The hub: from applied revisions to each stream's outbox.
//!
//! A *stream* is one client's Watch call; it holds many *watchers*. A watcher is
//!
//! - **synced**: it has been given everything up to the hub's revision, and the next applied
//!   revision will be put into its stream's outbox directly; or
//! - **lagging** (etcd's *unsynced*): it must read history from revision `next` on. A watcher
//!   starts lagging when it asks for the past, and becomes lagging when its stream's bounded outbox
//!   is full: events that do not fit are dropped here and read from the store later. So a slow
//!   client costs one bounded queue, never delays another, and loses nothing. A watcher that wants
//!   previous values also lags when a revision has replaced too many to keep in memory.
//!
//! ```text
//!             create(from now)                        outbox full at revision r
//!   client ─────────────────────▶ synced ───────────────────────────────────▶ lagging(next = r)
//!          ─────────────────────▶ lagging ◀──┐ history up to R given, R < hub    │
//!             create(past)           └───────┴───▶ synced when R ≥ hub's revision
//! ```
//!
//! Everything a stream is sent passes its outbox in order, answers to requests included. Hence the
//! order that clients rely on: `created` before the first event, events by revision, and no
//! event at or below the revision in the header of earlier events or of a progress message.
//!
//! A watcher never sees part of a revision: a [`Group`] is put into an outbox whole.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use store_engine::command::{KeyRange, Revision};
use store_engine::limits::CATCH_UP_CHECKS_MAX;
use store_engine::machine::auth::spans::Spans;
use store_raft::seeded_bugs::Bug;

use super::Slot;
use super::audience::Audience;
use super::group::{Form, Group};
use super::message::{CatchUp, Create, CreateRefusal, Message, StreamId, TakeResult};
use super::ranges::{End, Ranges};
use super::stream::{Stream, Watcher};

/// Capacity kept for [`Hub::find_matches`]: some thousand watchers of one event.
const MATCHES_CAPACITY_KEPT: usize = 16_384;

/// All watchers of this member.
#[derive(Debug)]
pub struct Hub {
    /// The last applied revision.
    revision: Revision,
    /// Indexed by [`StreamId`]; slots of closed streams are reused.
    streams: Vec<Option<Stream>>,
    free_streams: Vec<StreamId>,
    /// The watchers, indexed by [`Slot`].
    slots: Vec<Option<Watcher>>,
    /// Slots that can be reused.
    free: Vec<Slot>,
    /// How many of them want previous values.
    with_previous: usize,
    /// The watchers of single keys.
    keys: BTreeMap<Bytes, BTreeSet<Slot>>,
    /// The watchers of ranges.
    ranges: Ranges,
    /// Scratch space for the matches of the revisions being published.
    matches: Vec<Match>,
}

/// An event in a watcher's range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Match {
    slot: Slot,
    /// Index into the groups being published.
    group: u32,
    /// Index of the event in its group.
    pub(super) at: u32,
}

impl Hub {
    /// A hub for a store that stands at `revision`.
    pub fn new(revision: Revision) -> Self {
        Self {
            revision,
            streams: Vec::new(),
            free_streams: Vec::new(),
            slots: Vec::new(),
            free: Vec::new(),
            with_previous: 0,
            keys: BTreeMap::new(),
            ranges: Ranges::default(),
            matches: Vec::new(),
        }
    }

    /// The last applied revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The numbers of watchers and of streams.
    pub fn counts(&self) -> (usize, usize) {
        let streams = self.streams.len() - self.free_streams.len();
        (self.slots.len() - self.free.len(), streams)
    }

    /// Whether any watcher wants previous values.
    pub(crate) fn wants_previous(&self) -> bool {
        self.with_previous > 0
    }

    /// The numbers of lagging watchers and of events that wait to be sent, for the metrics.
    pub fn backlog(&self) -> (usize, usize) {
        let streams = || self.streams.iter().flatten();
        let behind = streams().map(|stream| stream.lagging.len()).sum();
        (behind, streams().map(Stream::events_waiting).sum())
    }

    /// Opens a stream.
    pub fn open(&mut self) -> StreamId {
        let id = self.free_streams.pop().unwrap_or_else(|| {
            self.streams.push(None);
            StreamId(self.streams.len() - 1)
        });
        self.streams[id.0] = Some(Stream::default());
        id
    }

    /// Ends a stream with all its watchers.
    pub fn close(&mut self, stream: StreamId) {
        let Some(gone) = self.streams.get_mut(stream.0).and_then(Option::take) else { return };
        self.free_streams.push(stream);
        for slot in gone.ids.into_values() {
            self.remove_watcher(slot);
        }
    }

    /// Adds a watcher, or queues a refusal in the outbox.
    pub fn create(&mut self, stream: StreamId, create: Create) {
        let revision = self.revision;
        let Some(state) = self.stream_mut(stream) else { return };
        let id = match state.admit(&create) {
            Ok(id) => id,
            Err(reason) => return self.refuse(stream, reason),
        };

        // A watcher from now, or from a future revision, has no history to read.
        let synced = create.start.0 == 0 || create.start > revision;
        let next = if synced { create.start.max(revision.next()) } else { create.start };
        let watcher = Watcher {
            stream,
            id,
            range: create.range,
            next,
            start: create.start,
            synced,
            filters: create.filters,
            form: create.form,
            fragment: create.fragment,
            progress: create.progress,
            busy: false,
        };

        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                let place = u32::try_from(self.slots.len()).expect("streams bound the watchers");
                self.slots.push(None);
                Slot(place)
            }
        };
        match span(&watcher.range) {
            None => {
                self.keys.entry(watcher.range.start().clone()).or_default().insert(slot);
            }
            Some((start, end)) => self.ranges.insert(start, end, slot),
        }
        self.with_previous += usize::from(watcher.form == Form::WithPrevious);
        self.slots[slot.0 as usize] = Some(watcher);

        let state = self.stream_mut(stream).expect("looked up above");
        state.ids.insert(id, slot);
        if !synced {
            state.lagging.insert(slot);
        }
        state.push(Message::Created { id, revision });
    }

    /// Queues the refusal of a watcher in the outbox.
    pub fn refuse(&mut self, stream: StreamId, reason: CreateRefusal) {
        let revision = self.revision;
        let Some(state) = self.stream_mut(stream) else { return };
        state.push(Message::Refused { reason, revision });
    }

    /// Cancels a watcher; an unknown id is ignored.
    pub fn cancel(&mut self, stream: StreamId, id: i64) {
        let revision = self.revision;
        let Some(state) = self.stream_mut(stream) else { return };
        let Some(slot) = state.ids.remove(&id) else { return };
        state.lagging.remove(&slot);
        state.push(Message::Canceled { id, revision });
        self.remove_watcher(slot);
    }

    /// Handles a progress request. It gets a response only if all watchers of the stream are
    /// synced.
    pub fn request_progress(&mut self, stream: StreamId) {
        let Some(state) = self.stream(stream) else { return };
        let current = |slot: &Slot| self.watcher(*slot).is_current(self.revision);
        if state.ids.is_empty() || !state.ids.values().all(current) {
            return;
        }

        let message = Message::Progress { id: None, revision: self.revision };
        self.stream_mut(stream).expect("looked up above").push(message);
    }

    /// The progress timer of a stream: notifies idle, synced watchers that set `progress_notify`.
    pub fn progress_tick(&mut self, stream: StreamId) {
        let revision = self.revision;
        let Some(state) = self.streams.get_mut(stream.0).and_then(Option::as_mut) else { return };

        let mut due = Vec::new();
        for slot in state.ids.values() {
            let watcher = self.slots[slot.0 as usize].as_mut().expect("ids name live watchers");
            let was_busy = std::mem::take(&mut watcher.busy);
            if watcher.progress && !was_busy && watcher.is_current(revision) {
                due.push(watcher.id);
            }
        }
        due.into_iter().for_each(|id| state.push(Message::Progress { id: Some(id), revision }));
    }

    /// Publishes the next applied revisions to all synced watchers that match them. Each watcher's
    /// events are queued consecutively, so that one message can carry them. Adds the streams to
    /// wake to `wake`, each once.
    pub fn publish(&mut self, groups: &[Arc<Group>], wake: &mut Vec<StreamId>) {
        for group in groups {
            let revision = group.revision();
            assert!(revision > self.revision, "{revision} published after {}", self.revision);
            self.revision = revision;
        }

        self.find_matches(groups);
        for chunk in self.matches.chunk_by(|left, right| left.slot == right.slot) {
            let slot = chunk[0].slot;
            let watcher = self.slots[slot.0 as usize].as_mut();
            let watcher = watcher.expect("indexes name live watchers");
            if !watcher.synced {
                continue;
            }

            let id = watcher.stream;
            let stream = self.streams[id.0].as_mut().expect("a watcher's stream is open");
            let mut has_events = false;
            for found in chunk.chunk_by(|left, right| left.group == right.group) {
                let group = &groups[found[0].group as usize];
                let Some(picks) = watcher.choose(found, group) else { continue };
                has_events = true;
                if !stream.offer(watcher, group, picks) {
                    // The watcher will read this revision, and the later ones, from history.
                    watcher.synced = false;
                    watcher.next = group.revision();
                    stream.lagging.insert(slot);
                    break;
                }
            }

            if has_events && !stream.notified {
                stream.notified = true;
                wake.push(id);
            }
        }

        self.matches.clear();
        self.matches.shrink_to(MATCHES_CAPACITY_KEPT);
    }

    /// Matches events to watchers, sorted by watcher and then by event.
    fn find_matches(&mut self, groups: &[Arc<Group>]) {
        let Self { keys, ranges, matches, .. } = self;
        for (nth, group) in (0u32..).zip(groups) {
            for (at, event) in (0u32..).zip(group.events()) {
                let mut want = |slot| matches.push(Match { slot, group: nth, at });
                if let Some(slots) = keys.get(&event.kv.key) {
                    slots.iter().copied().for_each(&mut want);
                }
                ranges.stab(&event.kv.key, &mut want);
            }
        }
        matches.sort_unstable();
    }

    /// Moves on without events, while there is no watcher to miss them.
    pub fn advance(&mut self, revision: Revision) {
        assert_eq!(self.counts().0, 0, "a watcher would miss revision {revision}");
        self.revision = self.revision.max(revision);
    }

    /// Skips revisions whose events are not available here, as after a snapshot is installed:
    /// watchers that may need them become lagging. Adds the streams to wake to `wake`, each once.
    pub fn jump(&mut self, revision: Revision, wake: &mut Vec<StreamId>) {
        self.unsync(revision, wake, |_, _| true);
        self.revision = self.revision.max(revision);
    }

    /// The keys that watchers are watching.
    pub(crate) fn watched(&self) -> Spans {
        self.slots.iter().flatten().map(|watcher| &watcher.range).collect()
    }

    /// The present watchers, for [`Self::publish_to`].
    pub(crate) fn audience(&self) -> Audience {
        let mut audience = Audience::default();
        for (slot, watcher) in (0u32..).map(Slot).zip(&self.slots) {
            if let Some(watcher) = watcher {
                audience.add(slot, watcher);
            }
        }
        audience
    }

    /// Publishes the next revision to an audience that has picked its events. Other watchers become
    /// lagging. The cost does not depend on the number of events.
    pub(crate) fn publish_to(
        &mut self,
        audience: Audience,
        group: &Arc<Group>,
        wake: &mut Vec<StreamId>,
    ) {
        let revision = group.revision();
        assert!(revision > self.revision, "{revision} published after {}", self.revision);
        self.unsync(revision, wake, |slot, watcher| !audience.includes(slot, watcher));
        self.revision = revision;

        for (slot, picks) in audience.into_picks() {
            let Some(watcher) = &mut self.slots[slot.0 as usize] else { continue };
            if !watcher.synced || watcher.next > revision {
                continue;
            }

            let stream = self.streams[watcher.stream.0].as_mut();
            let stream = stream.expect("a watcher's stream is open");
            if !stream.offer(watcher, group, picks) {
                watcher.synced = false;
                watcher.next = revision;
                stream.lagging.insert(slot);
            }
            if !stream.notified {
                stream.notified = true;
                wake.push(watcher.stream);
            }
        }
    }

    /// Makes the affected synced watchers read up to `revision` from history.
    fn unsync(
        &mut self,
        revision: Revision,
        wake: &mut Vec<StreamId>,
        is_affected: impl Fn(Slot, &Watcher) -> bool,
    ) {
        let first = self.revision.next();
        for (slot, watcher) in (0u32..).map(Slot).zip(&mut self.slots) {
            let Some(watcher) = watcher else { continue };
            if !watcher.synced || !is_affected(slot, watcher) {
                continue;
            }
            // A watcher that starts at a later revision has missed nothing.
            let next = watcher.next.max(first);
            if next > revision {
                continue;
            }

            watcher.synced = false;
            watcher.next = next;
            let stream = self.streams[watcher.stream.0].as_mut();
            let stream = stream.expect("a watcher's stream is open");
            stream.lagging.insert(slot);
            if !stream.notified {
                stream.notified = true;
                wake.push(watcher.stream);
            }
        }
    }

    /// Moves up to `max` waiting messages to the end of `into`.
    pub fn take(
        &mut self,
        stream: StreamId,
        max: usize,
        into: &mut VecDeque<Message>,
    ) -> TakeResult {
        let Some(state) = self.stream_mut(stream) else { return TakeResult { idle: true } };
        state.take(max, into);
        TakeResult { idle: state.is_empty() && state.lagging.is_empty() }
    }

    /// The history that the stream's lagging watchers need, if its outbox has room.
    pub fn lagging(&self, stream: StreamId) -> Option<CatchUp> {
        let state = self.stream(stream)?;
        if state.is_full() {
            return None;
        }

        let lagging = || state.lagging.iter().map(|slot| self.watcher(*slot));
        let from = lagging().map(|watcher| watcher.next).min()?;
        let with_previous = lagging().any(|watcher| watcher.form == Form::WithPrevious);
        Some(CatchUp { from, with_previous })
    }

    /// Ends the stream's lagging watchers whose next revision is gone.
    pub fn compacted(&mut self, stream: StreamId, compacted: Revision) {
        let Some(state) = self.stream(stream) else { return };
        let gone = |slot: &&Slot| self.watcher(**slot).next < compacted;
        let gone: Vec<Slot> = state.lagging.iter().filter(gone).copied().collect();

        for slot in gone {
            let id = self.watcher(slot).id;
            let state = self.stream_mut(stream).expect("looked up above");
            state.ids.remove(&id);
            state.lagging.remove(&slot);
            state.push(Message::Compacted { id, compacted });
            self.remove_watcher(slot);
        }
    }

    /// Gives a piece of history to the stream's lagging watchers: all revisions from the one that
    /// [`Hub::lagging`] named through `upto`. With very many of them, some wait for the next pass,
    /// since nothing is published meanwhile. Watchers that thereby reach the hub's revision are
    /// synced; those that the outbox has no room for go on from where it ended.
    ///
    /// Readers see a revision shortly before it is published here. Such a revision is left to
    /// [`Hub::publish`], or its events would be ahead of the revision in the headers.
    pub fn caught_up(&mut self, stream: StreamId, groups: &[Arc<Group>], upto: Revision) {
        let now = self.revision;
        let upto = upto.min(now);
        let mut groups = &groups[..groups.partition_point(|group| group.revision() <= upto)];
        if Bug::LoseTailOfWatchBatch.is_seeded() {
            groups.split_off_last();
        }

        let behind = self.furthest_behind(stream, groups.len(), upto);
        let Some(state) = self.streams.get_mut(stream.0).and_then(Option::as_mut) else { return };
        for slot in behind {
            let watcher = self.slots[slot.0 as usize].as_mut().expect("lagging watchers are alive");
            let from = watcher.next;
            let missed = groups.iter().filter(|group| group.revision() >= from);

            // Queue revision after revision, until the outbox rejects one.
            let first_rejected = missed.into_iter().find(|group| {
                let picks = watcher.picks(group);
                picks.is_some_and(|picks| !state.offer(watcher, group, picks))
            });

            match first_rejected {
                Some(group) => watcher.next = group.revision(),
                None => {
                    state.advance_header(watcher, upto);
                    watcher.next = watcher.next.max(upto.next());
                    if watcher.next > now {
                        watcher.synced = true;
                        state.lagging.remove(&slot);
                    }
                }
            }
        }
    }

    /// The lagging watchers of a stream that need this stretch of history: at most as many as one
    /// pass may check, the furthest behind first, so that each pass makes progress.
    fn furthest_behind(&self, stream: StreamId, groups: usize, upto: Revision) -> Vec<Slot> {
        let Some(state) = self.stream(stream) else { return Vec::new() };
        let at = |slot: &Slot| (self.watcher(*slot).next, *slot);
        let mut behind: Vec<_> = state.lagging.iter().map(at).collect();
        behind.retain(|(next, _)| *next <= upto);

        let max = (CATCH_UP_CHECKS_MAX / groups.max(1)).max(1);
        if behind.len() > max {
            behind.select_nth_unstable(max - 1);
            behind.truncate(max);
        }

        // Messages of one stream go out in the order of its watchers.
        behind.sort_unstable_by_key(|(_, slot)| *slot);
        behind.into_iter().map(|(_, slot)| slot).collect()
    }

    fn stream(&self, id: StreamId) -> Option<&Stream> {
        self.streams.get(id.0)?.as_ref()
    }

    fn stream_mut(&mut self, id: StreamId) -> Option<&mut Stream> {
        self.streams.get_mut(id.0)?.as_mut()
    }

    fn watcher(&self, slot: Slot) -> &Watcher {
        self.slots[slot.0 as usize].as_ref().expect("streams and indexes name live watchers")
    }

    /// Takes a watcher out of the table and the indexes.
    fn remove_watcher(&mut self, slot: Slot) {
        let watcher = self.slots[slot.0 as usize].take().expect("forgotten once");
        self.free.push(slot);
        self.with_previous -= usize::from(watcher.form == Form::WithPrevious);

        match span(&watcher.range) {
            Some((start, end)) => self.ranges.remove(&start, &end, slot),
            None => {
                let key = watcher.range.start();
                let slots = self.keys.get_mut(key).expect("its key is indexed");
                slots.remove(&slot);
                if slots.is_empty() {
                    self.keys.remove(key);
                }
            }
        }
    }
}

/// The interval of a range watcher; a single key has none.
fn span(range: &KeyRange) -> Option<(Bytes, End)> {
    match range {
        KeyRange::Key(_) => None,
        KeyRange::Span(start, end) => Some((start.clone(), End::Before(end.clone()))),
        KeyRange::From(start) => Some((start.clone(), End::Never)),
    }
}
