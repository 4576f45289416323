//! Three members without their gRPC: Raft, the log and the engine, on a transport that a script controls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use store::command::{Command, Put, Revision};
use store::engine::{Applied, ConsistentSnapshot, Engine, EngineConfig, Identity, Reader, Storage};
use store::raft::{self, Applier, Handle, Outgoing, Peer, RaftConfig, SnapshotChunk};
use store::wal::memory::MemoryDisk;
use store::wal::{self, Vote, Wal};
use tests::jepsen::cluster::ELECTION_MS;

use super::transport::Transport;
use super::until;
use crate::disk::Slow;

const IDS: [u64; 3] = [1, 2, 3];
const SEGMENT_BYTES: u64 = 16 << 10;

#[derive(Clone)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) raft: Handle,
    pub(super) reader: Reader,
    pub(super) log_disk: Slow<MemoryDisk>,
    pub(super) data_disk: Slow<MemoryDisk>,
    pub(super) wal: Wal,
    /// While this is set, applying an entry hangs, as a read from a hung disk does.
    pub(super) blocks: Arc<AtomicBool>,
}

/// Starts a cluster and returns its leader and the two followers, which have all that it has.
pub(super) async fn start(transport: &Transport) -> [Member; 3] {
    let mut members = Vec::new();
    for id in IDS {
        members.push(Member::start(id, transport).await);
    }
    until("a leader", || members.iter().any(|member| member.raft.status().is_leader)).await;
    members.sort_by_key(|member| !member.raft.status().is_leader);
    let revision = members[0].put("first").await;
    until("all apply it", || members.iter().all(|member| member.revision() == revision)).await;
    members.try_into().ok().unwrap()
}

impl Member {
    async fn start(id: u64, transport: &Transport) -> Self {
        let log_disk = Slow::new();
        let log = wal::Config { segment_bytes: SEGMENT_BYTES, cluster: 1, node: id, salt: 3 };
        let wal = Wal::open(Arc::new(log_disk.clone()), log).unwrap();
        let data_disk = Slow::new();
        let storage = Storage::Disk(Arc::new(data_disk.clone()));
        let config = EngineConfig::new(storage, Identity::default());
        let engine = Engine::open(EngineConfig { cache_bytes: 0, ..config }).unwrap();
        let reader = engine.reader();
        let config = RaftConfig {
            id,
            members: IDS.map(|id| (id, Peer::default())).into(),
            bereft: false,
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_millis(ELECTION_MS),
            request_timeout: Duration::from_secs(7),
            segment_bytes: SEGMENT_BYTES,
            catch_up_entries: 1,
            first_request: 0,
        };
        let blocks = Arc::<AtomicBool>::default();
        let is_blocked = Arc::clone(&blocks);
        let applier = Applier::new(engine, move |_: &[Command], _: &mut Applied, _: Duration| {
            while is_blocked.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        let raft = raft::start(config, wal.clone(), applier, transport.of(id)).await.unwrap();
        transport.listen(id, raft.clone());
        Self { id, raft, reader, log_disk, data_disk, wal, blocks }
    }

    pub(super) async fn put(&self, value: &'static str) -> Revision {
        let put = Put { key: "key".into(), value: value.into(), ..Put::default() };
        self.raft.propose(Command::Put(put)).await.unwrap().revision
    }

    pub(super) fn revision(&self) -> Revision {
        self.reader.view().revision()
    }

    /// The vote that this member sends as the leader.
    pub(super) fn vote(&self) -> Vote {
        Vote { term: self.raft.status().term, node: self.id, committed: true }
    }

    /// Takes a snapshot as if a leader had sent it, and returns when this member acknowledges it.
    pub(super) async fn receive(self, vote: Vote, snapshot: ConsistentSnapshot) {
        let member = self.raft.peer_handler().unwrap();
        let session = member.offer_snapshot(Outgoing::head(&snapshot)).await.unwrap();
        let mut pieces = Vec::new();
        let mut take = |chunk| {
            pieces.push(SnapshotChunk { vote, number: session.number, chunk });
            true
        };
        Outgoing::send(&snapshot, session.next.clone(), &mut take).unwrap();
        assert_eq!(member.take_snapshot(tokio_stream::iter(pieces).boxed()).await.unwrap(), vote);
    }
}
