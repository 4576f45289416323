//! Released names that have been renamed. Each module here is re-exported by the module that had
//! the names. Enums are re-exported instead of aliased, so that their variants can be imported.

#[doc(hidden)]
pub mod bugs;
pub(crate) mod peer_refusal;

use std::sync::Arc;
use std::time::Duration;

use crate::command::LeaseId;
use crate::lessor::Lessor;
use crate::raft::{Handle, PeerHandler, Unavailable};
use crate::watch::{EventSelection, Group, Hub, StreamId};

pub(crate) mod config {
    #[deprecated(note = "renamed to `ListenAddress`")]
    pub use crate::config::ListenAddress as Place;
}

pub(crate) mod command {
    #[deprecated(note = "renamed to `RangeResult`")]
    pub type RangeAnswer = crate::command::RangeResult;
    #[deprecated(note = "renamed to `PutResult`")]
    pub type PutAnswer = crate::command::PutResult;
    #[deprecated(note = "renamed to `DeleteResult`")]
    pub type DeleteAnswer = crate::command::DeleteResult;
    #[deprecated(note = "renamed to `TxnResult`")]
    pub type TxnAnswer = crate::command::TxnResult;
    #[deprecated(note = "renamed to `RevisionEvents`")]
    pub type Revised = crate::command::RevisionEvents;
    #[deprecated(note = "renamed to `OpResult`")]
    #[doc(hidden)]
    pub use crate::command::OpResult as OpAnswer;
}

pub(crate) mod limits {
    #[deprecated(note = "renamed to `DATA_DIRECTORY_LOCK_TIMEOUT`")]
    pub const DATA_DIRECTORY_PATIENCE: std::time::Duration =
        crate::limits::DATA_DIRECTORY_LOCK_TIMEOUT;
    #[deprecated(note = "renamed to `WATCH_RESPONSE_BYTES`")]
    pub const WATCH_ANSWER_BYTES: usize = crate::limits::WATCH_RESPONSE_BYTES;
}

pub(crate) mod machine {
    use crate::command::{Revision, Txn, TxnResult};
    use crate::fault::Error;
    use crate::machine::rows::Rows;

    #[deprecated(note = "renamed to `read_only_txn`")]
    pub fn ask(
        rows: &impl Rows,
        compacted: Revision,
        current: Revision,
        txn: &Txn,
    ) -> Result<TxnResult, Error> {
        crate::machine::read_only_txn(rows, compacted, current, txn)
    }
}

pub(crate) mod needs {
    #[deprecated(note = "renamed to `KeyAccess`")]
    #[doc(hidden)]
    pub use crate::machine::auth::needs::KeyAccess as Act;
    #[deprecated(note = "renamed to `Requirement`")]
    #[doc(hidden)]
    pub use crate::machine::auth::needs::Requirement as Need;
    #[deprecated(note = "renamed to `Requirements`")]
    #[doc(hidden)]
    pub use crate::machine::auth::needs::Requirements as Needs;
}

pub(crate) mod lease {
    #[deprecated(note = "renamed to `LeaseChanges`")]
    pub type Touched = crate::machine::lease::LeaseChanges;
}

pub(crate) mod range {
    use crate::command::{RangeQuery, RangeResult, Revision};
    use crate::fault::Error;
    use crate::machine::range::{RowSink, Summary, execute, execute_into};
    use crate::machine::rows::Rows;

    #[deprecated(note = "renamed to `execute`")]
    pub fn answer(
        rows: &impl Rows,
        compacted: Revision,
        current: Revision,
        query: &RangeQuery,
    ) -> Result<RangeResult, Error> {
        execute(rows, compacted, current, query)
    }

    #[deprecated(note = "renamed to `execute_into`")]
    pub fn answer_into(
        rows: &impl Rows,
        compacted: Revision,
        current: Revision,
        query: &RangeQuery,
        sink: &mut impl RowSink,
    ) -> Result<Summary, Error> {
        execute_into(rows, compacted, current, query, sink)
    }
}

