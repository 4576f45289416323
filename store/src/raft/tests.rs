//! The adapters under openraft's own conformance suite, and a single member through its life.

use super::leadership::Progress;
use super::log_store::LogStore;
use super::machine::{Builder, Contents, Machine, snapshot};
use super::types::{AppliedState, Batch, Entry, LogId, StoredMembership, Types, log_id};
use super::*;
use crate::command::{Command, DeleteRange, KeyRange, Outcome, Put, PutResult, Response, Revision};
use crate::engine::{Applied, Engine, EngineConfig, Identity, Storage};
use crate::wal::disk::{Disk, RealDisk};
use crate::wal::memory::{Fault as DiskFault, MemoryDisk};
use crate::wal::{self, Wal};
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
use tokio::sync::watch;

const ID: u64 = 7;

/// A state machine that records what it applies, and is durable when the test says so.
#[derive(Clone)]
struct Recorder {
    recorded: Arc<Mutex<Recorded>>,
    durable: watch::Sender<u64>,
    seen: watch::Receiver<u64>,
}

#[derive(Default)]
struct Recorded {
    applied: Option<Checkpoint>,
    durable: Option<Checkpoint>,
    commands: Vec<Command>,
    entries: u64,
    backpressure: Option<Duration>,
    is_writing_long_entry: bool,
}

impl Recorder {
    fn new() -> Self {
        let (durable, seen) = watch::channel(0);
        Self { recorded: Arc::default(), durable, seen }
    }

    fn at(checkpoint: Checkpoint) -> Self {
        let recorder = Self::new();
        recorder.recorded.lock().unwrap().applied = Some(checkpoint.clone());
        recorder.recorded.lock().unwrap().durable = Some(checkpoint);
        recorder
    }

    fn checkpoint(&self) -> u64 {
        let mut recorded = self.recorded.lock().unwrap();
        recorded.durable = recorded.applied.clone();
        let index = recorded.durable.as_ref().map_or(0, |durable| durable.index);
        self.durable.send_replace(index);
        index
    }

    fn commands(&self) -> Vec<Command> {
        self.recorded.lock().unwrap().commands.clone()
    }
}

impl StateMachine for Recorder {
    type Checkpoints = Self;

    fn applied(&self) -> Option<Checkpoint> {
        self.recorded.lock().unwrap().applied.clone()
    }

    fn backpressure(&mut self) -> Option<Duration> {
        self.recorded.lock().unwrap().backpressure
    }

    fn is_writing_long_entry(&self) -> bool {
        self.recorded.lock().unwrap().is_writing_long_entry
    }

    fn apply(
        &mut self,
        index: u64,
        raft_state: Option<Bytes>,
        commands: &[Command],
    ) -> Result<Vec<Outcome>, Failure> {
        let mut recorded = self.recorded.lock().unwrap();
        let before = recorded.applied.take().map(|applied| applied.raft_state);
        let raft_state = raft_state.or(before).expect("the first entry brings a state");
        recorded.applied = Some(Checkpoint { index, raft_state });
        recorded.entries += 1;
        let outcomes = commands.iter().map(|command| {
            recorded.commands.push(command.clone());
            let revision = Revision(i64::try_from(recorded.commands.len()).unwrap());
            Outcome { revision, result: Ok(Response::Put(PutResult { revision, prev: None })) }
        });
        Ok(outcomes.collect())
    }

    fn checkpoints(&self) -> Self {
        self.clone()
    }

    fn install(&mut self, snapshot: Never) -> Result<(), Failure> {
        match snapshot {}
    }

    fn stay_behind(&self, _: &Wal) {}

    fn is_as_installed(&self) -> bool {
        false
    }
}

/// A recorder has no snapshots for other members.
enum Never {}

impl Outgoing for Never {
    fn head(&self) -> Bytes {
        match *self {}
    }

    fn send(&self, _: Bytes, _: &mut dyn FnMut(Bytes) -> bool) -> Result<(), Failure> {
        match *self {}
    }
}

impl Incoming for Never {
    type Whole = Self;

    fn next(&self) -> Bytes {
        match *self {}
    }

    fn take(&mut self, _: Bytes) -> Result<(), Failure> {
        match *self {}
    }

    fn is_complete(&self) -> bool {
        match *self {}
    }

