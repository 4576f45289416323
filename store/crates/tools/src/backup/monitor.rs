//! What the Raft thread, the backup's task and the readers of its status share.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use store_config::BackupConfig;
use store_engine::command::{self, Command, Event};
use store_engine::engine::{Applied, Reader};
use store_engine::wal::Tail;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::buffer::Buffer;
use super::file::Change;
use super::records::{self, Record as _, Report, Settings, Tenure, Witness};
use super::{Error, Point, now};

/// A backup is late once it is so much further behind than its interval.
const LAG_TOLERANCE: Duration = Duration::from_secs(10);
/// From so much further behind on, the lag is replicated, and so outlasts the restarts of members.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);
/// Changes within this time share one mark, by which the lag may be too high.
const MARK_INTERVAL: Duration = Duration::from_millis(100);
const MARKS_MAX: usize = 1024;
/// How long bookkeeping waits for an urgent change to take it along.
const BOOKKEEPING_WAIT: Duration = Duration::from_secs(5 * 60);

/// The state of a member's continuous backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// This member leads, and writes the backup. Only then are `timeline` and `saved` set.
    pub is_writer: bool,
    pub timeline: Option<String>,
    /// The newest point that it knows can be restored.
    pub saved: Option<Point>,
    /// The age of the oldest change that cannot be restored yet; 0 if there is none. Other members
    /// than the writer learn of progress seconds later, and give 0 until the backup is late or fails.
    /// Bookkeeping, such as a compaction, counts only once it has waited for five minutes.
    pub lag: Duration,
    /// Why the last attempt of this member or of the leader has failed, until one succeeds.
    pub error: Option<String>,
    /// Counted since the start: failed attempts, gaps, snapshots, and bytes written.
    pub failures: u64,
    pub gaps: u64,
    pub snapshots: u64,
    pub written_bytes: u64,
}

/// The backup's activities, which fail and recover separately.
#[derive(Clone, Copy)]
pub(super) enum Activity {
    Settings,
    Changes,
    Snapshot,
    Retention,
    Heartbeat,
}

#[derive(Default)]
struct State {
    is_on: bool,
    interval: Duration,
    buffer: Buffer,
    status: Status,
    errors: [Option<String>; 5],
    /// See [`BackupConfig::can_wait`].
    can_wait: Option<fn(&[Event]) -> bool>,
    /// The last entry that is to be saved at once.
    last_urgent: u64,
    /// The bookkeeping after it: the last entry, and the time of the first.
    waiting: Option<(u64, Instant)>,
    /// The urgent changes that cannot be restored yet, in groups: the last entry, and the time of the first.
    unsaved: VecDeque<(u64, Instant)>,
    /// The token of the claim that this member holds.
    token: Option<u64>,
    /// The URL of the timeline that this process has claimed last.
    url: Option<String>,
    /// `None` until a leader has reported, which one of release 0.2 never does.
    report: Option<Report>,
}

impl State {
    /// Whether an entry has done more to the keys than bookkeeping.
    fn has_urgent_events(&self, applied: &Applied, revision: i64) -> bool {
        // A large delete makes a revision without events.
        let revisions = usize::try_from(revision - self.buffer.revision());
        revisions != Ok(applied.events.len())
            || !applied.events.iter().all(|it| self.can_wait.is_some_and(|can| can(&it.events)))
    }

    /// Makes the bookkeeping that waits urgent.
    fn hurry(&mut self) {
        if let Some((entry, _)) = self.waiting.take() {
            self.last_urgent = entry;
            self.mark_unsaved();
        }
    }

    fn mark_unsaved(&mut self) {
        let is_full = self.unsaved.len() >= MARKS_MAX;
        match self.unsaved.back_mut() {
            Some((entry, since)) if is_full || since.elapsed() < MARK_INTERVAL => {
                *entry = self.last_urgent
            }
            _ => self.unsaved.push_back((self.last_urgent, Instant::now())),
        }
    }

    fn mark_saved(&mut self, saved: u64) {
        self.unsaved.retain(|(entry, _)| *entry > saved);
    }

    fn lag(&self) -> Duration {
        match self.unsaved.front() {
            Some((_, since)) if self.status.is_writer || self.report.is_some() => since.elapsed(),
            _ => Duration::ZERO,
        }
    }

    fn is_late(&self) -> bool {
        self.lag() > self.interval.saturating_add(LAG_TOLERANCE)
    }

    fn own_error(&self) -> Option<String> {
        self.errors.iter().flatten().next().cloned()
    }
}

/// Whether a command is urgent even if it changes no key.
fn is_urgent_by_itself(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::Delete(_)
        | Command::Txn(_)
        | Command::Compact(_)
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_) => false,
        Command::RaiseAlarm(_)
        | Command::ClearAlarm(_)
        | Command::MemberAttributes(_)
        | Command::Quota { .. }
        | Command::Auth(_) => true,
        Command::Sent { command, .. } => is_urgent_by_itself(command),
    }
}

