//! Seeded bugs: mistakes that the simulation switches on, one at a time, to show that it finds them.
//!
//! They exist only with the cargo feature `seeded-bugs`, which nothing but the simulation asks for.
//! Without it [`Bug::is_seeded`] is the constant `false`, and the compiler drops the code behind it.

/// A mistake that a replicated store could make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// Entries count as durable when they are queued for the disk.
    AcknowledgeBeforeFsync,
    /// A leader serves linearizable reads without asking whether it still leads.
    ReadWithoutQuorum,
    /// The first commands that are replayed after a restart are left out.
    SkipEntryAfterRestart,
    /// A watcher that catches up misses the last revision of what was read for it.
    LoseTailOfWatchBatch,
    /// The events of one revision reach a watcher in two messages.
    SplitRevision,
    /// A renewal gives a lease half the time that it promises.
    ExpireLeaseEarly,
    /// A forwarded entry is sent again although the leader may have taken it.
    ApplyTwice,
    /// A member raises its term without asking whether it could be elected.
    ForgetPreVote,
    /// A leader takes a late answer to an old entry for a confirmation that it still leads.
    ConfirmByLateAnswer,
    /// A sole voter reads at once, although it has not applied what other members have acknowledged.
    SoleVoterReadsAtOnce,
    /// A new member gets its vote because the log is short, although it has nothing.
    PromoteWithoutData,
    /// A learner serves linearizable reads from whatever it has.
    LearnerReadsWithoutIndex,
    /// A leader takes a learner's request for a read index for a voter's.
    LearnerCountsForQuorum,
}

#[cfg(feature = "seeded-bugs")]
static SEEDED: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

#[cfg(feature = "seeded-bugs")]
impl Bug {
    /// Gives this bug to every member in the process.
    ///
    /// # Panics
    /// If they have one already.
    pub fn seed(self) {
        SEEDED.set(self).expect("one bug at a time");
    }

    #[doc(hidden)]
    pub fn is_seeded(self) -> bool {
        SEEDED.get() == Some(&self)
    }
}

#[cfg(not(feature = "seeded-bugs"))]
impl Bug {
    #[inline(always)]
    #[doc(hidden)]
    pub const fn is_seeded(self) -> bool {
        false
    }
}