pub(crate) mod rows {
    #[deprecated(note = "renamed to `RowBytes`")]
    #[doc(hidden)]
    pub use crate::machine::rows::RowBytes as Piece;
}

pub(crate) mod size {
    #[deprecated(note = "renamed to `ChangeMeta`")]
    pub type Trace = crate::machine::size::ChangeMeta;
}

pub(crate) mod engine {
    #[deprecated(note = "renamed to `maintenance`")]
    pub mod upkeep {
        pub use crate::engine::maintenance::*;
    }
}

pub(crate) mod wal {
    #[deprecated(note = "renamed to `repair`")]
    pub mod mend {
        pub use crate::wal::repair::*;
    }
}

pub(crate) mod raft {
    use std::collections::BTreeMap;

    #[deprecated(note = "renamed to `PeerAddress`")]
    pub type Place = crate::raft::PeerAddress;
    #[deprecated(note = "renamed to `AppendEntries`")]
    pub type Append = crate::raft::AppendEntries;
    #[deprecated(note = "renamed to `RequestVote`")]
    pub type Candidacy = crate::raft::RequestVote;
    #[deprecated(note = "renamed to `RequestVoteReply`")]
    pub type Voted = crate::raft::RequestVoteReply;
    #[deprecated(note = "renamed to `TransferLeader`")]
    pub type Transfer = crate::raft::TransferLeader;
    #[deprecated(note = "renamed to `SnapshotChunk`")]
    pub type Piece = crate::raft::SnapshotChunk;
    #[deprecated(note = "renamed to `AppendEntriesReplies`")]
    pub type Answers = crate::raft::AppendEntriesReplies;
    #[deprecated(note = "renamed to `ClusterState`")]
    pub type Described = crate::raft::ClusterState;
    #[deprecated(note = "renamed to `ClusterMember`")]
    pub type DescribedMember = crate::raft::ClusterMember;
    #[deprecated(note = "renamed to `AppendEntriesReply`")]
    #[doc(hidden)]
    pub use crate::raft::AppendEntriesReply as Appended;
    #[deprecated(note = "renamed to `MemberChangeError`")]
    #[doc(hidden)]
    pub use crate::raft::MemberChangeError as MembersRefusal;
    #[deprecated(note = "renamed to `NoPeers`")]
    #[doc(hidden)]
    pub use crate::raft::NoPeers as Nobody;
    #[deprecated(note = "renamed to `PeerHandler`")]
    #[doc(hidden)]
    pub use crate::raft::PeerHandler as FromPeers;

    #[deprecated(note = "renamed to `bootstrap_state`")]
    pub fn found(voters: BTreeMap<u64, Vec<String>>, at: crate::wal::LogId) -> bytes::Bytes {
        crate::raft::bootstrap_state(voters, at)
    }
}

pub(crate) mod watch {
    #[deprecated(note = "renamed to `TakeResult`")]
    pub type Rest = crate::watch::TakeResult;
    #[deprecated(note = "renamed to `EventSelection`")]
    #[doc(hidden)]
    pub use crate::watch::EventSelection as Picks;
}

pub(crate) mod image {
    #[deprecated(note = "renamed to `SmallBuckets`")]
    pub type Small = crate::image::SmallBuckets;
}

impl Handle {
    #[deprecated(note = "renamed to `peer_handler`")]
    pub fn from_peers(&self) -> Result<Arc<dyn PeerHandler>, Unavailable> {
        self.peer_handler()
    }

    #[deprecated(note = "renamed to `transfer_leadership`")]
    pub async fn hand_over(&self, to: Option<u64>) -> Result<(), Unavailable> {
        self.transfer_leadership(to).await
    }

    #[deprecated(note = "renamed to `is_sole_voter`")]
    pub fn is_alone(&self) -> bool {
        self.is_sole_voter()
    }
}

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
