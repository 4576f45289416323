//! The seeded bugs as released. New ones go into `seeded_bugs` only.

/// A mistake that a replicated store could make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    AcknowledgeBeforeFsync,
    ReadWithoutQuorum,
    SkipEntryAfterRestart,
    LoseTailOfWatchBatch,
    SplitRevision,
    ExpireLeaseEarly,
    ApplyTwice,
    ForgetPreVote,
    ConfirmByLateAnswer,
}

#[cfg(feature = "seeded-bugs")]
impl Bug {
    /// Gives this bug to every member in the process.
    ///
    /// # Panics
    /// If they have one already.
    pub fn seed(self) {
        use store_raft::seeded_bugs::Bug as Live;
        let bug = match self {
            Self::AcknowledgeBeforeFsync => Live::AcknowledgeBeforeFsync,
            Self::ReadWithoutQuorum => Live::ReadWithoutQuorum,
            Self::SkipEntryAfterRestart => Live::SkipEntryAfterRestart,
            Self::LoseTailOfWatchBatch => Live::LoseTailOfWatchBatch,
            Self::SplitRevision => Live::SplitRevision,
            Self::ExpireLeaseEarly => Live::ExpireLeaseEarly,
            Self::ApplyTwice => Live::ApplyTwice,
            Self::ForgetPreVote => Live::ForgetPreVote,
            Self::ConfirmByLateAnswer => Live::ConfirmByLateAnswer,
        };
        bug.seed();
    }
}
