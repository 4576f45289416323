//! Goal: a large delete leaves the same store as the same command by way of a memtable, also through
//! later writes, compaction, defragmentation and a power cut. Method: two engines, one for each way.

use bytes::Bytes;

use super::super::{Budget, EngineConfig, Identity, Storage};
use super::*;
use crate::command::{
    Access, Alarm, AlarmKind, AuthOp, Compare, CompareResult, CompareTarget, DeleteRange, LeaseId,
    Login, MemberId, Op, PasswordHash, Permission, Put, ROOT, Revision, Sender, Txn,
};
use crate::machine::auth::{
    needs::{KeyAccess, Requirement},
    spans::Spans,
};
use crate::wal::memory::{Fault as DiskFault, MemoryDisk};

fn open(disk: &MemoryDisk) -> Engine {
    let mut config = EngineConfig::new(Storage::Disk(Arc::new(disk.clone())), Identity::default());
    (config.run.versions, config.bucket_keys) = (20 * LARGE_DELETES_PER_RUN, 8);
    Engine::open(config).unwrap()
}

fn key(number: usize) -> Bytes {
    format!("k{number:03}").into()
}

fn span(from: usize, until: usize) -> KeyRange {
    KeyRange::Span(key(from), key(until))
}

fn delete(from: usize, until: usize) -> DeleteRange {
    DeleteRange { range: span(from, until), prev_kv: false }
}

/// Values on both sides of the length up to which `cur` holds them, and every other key with a lease.
fn puts(keys: std::ops::Range<usize>) -> Vec<Command> {
    let put = |number: usize| {
        let lease = [LeaseId::NONE, LeaseId(1), LeaseId::NONE, LeaseId(2)][number % 4];
        Put { key: key(number), value: vec![7; number * 5].into(), lease, ..Put::default() }
    };
    keys.map(put).map(Command::Put).collect()
}

fn attach(keys: std::ops::Range<usize>, lease: LeaseId) -> Vec<Command> {
    keys.map(|number| Command::Put(Put { key: key(number), lease, ..Put::default() })).collect()
}

fn grants() -> Vec<Command> {
    [1, 2].map(|id| Command::LeaseGrant { id: LeaseId(id), ttl: 60 }).into()
}

/// Everything that an engine holds, as text.
fn contents(engine: &Engine) -> Vec<String> {
    let reader = engine.reader();
    let snapshot = reader.consistent_snapshot();
    let view = &snapshot.view;
    let leases: Vec<_> = snapshot.leases.iter().map(|(id, ..)| reader.lease(*id)).collect();
    let sizes = view.current.sizes;
    let mut lines = vec![format!("{:?} {sizes:?} {leases:?}", (snapshot.applied, view.revision()))];
    for until in [50, 120, 999] {
        let query = crate::command::RangeQuery::new(span(10, until));
        lines.push(format!("{:?}", view.range(&query).unwrap()));
    }
    let mut list = |row: &super::super::Retained<'_>| {
        lines.push(format!("{:?} {} {:?} {}", row.meta, row.dead, row.key, row.value.len()));
        Ok::<_, Fault>(())
    };
    view.retained(Default::default(), &mut list).unwrap();
    lines
}

fn spin_until(is_reached: impl Fn() -> bool) {
    while !is_reached() {
        std::thread::yield_now();
    }
}

struct Pair {
    disk: MemoryDisk,
    direct: Engine,
    plain: Engine,
    next: u64,
}

impl Pair {
    fn filled() -> Self {
        let disk = MemoryDisk::new(1);
        let (direct, plain) = (open(&disk), open(&MemoryDisk::new(2)));
        let mut pair = Self { disk, direct, plain, next: 0 };
        pair.apply(&grants());
        pair.apply(&puts(0..200));
        // Chains that are long enough for jumps.
        (0..20).for_each(|_| pair.apply(&puts(30..33)));
        pair.apply(&[Command::Delete(delete(20, 23))]);
        pair
    }