/// The instant at which the wall clock has shown so many microseconds, if that is past.
fn instant_of(microseconds: i64) -> Option<Instant> {
    let age = u64::try_from(now().as_microsecond().checked_sub(microseconds)?).ok()?;
    Instant::now().checked_sub(Duration::from_micros(age))
}

/// Takes the applied entries, and keeps the status. Its lock is held for moments only. While the
/// backup is off it notes nothing but the last index and revision.
pub struct Monitor {
    state: Mutex<State>,
    /// Keeps the unsaved entries in the log, where they survive a crash.
    pub(super) log: Tail,
    joined: OnceLock<u64>,
    /// Makes the writer look for work before its interval has passed.
    pub(super) wake: Notify,
    pub(super) settings_changed: Notify,
    /// Cancelled when this process becomes a [`Witness`].
    pub(super) witnessed: CancellationToken,
    pub(super) witness_wanted: Notify,
}

impl std::fmt::Debug for Monitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.status().fmt(f)
    }
}

impl Monitor {
    /// Must be called before Raft starts, which would purge the log.
    pub fn new(config: Option<&BackupConfig>, reader: &Reader, log: Tail) -> Self {
        if Tenure::read(reader).is_some() {
            log.keep_from(Some(0));
        }
        let monitor = Self {
            state: Mutex::default(),
            log,
            joined: OnceLock::new(),
            wake: Notify::new(),
            settings_changed: Notify::new(),
            witnessed: CancellationToken::new(),
            witness_wanted: Notify::new(),
        };
        monitor.installed(reader);
        if let Some(config) = config {
            monitor.turn_on(config);
        }
        monitor
    }