    fn finish(self) -> Result<(Checkpoint, Self), Failure> {
        match self {}
    }
}

impl Checkpoints for Recorder {
    type Outgoing = Never;
    type Incoming = Never;

    fn snapshot(&self) -> Option<(Checkpoint, Never)> {
        None
    }

    fn receive(&self, _: Bytes, _: Option<Never>) -> Result<Never, Failure> {
        Err("a recorder receives nothing".into())
    }

    fn durable(&self) -> Option<Checkpoint> {
        self.recorded.lock().unwrap().durable.clone()
    }

    async fn next(&mut self) -> Result<(), Failure> {
        Ok(self.seen.changed().await?)
    }

    async fn force(&self) -> Result<(), Failure> {
        self.checkpoint();
        Ok(())
    }
}

/// The adapter as it is, but with snapshots that are installed by their place in the log alone: the
/// suite installs what was only named.
struct Installing(Machine<Recorder>);

impl RaftStateMachine<Types> for Installing {
    type SnapshotData = Contents<Recorder>;
    type SnapshotBuilder = Builder<Recorder>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.0.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        self.0.apply(entries).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self::SnapshotBuilder> {
        self.0.try_create_snapshot_builder(force).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        _: Contents<Recorder>,
    ) -> Result<(), io::Error> {
        let last = meta.last_log_id.expect("the suite applies something");
        let membership = meta.last_membership.clone();
        let raft_state =
            AppliedState { term: last.leader_id.term, membership, removed: Vec::new() }.encode();
        let recorder = Recorder::at(Checkpoint { index: last.index, raft_state });
        self.0 = Machine::new(recorder, Arc::new(Progress::new(ID)))?;
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, Contents<Recorder>>>, io::Error> {
        let durable = self.0.checkpoints().durable();
        durable.map(|durable| snapshot(&durable, Contents::Named)).transpose()
    }
}

struct Stores;

impl StoreBuilder<Types, LogStore, Installing> for Stores {
    async fn build(&self) -> Result<((), LogStore, Installing), StorageError<Types>> {
        let progress = Arc::new(Progress::new(ID));
        let log = LogStore::new(open(&MemoryDisk::new(1)), progress.clone());
        let machine = Machine::new(Recorder::new(), progress).expect("an empty machine");
        Ok(((), log, Installing(machine)))
    }
}

#[tokio::test]
async fn openraft_conformance_suite() {
    Suite::test_all(Stores).await.expect("the adapters keep openraft's contract");
}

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

/// Goal: a single member serves within moments of its start, fresh or restarted, and a restart
/// applies again whatever the state machine had not made durable.
#[tokio::test]
async fn a_single_member_serves_at_once_and_comes_back() {
    let mut disk = MemoryDisk::new(1);
    let mut expected = Vec::new();
    for life in 0..5 {
        let recorder = Recorder::new();
        let election_timeout = Duration::from_secs(60);
        let config = RaftConfig { election_timeout, ..config() };
        let began = Instant::now();
        let handle =
            start(config, open(&disk), recorder.clone(), NoPeers).await.expect("it starts");
        handle.ready().await.expect("a single voter leads");
        assert!(began.elapsed() < election_timeout / 2, "waited for an election timeout");
        assert_eq!(recorder.commands(), expected, "life {life}");
        for number in 0..20 {
            let outcome = handle.propose(put(number)).await.expect("a healthy member");
            expected.push(put(number));
            let revision = i64::try_from(expected.len()).unwrap();
            assert_eq!(outcome.revision, Revision(revision));
        }
        handle.read_index().await.expect("it leads");
        assert!(
            handle.progress.is_ready_sole_voter(),
            "life {life}: a lone voter reads without asking"
        );
        let status = handle.status();
        assert!(status.is_leader && status.leader == Some(ID) && status.term == life + 1);
        assert_eq!((status.applied, status.committed), (status.last, status.last));
        // Half of the time the power goes instead of a proper stop.
        if life % 2 == 0 {
            assert_eq!(handle.shutdown().await, Stop::Asked);
            assert_eq!(handle.propose(put(0)).await, Err(Unavailable::Stopped));
            disk = disk.power_cut();
        } else {
            disk = disk.power_cut();
            drop(handle);
        }
    }
}

/// Goal: commands that wait together share entries, and each caller gets its own outcomes.
#[tokio::test]
async fn proposals_share_entries() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    let before = recorder.recorded.lock().unwrap().entries;
    let mut callers = tokio::task::JoinSet::new();
    for number in 0..1_000 {
        let handle = handle.clone();
        callers.spawn(async move {
            let commands = vec![put(number), put(number)];
            let outcomes = handle.propose_many(commands).await.expect("a healthy member");
            assert_eq!(outcomes[0].revision.next(), outcomes[1].revision);
            outcomes[0].revision
        });
    }
    let mut revisions: Vec<_> = callers.join_all().await;
    revisions.sort_unstable();
    revisions.dedup();
    assert_eq!(revisions.len(), 1_000);
    let entries = recorder.recorded.lock().unwrap().entries - before;
    assert!(entries < 100, "{entries} entries for 2,000 commands");
    handle.shutdown().await;
}

