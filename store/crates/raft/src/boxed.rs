//! Starts a member's Raft behind trait objects.
//!
//! [`start`] is generic, so the crate that names its state machine and its transport compiles all
//! of openraft. Here that is this crate, for the price of one allocation for each call to a peer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use store_engine::command::Command;
use store_engine::engine::{Applied, Engine, Observer};
use store_engine::fault::Fault;
use store_engine::wal::{Vote, Wal};
use tokio::sync::mpsc;

use crate::{
    AppendEntries, AppendEntriesReplies, AppendEntriesReply, Applier, Handle, PeerAddress, Peers,
    RaftConfig, ReadIndex, RequestVote, RequestVoteReply, SnapshotChunk, SnapshotSession,
    StartError, TransferLeader, Unreachable, start,
};

/// [`start`], with an engine as the state machine.
#[inline(never)]
pub fn start_member(
    config: RaftConfig,
    wal: Wal,
    engine: Engine,
    observer: Box<dyn Observer>,
    peers: BoxedPeers,
) -> BoxFuture<'static, Result<Handle, StartError>> {
    Box::pin(start(config, wal, Applier::new(engine, BoxedObserver(observer)), peers))
}

struct BoxedObserver(Box<dyn Observer>);

// A default would silently take the place of the observer's own method.
#[deny(clippy::missing_trait_methods)]
impl Observer for BoxedObserver {
    fn applied(&mut self, commands: &[Command], applied: &mut Applied, took: Duration) {
        self.0.applied(commands, applied, took);
    }

    fn wants_replaced(&self) -> bool {
        self.0.wants_replaced()
    }

    fn reads_large_deletes(&self) -> bool {
        self.0.reads_large_deletes()
    }

    fn read_large_delete(&mut self) -> Result<(), Fault> {
        self.0.read_large_delete()
    }

    fn installed(&mut self) {
        self.0.installed();
    }
}

/// Any transport. Its calls are compiled in the crate that calls [`BoxedPeers::new`].
#[derive(Clone)]
pub struct BoxedPeers(Arc<dyn DynPeers>);

impl BoxedPeers {
    pub fn new(peers: impl Peers) -> Self {
        Self(Arc::new(peers))
    }
}

/// Declares `DynPeers`, which is [`Peers`] with boxed futures, and forwards each call through it.
macro_rules! boxed_calls {
    ($($call:ident($($name:ident: $type:ty),*) -> $reply:ty;)*) => {
        trait DynPeers: Send + Sync {
            $(fn $call<'a>(&'a self, to: &'a PeerAddress, $($name: $type),*)
                -> BoxFuture<'a, Result<$reply, Unreachable>>;)*
        }

        impl<P: Peers> DynPeers for P {
            $(fn $call<'a>(&'a self, to: &'a PeerAddress, $($name: $type),*)
                -> BoxFuture<'a, Result<$reply, Unreachable>> {
                Box::pin(Peers::$call(self, to, $($name),*))
            })*
        }

        impl Peers for BoxedPeers {
            $(async fn $call(&self, to: &PeerAddress, $($name: $type),*)
                -> Result<$reply, Unreachable> {
                self.0.$call(to, $($name),*).await
            })*
        }
    };
}

boxed_calls! {
    append(append: AppendEntries) -> AppendEntriesReply;
    replicate(appends: mpsc::Receiver<AppendEntries>) -> AppendEntriesReplies;
    vote(request: RequestVote) -> RequestVoteReply;
    pre_vote(request: RequestVote) -> RequestVoteReply;
    transfer(transfer: TransferLeader) -> Option<String>;
    offer_snapshot(head: Bytes) -> SnapshotSession;
    send_snapshot(chunks: mpsc::Receiver<SnapshotChunk>) -> Vote;
    propose(term: u64, body: Bytes) -> bool;
    read_index() -> Option<u64>;
    read_index_in_term(term: u64) -> Option<ReadIndex>;
}
