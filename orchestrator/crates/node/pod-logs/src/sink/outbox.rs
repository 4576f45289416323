//! Decides which lines go into the next request, and what becomes of those that are refused. Pure.
//!
//! An *attempt* sends one batch of the queue, in order. A stream that does not get all its lines
//! through is *held*: it gets attempts of its own, with its own back-off, so it delays no other.
//!
//! Sinks give the same answers for a bad line and for a fault of their own, so no answer is believed
//! by itself. A refused request is halved until one line is left. That line is tried with fewer
//! fields and in today's index, and then set aside as a *suspect*, while its stream goes on. Each
//! attempt begins with the stream's suspects. A suspect that is refused while the sink takes other
//! lines gets a *strike*, and enough strikes drop it. So a sink that takes nothing loses nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use jiff::civil::Date;

use crate::archive::StreamId;
use crate::sink::answer::{Answer, Cause, Refusal};
use crate::sink::record::Record;

const REQUEST_BYTES: usize = 1 << 20;
/// A line of this length is dropped if a sink finds it too large. A sink that says so of a shorter
/// line may be set up wrongly.
const LONG_LINE_BYTES: usize = 16 << 10;
/// The strikes that drop a line which the sink calls invalid.
const STRIKES_IF_INVALID: u32 = 3;
/// The strikes for other refusals, which one broken server behind a load balancer gives to any line.
const STRIKES: u32 = 16;
/// So many attempts of a stream fail before a line that the sink only puts off is set aside.
const ATTEMPTS_IN_ORDER: u32 = 4;
/// So many refused lines in a row point to the sink, and end an attempt.
const SUSPECTS_IN_A_ROW: usize = 4;
/// Suspects are kept in memory. Beyond these bounds a refused line keeps its stream waiting.
const STREAM_SUSPECTS_BYTES_MAX: usize = 1 << 20;
const SUSPECTS_BYTES_MAX: usize = 16 << 20;
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// What is remembered of one sink between attempts.
pub(crate) struct Outbox {
    /// The held streams, and during an attempt also those of its batch.
    streams: BTreeMap<StreamId, StreamState>,
    /// The sink has accepted a line since it last refused one that it had not refused before.
    is_working: bool,
    /// How many lines the sink has accepted.
    accepted: u64,
    /// The size limit of a request. Below [`REQUEST_BYTES`] after the sink has found one too large.
    request_bytes: usize,
}

#[derive(Default)]
struct StreamState {
    suspects: Vec<Entry>,
    /// The positions of lines that the queue will give again, but that need no more sending.
    settled: BTreeSet<u64>,
    /// The position of the latest line that was accepted.
    accepted_to: u64,
    /// The attempt has left lines in the queue.
    is_unfinished: bool,
    /// Attempts since a line was last accepted or dropped.
    failures: u32,
    backoff: Duration,
    due: Option<Instant>,
}

/// A line to send, with its history of refusals.
struct Entry {
    record: Record,
    was_refused: bool,
    /// Whether the line's index has called it invalid, and taken other lines of the same request.
    is_singled_out: bool,
    /// The strikes against the line. `None` unless it is a suspect.
    strikes: Option<u32>,
    /// How many lines the sink had accepted when it last refused this one.
    accepted_then: u64,
}

/// The sending of one batch, in as many requests as that takes.
pub(crate) struct Attempt<'a> {
    outbox: &'a mut Outbox,
    /// The date of today's index. `None` for a sink without daily indexes.
    today: Option<Date>,
    unsent: VecDeque<Entry>,
    /// How many of `unsent` are in the request under way.
    in_flight: usize,
    /// The most lines of a request. Halves with a refused request, and doubles with an accepted one.
    lines_max: usize,
    suspects_in_a_row: usize,
    suspects_bytes: usize,
    /// Whether the attempt has only a few suspects, so no later line of their stream can overtake them.
    has_only_suspects: bool,
    tally: Tally,
}