/// Goal: after the disk refuses a write nothing is acknowledged any more, and the reason is
/// reported.
#[tokio::test]
async fn a_failing_disk_stops_the_member() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    handle.propose(put(1)).await.expect("a healthy member");
    let mut acknowledged = 1;
    let refused = loop {
        // A spare that cannot be filled is borne, and may have met the fault; the log's own write
        // meets the next one.
        if acknowledged % 50 == 1 {
            disk.fail_after(3, DiskFault::Io);
        }
        assert!(acknowledged < 10_000, "the disk fails and nothing stops");
        match handle.propose(put(2)).await {
            Ok(_) => acknowledged += 1,
            Err(refused) => break refused,
        }
    };
    assert!(matches!(refused, Unavailable::Unknown | Unavailable::Stopped), "{refused}");
    let Stop::Failed(reason) = handle.stopped().await else { panic!("it was not asked to stop") };
    assert!(reason.contains("injected device error"), "{reason}");
    assert!(handle.propose(put(3)).await.is_err());
    let recorder = Recorder::new();
    let handle = serve(&disk.power_cut(), &recorder).await;
    assert!(recorder.commands().len() >= acknowledged);
    handle.shutdown().await;
}

/// Goal: the log is purged behind durable checkpoints only, and then keeps nothing behind them, for a
/// few entries may be large.
#[tokio::test]
async fn checkpoints_let_the_log_go() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    for number in 0..40 {
        handle.propose(long_put(number, 16 << 10)).await.expect("a healthy member");
    }
    let segments = || disk.list().unwrap().iter().filter(|name| name.ends_with(".wal")).count();
    let full = segments();
    assert!(full >= 2, "{full} segments");
    recorder.checkpoint();
    // The purge follows in the background; each further write lets the log thread see it.
    let deadline = Instant::now() + Duration::from_secs(10);
    while segments() >= full {
        assert!(Instant::now() < deadline, "the log was not purged");
        handle.propose(put(0)).await.expect("a healthy member");
    }
    handle.shutdown().await;
    // A restart needs the checkpoint now: without it the member says so, with it it serves.
    let error = start(config(), open(&disk), Recorder::new(), NoPeers).await.err();
    assert!(matches!(error, Some(StartError::DataBehind { .. })), "{error:?}");
    let applied = recorder.recorded.lock().unwrap().durable.clone().expect("was made");
    let restarted = Recorder::at(applied);
    let handle = serve(&disk, &restarted).await;
    handle.propose(put(1)).await.expect("a healthy member");
    handle.shutdown().await;
}

#[tokio::test]
async fn data_ahead_of_the_log_are_refused() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    handle.propose(put(1)).await.expect("a healthy member");
    handle.shutdown().await;
    let error = start(config(), open(&MemoryDisk::new(2)), recorder, NoPeers).await.err();
    assert!(matches!(error, Some(StartError::LogBehind { .. })), "{error:?}");
}

#[tokio::test]
async fn who_is_not_a_member_cannot_form_a_cluster() {
    let config = RaftConfig { members: BTreeMap::from([(9, Peer::default())]), ..config() };
    let error = start(config, open(&MemoryDisk::new(1)), Recorder::new(), NoPeers).await.err();
    assert!(matches!(error, Some(StartError::NotMember { id: ID })), "{error:?}");
}

