//! Released methods that have been renamed. Rust allows their aliases only in the crate of the type.

pub(crate) mod peer_refusal;

use std::time::Duration;

use store_engine::command::LeaseId;

use crate::lessor::Lessor;
use crate::watch::{EventSelection, Group, Hub, StreamId};

impl Hub {
    #[deprecated(note = "renamed to `request_progress`")]
    pub fn progress_asked(&mut self, stream: StreamId) {
        self.request_progress(stream);
    }
}

impl EventSelection {
    #[deprecated(note = "renamed to `indices`")]
    pub fn places(&self, group: &Group) -> impl Iterator<Item = usize> {
        self.indices(group)
    }
}

impl Lessor {
    #[deprecated(note = "renamed to `has_checkpoint`")]
    pub fn has_note(&self, id: LeaseId) -> bool {
        self.has_checkpoint(id)
    }

    #[deprecated(note = "renamed to `checkpointed`")]
    pub fn noted(&mut self, id: LeaseId, seconds: i64, now: Duration) {
        self.checkpointed(id, seconds, now);
    }

    #[deprecated(note = "renamed to `due_checkpoints`")]
    pub fn to_note(&mut self, now: Duration, max: usize) -> Vec<(LeaseId, i64)> {
        self.due_checkpoints(now, max)
    }

    #[deprecated(note = "renamed to `next_checkpoint`")]
    pub fn next_note(&self) -> Option<Duration> {
        self.next_checkpoint()
    }
}
