//! The settings and commands that the tests of Raft share.

mod adapters;
mod conformance;
mod elections;
mod lifecycle;
mod measure;
mod proposals;
mod recorder;

use self::recorder::Recorder;
use super::leadership::Progress;
use super::log_store::LogStore;
use super::machine::{Builder, Contents, Machine, snapshot};
use super::types::{AppliedState, Batch, Entry, LogId, StoredMembership, Types, log_id};
use super::*;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{
    EntryResponder, IOFlushed, RaftLogReader, RaftLogStorage, RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, OptionalSend, StorageError};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};
use store_engine::command::{
    Command, DeleteRange, KeyRange, Outcome, Put, PutResult, Response, Revision,
};
use store_engine::engine::{Applied, Engine, EngineConfig, Identity, Storage};
use store_engine::wal::disk::{Disk, RealDisk};
use store_engine::wal::memory::{Fault as DiskFault, MemoryDisk};
use store_engine::wal::{self, Wal};
use tokio::sync::watch;

const ID: u64 = 7;

const SEGMENT_BYTES: u64 = 256 << 10;

fn wal_config() -> wal::Config {
    wal::Config { segment_bytes: SEGMENT_BYTES, cluster: 1, node: ID, salt: 3 }
}

fn open(disk: &MemoryDisk) -> Wal {
    Wal::open(Arc::new(disk.clone()), wal_config()).expect("the log opens")
}

fn config() -> RaftConfig {
    RaftConfig {
        id: ID,
        members: BTreeMap::from([(ID, Peer::default())]),
        bereft: false,
        heartbeat: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
        request_timeout: Duration::from_secs(7),
        segment_bytes: SEGMENT_BYTES,
        catch_up_entries: 5_000,
        first_request: 0,
    }
}

fn put(number: usize) -> Command {
    long_put(number, 256)
}

fn long_put(number: usize, length: usize) -> Command {
    let key = Bytes::from(format!("key-{number:06}"));
    Command::Put(Put { key, value: Bytes::from(vec![b'v'; length]), ..Put::default() })
}

async fn serve(disk: &MemoryDisk, recorder: &Recorder) -> Handle {
    let handle =
        start(config(), open(disk), recorder.clone(), NoPeers).await.expect("the member starts");
    handle.ready().await.expect("a single voter leads");
    handle
}
