//! One reflector's part in a checkpoint: it saves what the reflector reads, stands in for its first
//! list during an outage, and decides when the real list is due.

use std::time::Duration;

use super::{Checkpoint, REVISION, Section};
use crate::backend::{Backend, Failure, Record, Scope, Sink, list_path};
use api::Kind;
use api::kinds::{ENDPOINT_SLICE, LEASE, POD};

/// For how long no master must have answered before a saved list is used.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same for the node's own pods. One that was replaced meanwhile must not start only because the
/// line is slow.
const PODS_PATIENCE: Duration = Duration::from_secs(5);
/// After an outage of this length the masters may have taken the site's pods out of their slices.
const LONG_OUTAGE: Duration = Duration::from_secs(30);
/// The time that the site's kubelets get to put them back, before the slices are read again.
const RECOVERY: Duration = Duration::from_secs(5);

pub(crate) struct SavedList {
    checkpoint: Checkpoint,
    section: Section,
    patience: Duration,
    has_endpoints: bool,
    phase: Phase,
}

/// What the reflector has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Nothing,
    /// The saved list.
    Saved,
    /// Endpoints from before a long outage.
    Outdated,
    Current,
}

impl SavedList {
    /// `None` for Leases: they change at every heartbeat, and an old one proves nothing.
    pub(crate) fn new(checkpoint: &Checkpoint, kind: &Kind, scope: &Scope) -> Option<Self> {
        if kind == &*LEASE {
            return None;
        }

        let has_own_pods = kind == &*POD && matches!(scope, Scope::Node(_));
        Some(Self {
            checkpoint: checkpoint.clone(),
            section: checkpoint.section(list_path(kind, scope)),
            patience: if has_own_pods { PODS_PATIENCE } else { PATIENCE },
            has_endpoints: kind == &*ENDPOINT_SLICE,
            phase: Phase::Nothing,
        })
    }

    pub(crate) fn section(&self) -> &Section {
        &self.section
    }

    /// Whether the last list was the saved one.
    pub(crate) fn stands_in(&self) -> bool {
        self.phase == Phase::Saved
    }

    /// Delivers the real list or, in place of the first, the saved one. Returns its revision.
    pub(crate) async fn list(
        &mut self,
        backend: &Backend,
        kind: &Kind,
        scope: &Scope,
        sink: Sink<'_>,
    ) -> Result<i64, Failure> {
        if self.has_endpoints && matches!(self.phase, Phase::Saved | Phase::Outdated) {
            self.checkpoint.connected_for(RECOVERY).await;
        }

        // A list that breaks off must leave nothing in the sink.
        let mut records = Vec::new();
        let mut collect = |record| records.push(record);
        let can_stand_in = self.phase == Phase::Nothing && self.section.is_filled();
        let listed = tokio::select! {
            biased;
            () = self.checkpoint.cut_off_for(self.patience), if can_stand_in => None,
            listed = backend.0.list(kind, scope, &mut collect) => Some(listed?),
        };

        let Some(revision) = listed else {
            logging::debug!(kind = kind.kind, ?scope, "no master answers; using the saved list");
            self.phase = Phase::Saved;
            self.section.records().for_each(sink);
            return Ok(REVISION);
        };
        self.phase = Phase::Current;
        self.section.replace(&records, revision);
        records.into_iter().for_each(sink);
        Ok(revision)
    }

    /// Saves one change of the watch.
    pub(crate) fn apply(&self, record: &Record) {
        self.section.apply(record);
    }

    /// Notes a failure of the watch. Returns whether it must not resume, because it would replay how
    /// the site's Services lost their endpoints.
    pub(crate) fn watch_failed(&mut self) -> bool {
        let is_long = self.checkpoint.outage().is_some_and(|outage| outage >= LONG_OUTAGE);
        if self.has_endpoints && self.phase == Phase::Current && is_long {
            self.phase = Phase::Outdated;
        }
        self.phase == Phase::Outdated
    }
}