    /// The cluster has a backup, whether or not this member can write it.
    pub(super) fn expect_backup(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_on, true) {
            state.mark_unsaved();
            self.log.keep_from(Some(0));
        }
    }

    /// Begins to keep the applied entries.
    pub fn turn_on(&self, config: &BackupConfig) {
        self.expect_backup();
        let mut state = self.state.lock();
        state.interval = config.interval;
        state.can_wait = Some(config.can_wait);
        state.errors = Default::default();
        state.buffer.resize(config.buffer_bytes);
    }

    pub fn turn_off(&self) {
        let mut state = self.state.lock();
        state.is_on = false;
        state.report = None;
        state.unsaved.clear();
        state.waiting = None;
        state.buffer.drop_while(|_| true);
        self.log.keep_from(None);
    }

    /// An entry was applied. It must still have its events.
    pub fn applied(&self, commands: &[Command], applied: &Applied) {
        let mut state = self.state.lock();
        // The backup's own records are no change, and Raft's own entries have no commands.
        let mut is_change = false;
        let mut is_urgent = commands.is_empty();
        for command in commands {
            match records::written_by(command) {
                None => {
                    is_change = true;
                    is_urgent |= is_urgent_by_itself(command);
                }
                Some(Settings::ID) => self.settings_changed.notify_one(),
                // The cluster has a backup, which `new` could not see yet. The log may hold changes
                // that a crash has left unsaved.
                Some(Tenure::ID) if self.joined.get().is_none() => self.log.keep_from(Some(0)),
                // An entry from before this process had caught up may be a copied one.
                Some(Witness::ID) if self.joined.get().is_some() => self.heard(command),
                Some(_) => {}
            }
        }

        let entry = applied.index;
        let newest = applied.outcomes.last().map(|outcome| outcome.revision.0);
        let revision = newest.unwrap_or_else(|| state.buffer.revision());
        if !state.is_on {
            if is_change || is_urgent {
                state.last_urgent = entry;
            }
            return state.buffer.reset(Some(entry), revision);
        }

        if is_urgent || state.has_urgent_events(applied, revision) {
            state.last_urgent = entry;
            state.waiting = None;
            state.mark_unsaved();
        } else if is_change {
            let since = state.waiting.map_or_else(Instant::now, |(_, since)| since);
            state.waiting = Some((entry, since));
        }

        let commands = command::encode(commands).into_boxed_slice().into();
        state.buffer.push(Change { at: Point { entry, revision, time: now() }, commands });
        if state.status.is_writer && state.buffer.is_filling() {
            self.wake.notify_one();
        }
    }

    fn heard(&self, command: &Command) {
        let Command::MemberAttributes(attributes) = command else { return };
        match Witness::decode(attributes) {
            Some(Witness::Wanted) => self.witness_wanted.notify_one(),
            Some(Witness::Present) => self.witnessed.cancel(),
            None => {}
        }
    }

    /// The store was opened, or replaced by a snapshot.
    pub fn installed(&self, reader: &Reader) {
        let applied = reader.applied();
        let revision = reader.view().revision();
        self.buffer().reset(applied, revision.0);
        self.settings_changed.notify_one();
    }

    /// This process has caught up with its cluster.
    pub(super) fn join(&self) {
        self.joined.get_or_init(|| self.buffer().next());
    }

    /// The first log index after [`Self::join`].
    pub(super) fn joined(&self) -> u64 {
        self.joined.get().copied().unwrap_or(u64::MAX)
    }

    pub fn status_if_on(&self) -> Option<Status> {
        let is_on = self.state.lock().is_on;
        is_on.then(|| self.status())
    }

    pub(super) fn status(&self) -> Status {
        let state = self.state.lock();
        let mut status =
            Status { lag: state.lag(), error: state.own_error(), ..state.status.clone() };
        if status.is_writer {
            return status;
        }

        match state.report.as_ref().and_then(|report| report.error.as_ref()) {
            Some(error) => {
                status.error.get_or_insert_with(|| format!("on the leader: {error}"));
            }
            None if state.is_late() => {}
            None => status.lag = Duration::ZERO,
        }
        Status { timeline: None, saved: None, ..status }
    }

    pub(super) fn own_error(&self) -> Option<String> {
        self.state.lock().own_error()
    }

    pub(super) fn is_late(&self) -> bool {
        self.state.lock().is_late()
    }

    /// When the oldest unsaved change was made, in microseconds, if it should be saved by now.
    pub(super) fn overdue_since(&self) -> Option<i64> {
        let state = self.state.lock();
        let lag = state.lag();
        if lag <= state.interval.saturating_add(OVERDUE_AFTER) {
            return None;
        }
        Some(now().checked_sub(lag).ok()?.as_microsecond())
    }

    pub(super) fn is_behind(&self) -> bool {
        !self.state.lock().unsaved.is_empty()
    }

    pub(super) fn last_urgent(&self) -> u64 {
        self.state.lock().last_urgent
    }

    /// The last entry to be written now. Bookkeeping is due once it has waited long, or fills a file.
    pub(super) fn last_due(&self) -> u64 {
        let mut state = self.state.lock();
        let has_waited =
            state.waiting.is_some_and(|(_, since)| since.elapsed() >= BOOKKEEPING_WAIT);
        if has_waited || state.buffer.is_filling() {
            state.hurry();
        }
        state.last_urgent
    }

    /// Makes the bookkeeping that waits urgent.
    pub(super) fn hurry(&self) {
        self.state.lock().hurry();
    }

    pub(super) fn token(&self) -> Option<u64> {
        self.state.lock().token
    }

    pub(super) fn url(&self) -> Option<String> {
        self.state.lock().url.clone()
    }

    pub(super) fn buffer(&self) -> MappedMutexGuard<'_, Buffer> {
        MutexGuard::map(self.state.lock(), |state| &mut state.buffer)
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.state.lock().status);
    }

    /// This member has become the leader, and does not know yet how far the backup goes.
    pub(super) fn begin(&self) {
        let mut state = self.state.lock();
        if state.report.is_none() {
            state.unsaved.clear();
        }
        state.hurry();
        state.mark_unsaved();
        state.status.is_writer = true;
    }

    pub(super) fn claimed(&self, timeline: String, url: String, token: u64) {
        let mut state = self.state.lock();
        state.status.timeline = Some(timeline);
        state.url = Some(url);
        state.token = Some(token);
    }

    /// This member's writer has ended.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.status.is_writer = false;
        state.status.timeline = None;
        state.status.saved = None;
        state.token = None;
        state.errors = Default::default();
    }

    /// All up to `point` is written, and no longer needed in memory or in the log.
    pub(super) fn written(&self, point: Point, is_restorable: bool) {
        let mut state = self.state.lock();
        state.buffer.drop_while(|change| change.entry <= point.entry);
        self.log.keep_from(Some(point.entry));
        if is_restorable {
            state.status.saved = Some(point);
            state.mark_saved(point.entry);
        }
    }

    /// Takes the replicated report. The writer knows better, since the backup may have lost files.
    pub(super) fn reported(&self, report: Report) {
        let mut state = self.state.lock();
        if !state.status.is_writer {
            state.mark_saved(report.saved);
            self.log.keep_from(Some(report.saved));
        }
        if state.status.saved.is_none_or(|saved| saved.entry <= report.saved)
            && let Some(since) = report.unsaved_since.and_then(instant_of)
            && state.unsaved.front().is_none_or(|(_, own)| since + MARK_INTERVAL < *own)
        {
            state.unsaved.push_front((report.saved + 1, since));
        }
        state.report = Some(report);
    }

    /// What was written does not lead to the present any more.
    pub(super) fn gap(&self) {
        let mut state = self.state.lock();
        state.status.gaps += 1;
        state.mark_unsaved();
    }

    /// Records how an attempt has ended, and passes on its result.
    pub(super) fn attempted<T>(&self, activity: Activity, result: Result<T, Error>) -> Option<T> {
        let mut state = self.state.lock();
        state.status.failures += u64::from(result.is_err());
        state.errors[activity as usize] = result.as_ref().err().map(|error| match error {
            Error::Damaged { problem, .. } => problem.clone(),
            other => other.to_string(),
        });
        result.ok()
    }
}
