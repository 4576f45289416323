//! Reports each applied entry to an [`Observer`].
//!
//! The watch hub must see a change before its writer gets a response, so that a client never
//! outruns its own write on a watch. The observer is also notified when a snapshot replaces the
//! store.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Applied, Engine};
use crate::command::{Command, Outcome};
use crate::fault::Fault;

/// Notified right after the engine has applied an entry or installed a snapshot.
pub trait Observer: Send + 'static {
    /// An entry was applied in `took`. The observer may take the events; the outcomes belong to the
    /// callers.
    fn applied(&mut self, commands: &[Command], applied: &mut Applied, took: Duration);

    /// Whether events should have the values that they replace, even if that takes a read. Otherwise
    /// they may be bare.
    fn wants_replaced(&self) -> bool {
        true
    }

    /// Whether the observer can do without the events of a large delete, which then takes bounded
    /// memory.
    fn reads_large_deletes(&self) -> bool {
        false
    }

    /// The newest revision is a large delete, whose events are only in the history.
    /// [`Self::applied`] follows, without them.
    fn read_large_delete(&mut self) -> Result<(), Fault> {
        Ok(())
    }

    /// A snapshot from another member has replaced the store.
    fn installed(&mut self);
}

/// A closure observes applied entries and ignores snapshots.
impl<F: FnMut(&[Command], &mut Applied, Duration) + Send + 'static> Observer for F {
    fn applied(&mut self, commands: &[Command], applied: &mut Applied, took: Duration) {
        self(commands, applied, took);
    }

    fn installed(&mut self) {}
}

impl Engine {
    /// Applies one entry as [`Engine::apply`] does, and reports it to `observer`.
    #[doc(hidden)]
    pub fn apply_observed(
        &mut self,
        index: u64,
        raft_state: Option<Bytes>,
        commands: &[Command],
        observer: &mut dyn Observer,
    ) -> Result<Vec<Outcome>, Fault> {
        let begun = Instant::now();
        let _counting = self.count_steps();

        // Only an entry that holds nothing but the delete can take the path for large deletes.
        let mut applied = if let ([command], None) = (commands, &raft_state)
            && observer.reads_large_deletes()
            && let Some(applied) = self.apply_large_delete(index, command)?
        {
            observer.read_large_delete()?;
            applied
        } else {
            self.apply_entry(index, raft_state, commands, observer.wants_replaced())?
        };

        let took = begun.elapsed();
        observer.applied(commands, &mut applied, took);
        Ok(applied.outcomes)
    }
}
