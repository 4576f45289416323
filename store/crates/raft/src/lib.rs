//! Raft: one order for all commands, committed by a quorum and durable before any response.
//!
//! openraft implements the consensus. This crate holds all its adapters, and its types stop here:
//!
//! ```text
//!  Handle::propose ─▶ bounded queue ─▶ batcher ─▶ openraft core ─▶ log_store ─▶ WAL thread
//!        ▲                             └───────── the Raft thread ──────┐            │ fdatasync
//!        └──── replies ◀── machine (apply) ◀── openraft core ◀──────────┴────────────┘
//! ```
//!
//! - [`types`]: entries and their encoding; [`log_store`]: openraft's log storage on our
//!   write-ahead log; [`machine`]: its state machine on ours, which is [`applier`];
//!   [`apply_thread`]: where that runs; [`read_ahead`]: its keys come from the disk beforehand.
//! - [`propose`]: batches commands into entries; [`forward`]: forwards them to the leader;
//!   [`replies`]: one wake-up for many replies; [`reads`]: ReadIndex for linearizable reads;
//!   [`confirm`]: the leader's side of it; [`acks`]: the acknowledgements that confirm a leader.
//! - [`peers`]: the messages between members; [`network`]: outgoing RPCs; [`replication`]: the stream
//!   of entries to a follower; [`coalesce`]: when its messages go out; [`inbound`]: incoming RPCs;
//!   [`heartbeats`]: replies that wait for no disk; [`snapshots`]: InstallSnapshot, for a follower that
//!   needs purged entries.
//! - [`leadership`]: the current leader and indexes; [`check_quorum`]: detects a lost leader or
//!   quorum; [`election`]: the election timer; [`failover`]: the election after a leader is killed;
//!   [`members`]: membership changes; [`run`]: the thread that runs all of it.
//! - [`watchdog`]: a stalled member gives way; [`unapplied_leases`]: the log as renewals need it;
//!   [`unapplied_auth`]: the log as logins need it.
//! - A write crosses threads six times: caller → Raft → WAL → Raft → apply → Raft → caller. Each
//!   crossing costs a client 15–30 µs, so batcher, core and links share one thread. A member that is
//!   alone has nothing else to do while its disk works, so there the Raft thread also writes the log
//!   and applies, and a write crosses threads twice.
//!
//! A sole voter elects itself at once and then serves linearizable reads locally. No socket is
//! here: connections belong to the transport ([`Peers`]), which may run them on the Raft thread.

mod acks;
mod replies;
mod applier;
mod apply_thread;
mod batch_target;
mod boxed;
mod check_quorum;
mod coalesce;
mod commit_delay;
mod confirm;
mod describe;
mod election;
mod failover;
mod forward;
mod handle;
mod heartbeats;
mod inbound;
mod leadership;
mod log_store;
mod machine;
mod members;
mod network;
mod peers;
mod propose;
mod read_ahead;
mod reads;
mod released;
mod replay;
mod replication;
mod run;
pub mod seeded_bugs;
mod snapshots;
mod types;
mod unapplied_auth;
mod unapplied_leases;
mod watchdog;

#[cfg(test)]
mod tests;

/// What stands for this crate's name in the targets of its log lines.
const LOG_TARGET: &str = "store::raft";

/// The filter for openraft's own log lines. It reports a failing disk three times; the node reports
/// it once, with advice.
pub const LOG_FILTER: &str =
    "openraft=error,openraft::storage=off,openraft::core::raft_core=off,openraft::core::sm=off";

pub use applier::Applier;
pub use boxed::{BoxedPeers, start_member};
pub use confirm::Requester;
pub use describe::{ClusterMember, ClusterState, Role, bootstrap_state, commands, describe, entry};
pub use handle::{Handle, Status, Stop};
pub use leadership::Leadership;
pub use machine::{Checkpoint, Checkpoints, Failure, StateMachine};
pub use members::{MemberChange, MemberChangeError, MemberRules};
pub use peers::{
    AppendEntries, AppendEntriesReplies, AppendEntriesReply, NoPeers, PeerAddress, PeerHandler,
    Peers, ReadIndex, RequestVote, RequestVoteReply, SnapshotChunk, SnapshotSession,
    TransferLeader, Unreachable,
};
pub use propose::Unavailable;
pub use replay::replay;
pub use replies::dispatch_replies;
pub use run::{RaftConfig, StartError, start};
pub use snapshots::{Incoming, Outgoing};
pub use types::Peer;
pub use unapplied_leases::UnappliedCheckpoint;