/// What one answer has decided.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) accepted: usize,
    pub(crate) dropped: usize,
    /// Names a dropped line, and why.
    pub(crate) drop_note: Option<String>,
    /// Names a line that has to wait, and why.
    pub(crate) wait_note: Option<String>,
}

/// A stream's progress after an attempt.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamProgress {
    /// The queue need not give the batch's lines again.
    pub(crate) is_finished: bool,
    /// Where shipping has to resume after a restart, if there are suspects.
    pub(crate) suspects_from: Option<u64>,
}

pub(crate) fn next_backoff(last: Duration) -> Duration {
    base::backoff::doubled(last, BACKOFF_MIN, BACKOFF_MAX)
}

impl Outbox {
    pub(crate) fn new() -> Self {
        Self {
            streams: BTreeMap::new(),
            is_working: false,
            accepted: 0,
            request_bytes: REQUEST_BYTES,
        }
    }

    pub(crate) fn held(&self) -> impl ExactSizeIterator<Item = StreamId> {
        self.streams.keys().copied()
    }

    /// The held stream whose next attempt is most overdue.
    pub(crate) fn due(&self, now: Instant) -> Option<StreamId> {
        let (due, id) = self.streams.iter().map(|(id, stream)| (stream.due, *id)).min()?;
        (due <= Some(now)).then_some(id)
    }

    /// The pause between attempts with which all held streams get a turn within about `backoff`.
    pub(crate) fn share_of(&self, backoff: Duration) -> Duration {
        let held = u32::try_from(self.streams.len()).unwrap_or(u32::MAX);
        (backoff / held.max(1)).max(BACKOFF_MIN)
    }

    /// Gives up a stream that retention has removed.
    pub(crate) fn forget(&mut self, id: StreamId) {
        self.streams.remove(&id);
    }

    /// Begins an attempt with lines of the one `held` stream, or else of streams that are not held.
    pub(crate) fn begin(
        &mut self,
        held: Option<StreamId>,
        records: Vec<Record>,
        today: Option<Date>,
    ) -> Attempt<'_> {
        let held = held.and_then(|id| self.streams.get_mut(&id));
        // A sink that is short of time or of quota may still take a small request.
        let lines_max =
            if held.as_ref().is_some_and(|stream| stream.is_unfinished) { 1 } else { usize::MAX };

        let mut unsent = VecDeque::new();
        if let Some(stream) = held {
            stream.is_unfinished = false;
            stream.failures = stream.failures.saturating_add(1);
            stream.suspects.sort_by_key(|entry| entry.record.line.position);
            unsent.extend(stream.suspects.drain(..));
        }

        let suspects = unsent.len();
        for record in records {
            let stream = self.streams.entry(record.stream).or_default();
            if !stream.settled.contains(&record.line.position) {
                unsent.push_back(Entry {
                    record,
                    was_refused: false,
                    is_singled_out: false,
                    strikes: None,
                    accepted_then: 0,
                });
            }
        }

        self.request_bytes = (self.request_bytes * 2).min(REQUEST_BYTES);
        Attempt {
            suspects_bytes: self.streams.values().map(StreamState::suspects_bytes).sum(),
            has_only_suspects: unsent.len() == suspects && suspects < SUSPECTS_IN_A_ROW,
            outbox: self,
            today,
            unsent,
            in_flight: 0,
            lines_max,
            suspects_in_a_row: 0,
            tally: Tally::default(),
        }
    }

    /// Ends an attempt for one of its streams, whose batch has the lines before `next`.
    pub(crate) fn finish(&mut self, id: StreamId, next: u64, now: Instant) -> StreamProgress {
        let stream = self.streams.entry(id).or_default();
        let is_finished = !stream.is_unfinished;
        let suspects_from = stream.suspects.iter().map(|entry| entry.record.read_from).min();
        if is_finished {
            stream.settled = stream.settled.split_off(&next);
        }

        let has_moved = stream.failures == 0 && is_finished;
        stream.backoff = if has_moved { Duration::ZERO } else { next_backoff(stream.backoff) };
        stream.due = Some(now + stream.backoff);

        if is_finished && suspects_from.is_none() && stream.settled.is_empty() {
            self.streams.remove(&id);
        }
        StreamProgress { is_finished, suspects_from }
    }
}

