//! Former names of released methods, which can only be defined beside their types.

use crate::pod::desired::{DesiredContainer, RestartAction};
use crate::pod::plan;
use crate::probes::{Schedule, ScheduleUpdate};

/// [`RestartAction`] with its former variant names, which programs may import.
#[deprecated(note = "renamed to `RestartAction`")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    Rest,
    Again,
    All,
}

impl DesiredContainer {
    #[deprecated(note = "renamed to `restart_action`")]
    #[expect(deprecated, reason = "returns the former type")]
    pub fn after(&self, code: i32) -> Next {
        match self.restart_action(code) {
            RestartAction::NoRestart => Next::Rest,
            RestartAction::Restart => Next::Again,
            RestartAction::RestartAllContainers => Next::All,
        }
    }
}

impl plan::PlanState {
    #[deprecated(note = "renamed to `with_failure`")]
    pub fn after(failed: Option<plan::PodFailure>) -> Self {
        Self::with_failure(failed)
    }
}

impl Schedule {
    #[deprecated(note = "renamed to `record`")]
    pub fn take(&mut self, success: bool, now_ms: i64) -> ScheduleUpdate {
        self.record(success, now_ms)
    }
}