#[tokio::test]
async fn a_command_larger_than_an_entry_is_refused() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    let refused = handle.propose(long_put(0, 200 << 10)).await;
    assert!(matches!(refused, Err(Unavailable::TooLarge { .. })), "{refused:?}");
    handle.propose(put(1)).await.expect("others go on");
    handle.shutdown().await;
}

/// Goal: commands that are long by other parts than a value fill entries, too, and none fails because
/// of those beside it.
#[tokio::test]
async fn long_keys_share_entries_as_far_as_they_fit() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    let range = KeyRange::Key(Bytes::from(vec![b'k'; 30 << 10]));
    let delete = Command::Delete(DeleteRange { range, prev_kv: false });
    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let (handle, delete) = (handle.clone(), delete.clone());
        callers.spawn(async move { handle.propose(delete).await });
    }
    for outcome in callers.join_all().await {
        outcome.expect("it fits into an entry");
    }
    handle.shutdown().await;
}

/// Goal: whatever a crash leaves of a log beside a snapshot that was just installed, the log goes on after
/// the snapshot, and what belongs there stays.
#[tokio::test]
async fn the_log_follows_an_installed_snapshot() {
    let id = |term, index| log_id(wal::LogId { term, index });
    for (terms, snapshot, purged, last) in [
        // It ends before the snapshot, goes another way, or has the same entry.
        (vec![1, 1, 1], id(2, 7), Some(id(2, 7)), id(2, 7)),
        (vec![1, 1, 1, 1], id(2, 2), Some(id(2, 2)), id(2, 2)),
        (vec![1], id(2, 0), Some(id(2, 0)), id(2, 0)),
        (vec![1, 1, 2, 2], id(2, 2), None, id(2, 3)),
    ] {
        let disk = MemoryDisk::new(1);
        let wal = open(&disk);
        let mut log = LogStore::new(wal.clone(), Arc::new(Progress::new(ID)));
        let entries = (0..)
            .zip(&terms)
            .map(|(index, term)| Entry { log_id: id(*term, index), payload: EntryPayload::Blank });
        log.append(entries, IOFlushed::noop()).await.expect("the log takes them");
        log.align_with_snapshot(snapshot).await.expect("the log follows");
        log.align_with_snapshot(snapshot).await.expect("it has followed");
        wal.submit_wait(Vec::new()).expect("all of it is on the disk");
        let mut log = LogStore::new(open(&disk.power_cut()), Arc::new(Progress::new(ID)));
        let state = log.get_log_state().await.expect("a state");
        assert_eq!(
            (state.last_purged_log_id, state.last_log_id),
            (purged, Some(last)),
            "{terms:?}"
        );
    }
}

/// Goal: the entries that openraft reads ahead hold no commands, and apply finds all of those, in
/// segments and in the cache.
#[tokio::test]
async fn committed_commands_wait_in_the_log() {
    let (wal, progress) = (open(&MemoryDisk::new(1)), Arc::new(Progress::new(ID)));
    let mut log = LogStore::new(wal.clone(), progress.clone());
    let mut expected = Vec::new();
    for number in 0..200 {
        if number == 150 {
            wal.submit_wait(Vec::new()).expect("all of it is on the disk");
            log = LogStore::new(wal.clone(), progress.clone());
        }
        let mut payload = EntryPayload::Blank;
        if number % 7 != 0 {
            let command = long_put(number, 16 << 10);
            expected.push(command.clone());
            payload = EntryPayload::Normal(Batch::new(vec![command], None));
        }
        let log_id = log_id(wal::LogId { term: 1, index: number as u64 });
        log.append([Entry { log_id, payload }], IOFlushed::noop()).await.expect("the log takes it");
    }
    let ahead: Vec<_> = log.entries_stream(0..200).await.map(Result::unwrap).collect().await;
    assert!(ahead.iter().all(|entry| types::to_wal(entry).body.is_empty()));
    let recorder = Recorder::new();
    let mut machine = Machine::new(recorder.clone(), progress).expect("empty").with_log(log);
    machine.apply(stream::iter(ahead).map(|entry| Ok((entry, None)))).await.expect("it applies");
    assert!(recorder.commands() == expected);
}

