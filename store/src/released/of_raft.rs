//! What the library exports of `store-raft`.

/// Raft: one order for all commands, committed by a quorum and durable before any response.
#[doc(hidden)]
pub mod raft {
    pub use store_engine::engine::Observer;
    pub use store_raft::{
        AppendEntries, AppendEntriesReplies, AppendEntriesReply, Applier, Checkpoint, Checkpoints,
        ClusterMember, ClusterState, Failure, Handle, Incoming, LOG_FILTER, Leadership,
        MemberChange, MemberChangeError, MemberRules, NoPeers, Outgoing, Peer, PeerAddress,
        PeerHandler, Peers, RaftConfig, ReadIndex, RequestVote, RequestVoteReply, Role,
        SnapshotChunk, SnapshotSession, StartError, StateMachine, Status, Stop, TransferLeader,
        Unavailable, Unreachable, bootstrap_state, commands, describe, replay, start,
    };

    use std::collections::BTreeMap;

    #[deprecated(note = "renamed to `PeerAddress`")]
    pub type Place = PeerAddress;
    #[deprecated(note = "renamed to `AppendEntries`")]
    pub type Append = AppendEntries;
    #[deprecated(note = "renamed to `RequestVote`")]
    pub type Candidacy = RequestVote;
    #[deprecated(note = "renamed to `RequestVoteReply`")]
    pub type Voted = RequestVoteReply;
    #[deprecated(note = "renamed to `TransferLeader`")]
    pub type Transfer = TransferLeader;
    #[deprecated(note = "renamed to `SnapshotChunk`")]
    pub type Piece = SnapshotChunk;
    #[deprecated(note = "renamed to `AppendEntriesReplies`")]
    pub type Answers = AppendEntriesReplies;
    #[deprecated(note = "renamed to `ClusterState`")]
    pub type Described = ClusterState;
    #[deprecated(note = "renamed to `ClusterMember`")]
    pub type DescribedMember = ClusterMember;
    #[deprecated(note = "renamed to `AppendEntriesReply`")]
    #[doc(hidden)]
    pub use store_raft::AppendEntriesReply as Appended;
    #[deprecated(note = "renamed to `MemberChangeError`")]
    #[doc(hidden)]
    pub use store_raft::MemberChangeError as MembersRefusal;
    #[deprecated(note = "renamed to `NoPeers`")]
    #[doc(hidden)]
    pub use store_raft::NoPeers as Nobody;
    #[deprecated(note = "renamed to `PeerHandler`")]
    #[doc(hidden)]
    pub use store_raft::PeerHandler as FromPeers;

    #[deprecated(note = "renamed to `bootstrap_state`")]
    pub fn found(voters: BTreeMap<u64, Vec<String>>, at: store_engine::wal::LogId) -> bytes::Bytes {
        bootstrap_state(voters, at)
    }
}

/// Mistakes that the simulation switches on.
#[cfg(feature = "seeded-bugs")]
#[doc(hidden)]
pub mod seeded_bugs {
    pub use store_raft::seeded_bugs::Bug;
}