    /// Only the plain engine has all keys of its leases in memory.
    fn with_partial_leases() -> Self {
        let pair = Self::filled();
        pair.direct.checkpoint().unwrap();
        let pair = pair.restart();
        assert_eq!(pair.direct.reader.shared.leases().partial().len(), 2);
        pair
    }

    fn apply(&mut self, commands: &[Command]) {
        let plain = self.plain.apply(self.next, None, commands).unwrap();
        let direct = self.direct.apply(self.next, None, commands).unwrap();
        assert_eq!(direct.outcomes, plain.outcomes);
        self.next += 1;
    }

    #[track_caller]
    fn delete(&mut self, command: Command) {
        let direct = self.direct.apply_large_delete(self.next, &command).unwrap().unwrap();
        let plain = self.plain.apply(self.next, None, &[command]).unwrap();
        self.next += 1;
        assert_eq!(direct.outcomes, plain.outcomes);
        assert_eq!(contents(&self.direct), contents(&self.plain));
        let watched = span(28, 110);
        let mut expected = plain.events[0].events.clone();
        expected.retain(|event| watched.contains(&event.kv.key));
        let read = self.direct.reader().view().deleted(&Spans::from_iter([&watched])).unwrap();
        assert_eq!(read.events, expected);
    }

    /// Holds the checkpoint thread before it writes the next delete, until the result is dropped.
    fn hold(&self) -> std::sync::mpsc::SyncSender<()> {
        self.direct.checkpoint().unwrap();
        let (hold, held) = std::sync::mpsc::sync_channel(0);
        let held = parking_lot::Mutex::new(held);
        self.direct.reader.shared.log_barrier.get_or_init(|| {
            Box::new(move || {
                if std::thread::current().name() == Some("checkpoint") {
                    held.lock().recv().unwrap_err();
                }
                Ok(())
            })
        });
        hold
    }

    /// Checks what is on the disk once all is spilled.
    #[track_caller]
    fn restart(self) -> Self {
        let Self { disk, direct, plain, next } = self;
        let (wanted, durable) = (direct.reader().request_spill(), direct.reader().durable());
        spin_until(|| durable.borrow().index >= wanted);
        drop(direct);
        let disk = disk.power_cut();
        let direct = open(&disk);
        assert_eq!(contents(&direct), contents(&plain));
        Self { disk, direct, plain, next }
    }
}

#[test]
fn ranges_leases_and_transactions_leave_what_a_draft_leaves() {
    let mut pair = Pair::filled();
    pair.delete(Command::Delete(delete(10, 60)));
    pair = pair.restart();
    pair.delete(Command::LeaseRevoke(LeaseId(1)));
    pair.apply(&puts(30..33));
    pair = pair.restart();
    pair.apply(&[Command::Compact(Revision(100))]);
    let (target, result) = (CompareTarget::Version(9), CompareResult::Equal);
    pair.delete(Command::Txn(Txn {
        compares: vec![Compare { range: KeyRange::Key(key(0)), target, result }],
        success: vec![Op::Delete(delete(0, 999))],
        failure: vec![Op::Delete(delete(25, 150))],
    }));
    pair.apply(&puts(0..1));
    let revision = pair.plain.reader().view().revision();
    pair.apply(&[Command::Compact(revision)]);
    pair.direct.checkpoint().unwrap();
    pair = pair.restart();
    pair.delete(Command::Delete(DeleteRange { range: KeyRange::From(key(160)), prev_kv: false }));
    pair.restart();
}

#[test]
fn what_is_small_refused_or_more_than_a_delete_is_left_to_the_draft() {
    let mut pair = Pair::filled();
    let all = || Op::Delete(delete(0, 999));
    let txn = |success, failure| Command::Txn(Txn { success, failure, ..Txn::default() });
    let others = [
        Command::Delete(delete(0, 19)),
        Command::Delete(DeleteRange { prev_kv: true, ..delete(0, 999) }),
        Command::LeaseRevoke(LeaseId(3)),
        txn(vec![all(), all()], vec![]),
        txn(vec![], vec![all()]),
    ];
    for command in others {
        assert!(pair.direct.apply_large_delete(pair.next, &command).unwrap().is_none());
    }
    pair.apply(&[Command::RaiseAlarm(Alarm { member: MemberId(1), kind: AlarmKind::Corrupt })]);
    let refused = pair.direct.apply_large_delete(pair.next, &txn(vec![all()], vec![]));
    assert!(refused.unwrap().is_none());
}