impl StreamState {
    fn suspects_bytes(&self) -> usize {
        self.suspects.iter().map(|entry| entry.record.bytes()).sum()
    }
}

impl Attempt<'_> {
    /// The lines of the next request, or `None` at the attempt's end. A suspect goes alone.
    pub(crate) fn next_request(&mut self) -> Option<Vec<Record>> {
        let lines_max = if self.unsent.front()?.strikes.is_some() { 1 } else { self.lines_max };
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.record.bytes();
            bytes <= self.outbox.request_bytes
        };
        self.in_flight = self.unsent.iter().take(lines_max).take_while(fits).count().max(1);
        Some(self.unsent.iter().take(self.in_flight).map(|entry| entry.record.clone()).collect())
    }

    /// Applies the sink's answer to the lines of the last request.
    pub(crate) fn settle(&mut self, answer: Answer) -> Tally {
        let sent = Vec::from_iter(self.unsent.drain(..self.in_flight));
        match answer {
            Answer::Each(verdicts) => self.settle_each(sent, verdicts),
            Answer::Stored { rejected, reason } => self.settle_stored(sent, rejected, &reason),
            Answer::Refused(refusal) if sent.len() == 1 => {
                self.settle_each(sent, vec![Some(refusal)]);
            }
            Answer::Refused(refusal) => self.settle_refused(sent, &refusal),
        }

        if self.suspects_in_a_row >= SUSPECTS_IN_A_ROW {
            self.postpone(&|_| true);
        }
        std::mem::take(&mut self.tally)
    }

    /// Settles a request of which the sink has rejected some lines for good, without saying which.
    fn settle_stored(&mut self, sent: Vec<Entry>, rejected: usize, reason: &str) {
        let count = sent.len();
        let rejected = rejected.min(sent.len());
        if rejected > 0 {
            let names = BTreeSet::from_iter(sent.iter().map(|entry| entry.record.container()));
            let more = if names.len() > 3 { " and others" } else { "" };
            let names = Vec::from_iter(names.into_iter().take(3)).join(", ");
            self.tally.drop_note = Some(format!("{names}{more}: {reason}"));
        }

        self.settle_each(sent, vec![None; count]);
        self.tally.accepted = count - rejected;
        self.tally.dropped = rejected;
    }

    /// Puts back the lines of a request that was refused as a whole, and halves the next request.
    fn settle_refused(&mut self, sent: Vec<Entry>, refusal: &Refusal) {
        if refusal.cause == Cause::TooLarge {
            self.outbox.request_bytes =
                sent.iter().map(|entry| entry.record.bytes()).sum::<usize>() / 2;
        }
        self.lines_max = sent.len() / 2;

        for mut entry in sent.into_iter().rev() {
            self.note_refusal(&mut entry, refusal);
            self.unsent.push_front(entry);
        }
        if matches!(refusal.cause, Cause::Unreachable | Cause::Busy) {
            self.tally.wait_note = Some(refusal.reason.clone());
            self.postpone(&|_| true);
        }
    }

    /// Settles a request with a verdict for each line.
    fn settle_each(&mut self, sent: Vec<Entry>, verdicts: Vec<Option<Refusal>>) {
        assert_eq!(sent.len(), verdicts.len(), "every line has a verdict");
        let mut refused = Vec::new();
        let mut open_indexes = BTreeSet::new();
        for (mut entry, verdict) in sent.into_iter().zip(verdicts) {
            if let Some(refusal) = verdict {
                self.note_refusal(&mut entry, &refusal);
                refused.push((entry, refusal));
            } else {
                open_indexes.insert(self.index(&entry));
                self.tally.accepted += 1;
                self.outbox.accepted += 1;
                let stream = self.mark_settled(&entry);
                stream.accepted_to = stream.accepted_to.max(entry.record.line.position);
            }
        }

        // Suspects are judged in today's index, about which another one says nothing.
        self.outbox.is_working |= open_indexes.contains(&self.today);
        if !open_indexes.is_empty() {
            self.lines_max = self.lines_max.saturating_mul(2);
        }

        let mut again = Vec::new();
        let mut waiting = BTreeSet::new();
        for (mut entry, refusal) in refused {
            entry.is_singled_out |=
                refusal.cause == Cause::Invalid && open_indexes.contains(&self.index(&entry));
            if self.vary(&mut entry, refusal.cause) {
                again.push(entry);
            } else {
                waiting.extend(self.drop_or_defer(entry, &refusal));
            }
        }

        again.into_iter().rev().for_each(|entry| self.unsent.push_front(entry));
        if !waiting.is_empty() {
            self.postpone(&|entry| waiting.contains(&entry.record.stream));
        }
    }

    fn note_refusal(&mut self, entry: &mut Entry, refusal: &Refusal) {
        if !entry.was_refused || refusal.cause == Cause::Unreachable {
            self.outbox.is_working = false;
        }
        entry.was_refused = true;
    }

    /// Changes the fields or the index of a refused line, if that may help. Returns whether it has.
    fn vary(&self, Entry { record, is_singled_out, .. }: &mut Entry, cause: Cause) -> bool {
        let may_be_index =
            matches!(cause, Cause::Index | Cause::Unknown | Cause::Invalid) && !*is_singled_out;
        if cause == Cause::Invalid
            && let Some(fewer) = record.fields.fewer()
        {
            record.fields = fewer;
        } else if may_be_index
            && let Some(today) = self.today
            && today != record.day
        {
            record.reset();
            record.day = today;
        } else {
            return false;
        }
        true
    }

    /// Drops a refused line, or sets it aside, or else returns its stream, which has to wait.
    fn drop_or_defer(
        &mut self,
        mut entry: Entry,
        Refusal { cause, reason }: &Refusal,
    ) -> Option<StreamId> {
        let id = entry.record.stream;
        let time = entry.record.line.time;
        let note = format!("{} at {time}: {reason}", entry.record.container());
        if self.strike(&mut entry, *cause) {
            self.mark_settled(&entry);
            self.tally.dropped += 1;
            self.tally.drop_note = Some(note);
            return None;
        }

        self.tally.wait_note =
            Some(if *cause == Cause::Unreachable { reason.clone() } else { note });
        if entry.strikes.is_some() {
            let may_be_pod =
                *cause == Cause::Unknown && !self.has_only_suspects && !self.is_overtaken(&entry);
            let turn = self.stream(&entry).failures as usize;
            self.set_aside(entry);
            // One suspect is enough to see whether the sink is back.
            if !self.outbox.is_working {
                self.postpone(&|other| other.strikes.is_some());
            } else if may_be_pod {
                self.postpone_suspects_but_one(turn);
            }
        } else if self.may_set_aside(&entry, *cause) {
            self.suspects_in_a_row += 1;
            self.set_aside(entry);
        } else {
            self.stream(&entry).is_unfinished = true;
            return Some(id);
        }
        None
    }

    /// Counts a refusal against a line if it points to the line. Returns whether that is certain now.
    fn strike(&mut self, entry: &mut Entry, cause: Cause) -> bool {
        // A sink may fail for all lines of one pod, as for a tenant that is over its limit.
        let is_overtaken = self.is_overtaken(entry);
        let needed = match cause {
            Cause::TooLarge if entry.record.line.text.len() >= LONG_LINE_BYTES => return true,
            Cause::Invalid if entry.is_singled_out => return true,
            Cause::Invalid | Cause::TooLarge => STRIKES_IF_INVALID,
            Cause::Unknown if is_overtaken || self.has_only_suspects => STRIKES,
            Cause::Busy if is_overtaken => STRIKES,
            Cause::Unknown | Cause::Busy | Cause::Shard | Cause::Index | Cause::Unreachable => {
                return false;
            }
        };

        if self.outbox.is_working {
            entry.strikes = entry.strikes.map(|strikes| strikes + 1);
        }

        // Many strikes take minutes, during which the sink may have failed altogether.
        let still_works = entry.accepted_then < self.outbox.accepted;
        entry.accepted_then = self.outbox.accepted;
        entry.strikes >= Some(needed) && (still_works || needed == STRIKES_IF_INVALID)
    }

    /// Whether the sink has accepted a later line of the same stream.
    fn is_overtaken(&mut self, entry: &Entry) -> bool {
        self.stream(entry).accepted_to > entry.record.line.position
    }

    fn may_set_aside(&mut self, entry: &Entry, cause: Cause) -> bool {
        let has_room = self.suspects_bytes < SUSPECTS_BYTES_MAX;
        let stream = self.stream(entry);
        let is_in_doubt = match cause {
            Cause::Unreachable => false,
            Cause::Busy | Cause::Shard | Cause::Index => {
                stream.failures >= ATTEMPTS_IN_ORDER && stream.suspects.len() < SUSPECTS_IN_A_ROW
            }
            Cause::Unknown | Cause::Invalid | Cause::TooLarge => true,
        };
        is_in_doubt && has_room && stream.suspects_bytes() < STREAM_SUSPECTS_BYTES_MAX
    }

    /// Keeps a line as a suspect, so that its stream can go on without it.
    fn set_aside(&mut self, mut entry: Entry) {
        entry.record.reset();
        entry.strikes.get_or_insert(0);
        self.suspects_bytes += entry.record.bytes();
        let stream = self.stream(&entry);
        stream.settled.insert(entry.record.line.position);
        stream.suspects.push(entry);
    }

    /// Leaves some unsent lines to a later attempt.
    fn postpone(&mut self, is_chosen: &dyn Fn(&Entry) -> bool) {
        for entry in std::mem::take(&mut self.unsent) {
            if !is_chosen(&entry) {
                self.unsent.push_back(entry);
            } else if entry.strikes.is_some() {
                self.set_aside(entry);
            } else {
                self.stream(&entry).is_unfinished = true;
            }
        }
    }

    /// Postpones all suspects but the one whose turn it is. A refused pod may have a thousand, and its
    /// attempts must stay short.
    fn postpone_suspects_but_one(&mut self, turn: usize) {
        let suspects = self.unsent.iter().take_while(|entry| entry.strikes.is_some()).count();
        if let Some(nth) = turn.checked_rem(suspects) {
            let position = self.unsent[nth].record.line.position;
            self.postpone(&|entry| {
                entry.strikes.is_some() && entry.record.line.position != position
            });
        }
    }

    /// Notes that a line is accepted or dropped.
    fn mark_settled(&mut self, entry: &Entry) -> &mut StreamState {
        self.suspects_in_a_row = 0;
        let stream = self.stream(entry);
        stream.settled.insert(entry.record.line.position);
        stream.failures = 0;
        stream.backoff = Duration::ZERO;
        stream
    }

    /// The date of the line's index. `None` for a sink without daily indexes.
    fn index(&self, entry: &Entry) -> Option<Date> {
        if self.today.is_some() { Some(entry.record.day) } else { None }
    }

    fn stream(&mut self, entry: &Entry) -> &mut StreamState {
        self.outbox.streams.entry(entry.record.stream).or_default()
    }
}