/// Goal: the watchdog excuses the wait for a pending delete, but no other backpressure.
#[tokio::test]
async fn waiting_for_a_long_entry_to_be_written_counts_as_applying_it() {
    for is_writing in [false, true] {
        let recorder = Recorder::new();
        recorder.recorded.lock().unwrap().backpressure = Some(Duration::from_millis(1));
        recorder.recorded.lock().unwrap().is_writing_long_entry = is_writing;
        let progress = Arc::new(Progress::new(ID));
        let mut machine = Machine::new(recorder.clone(), progress.clone()).expect("empty");

        let log_id = log_id(wal::LogId { term: 1, index: 0 });
        let entry = Entry { log_id, payload: EntryPayload::Blank };
        let mut applying = Box::pin(machine.apply(stream::iter([Ok((entry, None))])));
        assert!(applying.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(progress.watchdog.is_applying_long(), is_writing);

        recorder.recorded.lock().unwrap().backpressure = None;
        applying.await.expect("it applies");
        assert!(!progress.watchdog.is_applying_long());
    }
}

/// Goal: only our timer starts elections. openraft's own would raise the term without PreVote.
#[tokio::test]
async fn a_member_without_a_quorum_keeps_its_term() {
    let members = [ID, 8, 9].map(|id| (id, Peer::default())).into();
    let election_timeout = Duration::from_millis(30);
    let config = RaftConfig { members, election_timeout, ..config() };
    let handle = start(config, open(&MemoryDisk::new(1)), Recorder::new(), NoPeers).await.unwrap();
    tokio::time::sleep(10 * election_timeout).await;
    assert!(handle.status().term <= 1);
    handle.shutdown().await;
}

/// Goal: a restarted follower keeps its vote, but honours a lease only once it hears its leader.
#[tokio::test]
async fn a_restart_ends_the_lease_of_the_leader() {
    let disk = MemoryDisk::new(1);
    let members = [ID, 8, 9].map(|id| (id, Peer::default())).into();
    let config = RaftConfig { members, election_timeout: Duration::from_secs(100), ..config() };
    let candidacy = |term| RequestVote {
        vote: wal::Vote { term, node: 9, committed: false },
        last: Some(wal::LogId { term: 5, index: 1 }),
        transfer: false,
    };
    for is_restart in [false, true] {
        let handle = start(config.clone(), open(&disk), Recorder::new(), NoPeers).await.unwrap();
        let member = handle.peer_handler().unwrap();
        if is_restart {
            assert!(!member.vote(candidacy(5)).await.unwrap().granted);
            assert!(member.pre_vote(candidacy(6)).await.unwrap().granted);
        }
        let vote = wal::Vote { term: 5, node: 8, committed: true };
        let append = AppendEntries { vote, previous: None, entries: Vec::new(), committed: None };
        let reply = member.replicate(stream::iter([append]).boxed()).next().await;
        assert!(matches!(reply, Some(Ok(AppendEntriesReply::Matched(None)))));
        assert!(!member.pre_vote(candidacy(6)).await.unwrap().granted);
        drop(member);
        handle.shutdown().await;
    }
}

/// Goal: a start that nobody waits for any more leaves no member behind.
#[tokio::test]
async fn a_start_that_is_given_up_ends_the_member() {
    let given_up = loop {
        let wal = open(&MemoryDisk::new(1));
        let mut starting = Box::pin(start(config(), wal.clone(), Recorder::new(), NoPeers));
        // The thread may be that fast, if this one was interrupted.
        if starting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            break wal;
        }
    };
    let deadline = Instant::now() + Duration::from_secs(10);
    while given_up.submit_wait(Vec::new()).is_ok() {
        assert!(Instant::now() < deadline, "the member goes on");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Goal: the whole path with the real engine: what is proposed is applied, observed, and read back,
/// and the engine's own checkpoints let the log be purged.
#[tokio::test]
async fn the_engine_applies_what_is_proposed() {
    let disk = MemoryDisk::new(1);
    let identity = Identity::default();
    let engine = Engine::open(EngineConfig::new(Storage::memory(), identity)).expect("opens");
    let reader = engine.reader();
    let (recorded, mut events) = tokio::sync::mpsc::channel(2_000);
    let applier = Applier::new(engine, move |_: &[Command], applied: &mut Applied, _: Duration| {
        applied.events.iter().for_each(|revised| recorded.try_send(revised.revision).unwrap());
    });
    let handle = start(config(), open(&disk), applier, NoPeers).await.expect("the member starts");
    handle.ready().await.expect("a single voter leads");
    let oldest_segment =
        || disk.list().unwrap().into_iter().filter(|name| name.ends_with(".wal")).min();
    // Taken first: on a slow machine a timed spill purges the log during the writes.
    let first = oldest_segment();
    for number in 0..1_200 {
        let outcome = handle.propose(put(number)).await.expect("a healthy member");
        assert!(outcome.result.is_ok());
        assert_eq!(events.try_recv(), Ok(outcome.revision), "told before it is answered");
    }
    assert_eq!(reader.view().revision(), Revision(1_201));
    reader.request_checkpoint();
    let deadline = Instant::now() + Duration::from_secs(10);
    while oldest_segment() == first {
        assert!(Instant::now() < deadline, "the log was not purged");
        handle.propose(put(0)).await.expect("a healthy member");
    }
    handle.shutdown().await;
}

/// Prints what the path of a write costs without gRPC and engine:
/// `cargo test -p store --lib raft::tests::measure -- --ignored --nocapture`.
#[test]
#[ignore = "measures, proves nothing"]
fn measure() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let callers = std::env::var("MEASURE_CALLERS").unwrap_or_else(|_| "1,8,64,512".into());
    for callers in callers.split(',').map(|callers| callers.parse().unwrap()) {
        let dir =
            tempfile::tempdir_in(std::env::var("MEASURE_DIR").unwrap_or_else(|_| "/tmp".into()))
                .unwrap();
        runtime.block_on(measure_one(dir.path(), callers));
    }
}

#[expect(clippy::print_stdout, reason = "it is what the measurement is for")]
async fn measure_one(dir: &std::path::Path, callers: usize) {
    let config_wal = wal::Config { segment_bytes: wal::SEGMENT_BYTES, ..wal_config() };
    let disk = Arc::new(RealDisk::open(dir).unwrap());
    let wal = Wal::open(disk, config_wal).unwrap();
    let config = RaftConfig { segment_bytes: wal::SEGMENT_BYTES, ..config() };
    let handle = start(config, wal.clone(), Recorder::new(), NoPeers).await.unwrap();
    handle.ready().await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let before = wal.counters();
    let (cpu, began) = (cpu_nanos(), Instant::now());
    let mut tasks = tokio::task::JoinSet::new();
    for caller in 0..callers {
        let handle = handle.clone();
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            while began.elapsed() < Duration::from_secs(3) {
                let asked = Instant::now();
                handle.propose(put(caller)).await.unwrap();
                latencies.push(asked.elapsed());
            }
            latencies
        });
    }
    let mut latencies: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
    let (elapsed, cpu_after) = (began.elapsed(), cpu_nanos());
    latencies.sort_unstable();
    let after = wal.counters();
    let puts = latencies.len();
    let syncs = after.syncs - before.syncs;
    let per_put = |thread: &str| {
        let nanos = |cpu: &BTreeMap<String, u64>| cpu.get(thread).copied().unwrap_or_default();
        (nanos(&cpu_after) - nanos(&cpu)) as f64 / 1e3 / puts as f64
    };
    println!(
        "{callers:>4} callers: {:>7.0} puts/s, p50 {:?}, p99 {:?}; CPU per put: raft {:.1} µs, wal \
         {:.1} µs; {:.1} puts per sync, {:.0} µs per write and sync",
        puts as f64 / elapsed.as_secs_f64(),
        latencies[puts / 2],
        latencies[puts * 99 / 100],
        per_put("raft"),
        per_put("wal"),
        puts as f64 / syncs as f64,
        (after.busy_nanos - before.busy_nanos) as f64 / 1e3 / syncs as f64,
    );
    handle.shutdown().await;
}

/// Processor time of each thread of this process, by name.
fn cpu_nanos() -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    for task in std::fs::read_dir("/proc/self/task").unwrap() {
        let path = task.unwrap().path();
        let Ok(name) = std::fs::read_to_string(path.join("comm")) else { continue };
        let Ok(stat) = std::fs::read_to_string(path.join("schedstat")) else { continue };
        let nanos: u64 = stat.split_whitespace().next().unwrap().parse().unwrap();
        *sums.entry(name.trim().to_owned()).or_default() += nanos;
    }
    sums
}