#[test]
fn a_defragmentation_misses_no_large_delete() {
    let mut pair = Pair::filled();
    let reader = pair.direct.reader();
    std::thread::scope(|scope| {
        scope.spawn(|| (0..20).for_each(|_| reader.defragment_now().unwrap()));
        for _ in 0..5 {
            pair.delete(Command::Delete(delete(40, 90)));
            pair.apply(&puts(40..90));
        }
    });
    drop(reader);
    pair.restart();
}

#[test]
fn a_power_cut_leaves_all_of_a_large_delete_or_nothing() {
    cut_the_power_during(&Command::Delete(delete(10, 60)));
    cut_the_power_during(&Command::LeaseRevoke(LeaseId(1)));
}

fn cut_the_power_during(command: &Command) {
    for operations in 0.. {
        let Pair { disk, mut direct, mut plain, next } = Pair::filled();
        direct.checkpoint().unwrap();
        let before = contents(&plain);
        plain.apply(next, None, std::slice::from_ref(command)).unwrap();
        disk.fail_after(operations, DiskFault::PowerCut);
        let is_done =
            direct.apply_large_delete(next, command).is_ok() && direct.checkpoint().is_ok();
        drop(direct);
        let found = contents(&open(&disk.power_cut()));
        assert!(found == contents(&plain) || !is_done && found == before, "after {operations}");
        if is_done {
            return assert!(operations > 0);
        }
    }
}

/// The hashes, keys and events of each revision from one on, as text.
fn past(engine: &Engine, from: Revision) -> Vec<String> {
    let view = engine.reader().view();
    let at = |revision| {
        let query = crate::command::RangeQuery {
            revision,
            ..crate::command::RangeQuery::new(span(31, 99))
        };
        let events = view.history(revision, Budget { revisions: 1, bytes: 1 });
        format!("{:?} {:?} {events:?}", view.hash_kv(revision), view.range(&query))
    };
    (from.0..=view.revision().0).map(Revision).map(at).collect()
}

#[test]
fn reads_and_writes_go_on_while_a_delete_is_pending() {
    for command in [Command::Delete(delete(10, 60)), Command::LeaseRevoke(LeaseId(1))] {
        go_on_during(Pair::filled(), command.clone());
        go_on_during(Pair::with_partial_leases(), command);
    }
}

fn go_on_during(mut pair: Pair, command: Command) {
    // Some keys of the lease are adjacent, and some far apart.
    pair.apply(&attach(32..48, LeaseId(1)));
    pair.apply(&attach(70..90, LeaseId::NONE));
    let before = pair.plain.reader().view().revision();
    let hold = pair.hold();
    pair.delete(command);
    pair.apply(&grants());

    // Later versions link and jump to the pending tombstones.
    (0..10).for_each(|_| pair.apply(&puts(30..33)));
    pair.apply(&puts(55..65));
    pair.apply(&[Command::Delete(delete(5, 31)), Command::LeaseRevoke(LeaseId(2))]);
    assert_eq!(past(&pair.direct, before), past(&pair.plain, before));

    pair.apply(&[Command::Compact(before.next())]);
    assert_eq!(contents(&pair.direct), contents(&pair.plain));
    assert_eq!(past(&pair.direct, before.next()), past(&pair.plain, before.next()));
    assert!(pair.direct.has_pending_delete());
    drop(hold);
    spin_until(|| !pair.direct.has_pending_delete());
    pair.restart();
}

