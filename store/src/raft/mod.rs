//! Raft: one order for all commands, agreed on by a majority, durable before anyone is answered.
//!
//! openraft does the agreeing. This folder is its whole frame, and its type parameters stop here:
//!
//! ```text
//!  Handle::propose ─▶ bounded queue ─▶ batcher ─▶ openraft core ─▶ log_store ─▶ WAL thread
//!        ▲                             └───────── the Raft thread ──────┐            │ fdatasync
//!        └──── answers ◀── machine (apply) ◀── openraft core ◀──────────┴────────────┘
//! ```
//!
//! - [`types`]: what an entry is and how it is written; [`log_store`]: openraft's log on our
//!   write-ahead log; [`machine`]: its state machine on ours, which is [`applier`].
//! - [`propose`]: many commands, one entry; [`forward`]: into whose log it goes, and who is answered;
//!   [`answers`]: one wake-up for many answers; [`reads`]: ReadIndex for linearizable reads;
//!   [`acks`]: the acknowledgements that confirm a leader.
//! - [`peers`]: what members say to each other; [`network`]: openraft's questions to them;
//!   [`inbound`]: theirs to it; [`snapshots`]: the whole store, for one that the log no longer serves.
//! - [`leadership`]: who leads; [`contact`]: whether he is still there; [`members`]: changing who they
//!   all are; [`run`]: the thread that all of it runs on.
//! - A write crosses threads four times: caller → Raft → WAL → Raft → caller. Each crossing costs a
//!   client 15–30 µs, so batcher, core and apply share one thread. A lone voter has nobody to talk
//!   to while its disk works: there the Raft thread writes to the log by itself, and a write
//!   crosses threads twice.
//!
//! A single voter elects itself at once and then confirms reads without asking anyone. No socket is
//! here: connections are other threads' ([`Peers`]).

mod acks;
mod answers;
mod applier;
mod contact;
mod describe;
mod forward;
mod handle;
mod inbound;
mod leadership;
mod log_store;
mod machine;
mod members;
mod network;
mod peers;
mod propose;
mod reads;
mod replay;
mod run;
mod snapshots;
mod types;

#[cfg(test)]
mod tests;

/// Which of openraft's own log lines are told. Of a failing disk it tells three times in its own
/// words; the node says it once, with what to look at.
pub const LOG_FILTER: &str =
    "openraft=error,openraft::storage=off,openraft::core::raft_core=off,openraft::core::sm=off";

pub(crate) use answers::courier;
pub use applier::{Applier, Observer};
pub use describe::{Described, DescribedMember, Role, commands, describe, found};
pub use handle::{Handle, Status, Stop};
pub use leadership::Leadership;
pub use machine::{Checkpoint, Checkpoints, Failure, StateMachine};
pub use members::{MemberChange, MemberRules, MembersRefusal};
pub use peers::{
    Answers, Append, Appended, Candidacy, FromPeers, Nobody, Peers, Piece, Place, SnapshotSession,
    Transfer, Unreachable, Voted,
};
pub use propose::Unavailable;
pub use replay::replay;
pub use run::{RaftConfig, StartError, start};
pub use snapshots::{Incoming, Outgoing};
pub use types::Peer;
