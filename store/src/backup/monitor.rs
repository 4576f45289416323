//! What the Raft thread, the backup's task and the readers of its status share.

use std::time::Duration;

use jiff::Timestamp;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Notify;

use super::buffer::Buffer;
use super::file::Change;
use super::{Error, Point, now};
use crate::command::{self, Command};
use crate::engine::{Applied, Reader};

/// The state of a member's continuous backup. Only the leader knows how far the backup goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// This member leads, and so writes the backup. Otherwise only the counters are set.
    pub is_writer: bool,
    pub timeline: Option<String>,
    /// The newest point that it knows can be restored.
    pub saved: Option<Point>,
    /// The age of the oldest change that cannot be restored yet; 0 if there is none.
    pub lag: Duration,
    /// Why the last attempt has failed, until one succeeds.
    pub error: Option<String>,
    /// Counted since the start: failed attempts, gaps, snapshots, and bytes written.
    pub failures: u64,
    pub gaps: u64,
    pub snapshots: u64,
    pub written_bytes: u64,
}

/// The writer's activities, which fail and recover separately.
#[derive(Clone, Copy)]
pub(super) enum Activity {
    Changes,
    Snapshot,
    Retention,
}

struct State {
    is_on: bool,
    buffer: Buffer,
    status: Status,
    errors: [Option<String>; 3],
    /// The time of the oldest change that cannot be restored yet.
    behind_since: Option<Timestamp>,
}

/// Takes the applied entries, and keeps the status. Its lock is held for moments only.
pub(crate) struct Monitor {
    state: Mutex<State>,
    /// Makes the writer look for work before its interval has passed.
    pub(super) wake: Notify,
}

impl std::fmt::Debug for Monitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.status().fmt(f)
    }
}

impl Monitor {
    pub(crate) fn new(reader: &Reader) -> Self {
        let buffer = Buffer::new(0);
        let (status, errors) = Default::default();
        let state = Mutex::new(State { is_on: false, buffer, status, errors, behind_since: None });
        let monitor = Self { state, wake: Notify::new() };
        monitor.installed(reader);
        monitor
    }

    /// Begins to keep the applied entries.
    pub(crate) fn turn_on(&self, buffer_bytes: usize) {
        let mut state = self.state.lock();
        state.is_on = true;
        state.status.is_writer = false;
        state.buffer.resize(buffer_bytes);
    }

    pub(crate) fn turn_off(&self) {
        self.state.lock().is_on = false;
    }

    pub(crate) fn status_if_on(&self) -> Option<Status> {
        let is_on = self.state.lock().is_on;
        is_on.then(|| self.status())
    }

    /// An entry was applied.
    pub(crate) fn applied(&self, commands: &[Command], applied: &Applied) {
        let entry = applied.index;
        let mut state = self.state.lock();
        let newest = applied.outcomes.last().map(|outcome| outcome.revision.0);
        let revision = newest.unwrap_or_else(|| state.buffer.revision());
        if !state.is_on {
            return state.buffer.reset(Some(entry), revision);
        }

        let commands = command::encode(commands).into_boxed_slice().into();
        let time = now();
        state.buffer.push(Change { at: Point { entry, revision, time }, commands });
        state.behind_since.get_or_insert(time);
        if state.status.is_writer && state.buffer.is_filling() {
            self.wake.notify_one();
        }
    }

    /// The store was opened, or replaced by a snapshot.
    pub(crate) fn installed(&self, reader: &Reader) {
        let (applied, revision) = (reader.applied(), reader.view().revision());
        self.buffer().reset(applied, revision.0);
    }

    pub(crate) fn status(&self) -> Status {
        let state = self.state.lock();
        let status = state.status.clone();
        if !status.is_writer {
            return Status { timeline: None, saved: None, ..status };
        }
        let lag = state.behind_since.and_then(|since| now().duration_since(since).try_into().ok());
        let error = state.errors.iter().flatten().next().cloned();
        Status { lag: lag.unwrap_or_default(), error, ..status }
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
        (state.errors, state.behind_since) = (Default::default(), Some(now()));
        (state.status.is_writer, state.status.timeline, state.status.saved) = (true, None, None);
    }

    /// All up to `point` is written, and no longer needed in memory.
    pub(super) fn written(&self, point: Point, is_restorable: bool) {
        let mut state = self.state.lock();
        state.buffer.drop_while(|change| change.entry <= point.entry);
        if is_restorable {
            state.status.saved = Some(point);
            state.behind_since = state.buffer.oldest_time();
        }
    }

    /// What was written does not lead to the present any more.
    pub(super) fn gap(&self) {
        let mut state = self.state.lock();
        state.status.gaps += 1;
        state.behind_since.get_or_insert_with(now);
    }

    pub(super) fn is_behind(&self) -> bool {
        self.state.lock().behind_since.is_some()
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