#[test]
fn nothing_is_written_before_a_pending_delete_is_written() {
    let mut pair = Pair::filled();
    let before = contents(&pair.plain);
    let durable = Some(pair.next - 1);
    let _hold = pair.hold();
    pair.delete(Command::Delete(delete(10, 60)));
    pair.apply(&puts(0..20));

    let shared = &pair.direct.reader.shared;
    shared.freeze();
    assert!(shared.queue().is_deleting);

    assert_eq!(pair.direct.reader().durable().borrow().index, durable);
    assert_eq!(contents(&open(&pair.disk.power_cut())), before);
}

#[test]
fn a_second_delete_and_a_defragmentation_follow_a_pending_delete() {
    let mut pair = Pair::filled();
    let reader = pair.direct.reader();
    let shared = Arc::clone(&reader.shared);
    let hold = pair.hold();
    pair.delete(Command::Delete(delete(10, 60)));

    std::thread::scope(|scope| {
        scope.spawn(move || reader.defragment_now().unwrap());
        scope.spawn(|| pair.delete(Command::Delete(delete(50, 150))));
        spin_until(|| !shared.queue().defragmentations.is_empty());
        drop(hold);
    });
    pair.restart();
}

#[test]
fn a_start_reads_few_keys_of_a_lease_and_accessors_return_all() {
    let mut pair = Pair::with_partial_leases();
    let loaded = pair.direct.reader.shared.core().state.leases.get(LeaseId(1)).unwrap().keys.len();
    assert_eq!(loaded, 1);

    pair.apply(&attach(0..10, LeaseId(2)));
    pair.apply(&[Command::Delete(delete(40, 50))]);
    let pair = pair.restart();
    let [direct, plain] = [&pair.direct, &pair.plain].map(|engine| {
        engine
            .reader
            .with_leases(|_, leases| Vec::from_iter(leases.iter().map(|(_, lease)| lease.clone())))
    });
    assert_eq!(direct, plain);
}

/// Method: alice may write the first hundred keys, and the lease loses its others step by step.
#[test]
fn permissions_on_a_lease_do_not_depend_on_its_loaded_keys() {
    let mut pair = Pair::with_partial_leases();
    for name in [ROOT, "alice"] {
        let user =
            AuthOp::UserAdd { name: name.into(), hash: PasswordHash::default(), no_password: true };
        let grant = AuthOp::UserGrantRole { user: name.into(), role: name.into() };
        pair.apply(&[user, AuthOp::RoleAdd { name: name.into() }, grant].map(Command::Auth));
    }
    let permission = Permission { access: Access::Write, range: span(0, 100) };
    let permit = AuthOp::RoleGrantPermission { role: "alice".into(), permission };
    pair.apply(&[permit, AuthOp::Enable].map(Command::Auth));

    let revision = pair.plain.reader.view().auth().revision();
    let is_permitted = |pair: &mut Pair, user: &str, revision| {
        let by = Sender::User(Login { user: user.into(), revision });
        let need = Requirement::Lease(KeyAccess::Write, LeaseId(1));
        let verdict = pair.direct.reader.permits(Some(&by), need);
        assert_eq!(verdict, pair.plain.reader.permits(Some(&by), need));
        pair.apply(&[attach(5..6, LeaseId(1)).remove(0).by(by)]);
        verdict.is_ok()
    };
    let remove = |from, until| Command::Delete(delete(from, until)).by(Sender::Store);

    pair.apply(&[remove(0, 5)]);
    assert!(!is_permitted(&mut pair, "alice", revision - 1));
    assert!(!is_permitted(&mut pair, "alice", revision));
    assert!(is_permitted(&mut pair, ROOT, revision));

    // A refused revocation does not load the lease.
    let alice = Sender::User(Login { user: "alice".into(), revision });
    pair.apply(&[Command::LeaseRevoke(LeaseId(1)).by(alice)]);
    assert!(pair.direct.reader.shared.leases().partial().contains(&LeaseId(1)));

    let _hold = pair.hold();
    pair.delete(remove(100, 190));
    assert!(!is_permitted(&mut pair, "alice", revision));
    pair.apply(&[remove(190, 200)]);
    assert!(is_permitted(&mut pair, "alice", revision));
}
