//! Snapshots from one member to another. That what arrives is what was sent, in every response, is
//! part of `random`; here is what happens on the way.

use std::thread;

use bytes::Bytes;
use prost::Message as _;
use store_engine::{
    command::{Command, DeleteRange, KeyRange, LeaseId, Put, RangeQuery, Revision},
    engine::{
        ConsistentSnapshot, Engine, EngineConfig, Identity, Reader, View,
        transfer::{Head, Position, ReceiveError, Received, Receiving},
    },
    fault::Fault,
};

use crate::{
    disk::{Disk, DiskFault, healthy},
    world::{config, open},
};

/// Sends all of a snapshot, or what is missing of it.
pub(crate) fn transfer(
    snapshot: &ConsistentSnapshot,
    to: &Reader,
    before: Option<Receiving>,
) -> Result<Received, ReceiveError> {
    let mut receiving = to.receive(snapshot.head(), before)?;
    snapshot.send(receiving.next().clone(), &mut |chunk| receiving.take(chunk))?;
    assert!(receiving.is_complete());
    receiving.finish()
}

fn install(snapshot: &ConsistentSnapshot, to: &mut Engine) -> Result<(), ReceiveError> {
    let received = transfer(snapshot, &to.reader(), None)?;
    Ok(to.install(received)?)
}

/// The `n`th entry: keys come back, some are deleted, some are long, some have a lease.
fn entry(n: u64) -> Command {
    let key = Bytes::from(format!("key/{:0>80}", n % 2_900));
    let (value, lease) = (vec![b'v'; usize::try_from(n % 13 * 90).unwrap()].into(), LeaseId(7));
    match n {
        0 => Command::LeaseGrant { id: lease, ttl: 60 },
        n if n % 17 == 0 => {
            Command::Delete(DeleteRange { range: KeyRange::Key(key), prev_kv: false })
        }
        n if n % 5 == 0 => Command::Put(Put { key, value, lease, ..Put::default() }),
        _ => Command::Put(Put { key, value, ..Put::default() }),
    }
}

fn apply(engine: &mut Engine, entries: std::ops::Range<u64>) {
    for n in entries {
        engine.apply(n, Some(Bytes::from(format!("{n}"))), &[entry(n)]).unwrap();
    }
}

/// What a member says about itself when it is asked for a digest at each of some revisions.
fn digests(view: &View) -> Vec<(Revision, u32)> {
    let newest = view.revision().0;
    let revisions = (view.compacted().0.max(1)..=newest).rev().step_by(97).map(Revision);
    revisions.map(|at| (at, view.hash_kv(at).unwrap().hash)).collect()
}

fn same(one: &Engine, other: &Engine) {
    let (one, other) = (one.reader(), other.reader());
    assert_eq!(digests(&one.view()), digests(&other.view()));
    assert_eq!(one.leases(), other.leases());
    assert_eq!(one.lease(LeaseId(7)), other.lease(LeaseId(7)));
    let all = RangeQuery::new(KeyRange::all());
    assert_eq!(one.view().range(&all).unwrap(), other.view().range(&all).unwrap());
    assert_eq!(one.view().sizes().keys, other.view().sizes().keys);
}

/// Goal: what is sent is one instant, whatever is written, compacted and defragmented meanwhile; and the
/// receiver goes on from there as if it had applied everything itself.
#[test]
fn a_busy_store_is_sent_as_it_was() {
    let (disk, other) = (healthy(), healthy());
    let mut source = open(&disk, 50_000);
    apply(&mut source, 0..4_000);
    let snapshot = source.reader().consistent_snapshot();
    let expected = digests(&snapshot.view);
    let identity = Identity { cluster: 0xc1, member: 0xb2 };
    let mut target = Engine::open(EngineConfig { identity, ..config(&other, 50_000) }).unwrap();
    let received = thread::scope(|scope| {
        let sent = scope.spawn(|| transfer(&snapshot, &target.reader(), None).unwrap());
        apply(&mut source, 4_000..6_000);
        source.apply(6_000, None, &[Command::Compact(Revision(3_000))]).unwrap();
        source.checkpoint().unwrap();
        source.reader().defragment_now().unwrap();
        sent.join().unwrap()
    });
    assert_eq!((received.applied(), received.raft()), (Some(3_999), Bytes::from("3999")));
    target.install(received).unwrap();
    assert_eq!(digests(&target.reader().view()), expected);
    assert_eq!((target.identity(), target.installed()), (identity, Some(3_999)));
    apply(&mut target, 4_000..6_000);
    target.apply(6_000, None, &[Command::Compact(Revision(3_000))]).unwrap();
    same(&source, &target);
    target.close().unwrap();
    let target = open(&other, 50_000);
    assert_eq!((target.identity(), target.installed()), (identity, None));
    same(&source, &target);
}

/// Goal: what was received before an interruption counts: all of it for the same snapshot, the history
/// for a later one, and nothing after a compaction.
#[test]
fn an_interrupted_snapshot_goes_on() {
    let (disk, other) = (healthy(), healthy());
    let (mut source, mut target) = (open(&disk, 50_000), open(&other, 50_000));
    apply(&mut source, 0..4_000);
    let first = source.reader().consistent_snapshot();
    let reader = target.reader();
    let part = |snapshot: &ConsistentSnapshot, before, is_enough: &dyn Fn(&Position) -> bool| {
        let mut receiving = reader.receive(snapshot.head(), before).unwrap();
        let stopped = snapshot.send(receiving.next().clone(), &mut |chunk| {
            receiving.take(chunk)?;
            if is_enough(receiving.next()) { Err(ReceiveError::Busy) } else { Ok(()) }
        });
        assert!(matches!(stopped, Err(ReceiveError::Busy)), "there was not enough");
        receiving
    };
    let in_history =
        |next: &Position| matches!(next, Position::History(next) if next.main > Revision(1_000));
    let history = part(&first, None, &in_history);
    // Another member has it, too.
    let newest = part(
        &first,
        Some(history),
        &|next| matches!(next, Position::Newest(key) if !key.is_empty()),
    );

    apply(&mut source, 4_000..4_500);
    let second = source.reader().consistent_snapshot();
    let later = target.reader().receive(second.head(), Some(newest)).unwrap();
    let Position::History(next) = later.next() else { panic!("{:?}", later.next()) };
    assert_eq!(next.main, first.view.revision().next());
    let received = transfer(&second, &target.reader(), Some(later)).unwrap();
    drop(received);

    let history = part(&second, None, &in_history);
    source.apply(4_500, None, &[Command::Compact(Revision(50))]).unwrap();
    let third = source.reader().consistent_snapshot();
    let anew = target.reader().receive(third.head(), Some(history)).unwrap();
    assert_eq!(*anew.next(), Position::START);
    let received = transfer(&third, &target.reader(), Some(anew)).unwrap();
    target.install(received).unwrap();
    same(&source, &target);
}

/// Goal: whatever goes wrong on the way is noticed, and costs nothing that has arrived.
#[test]
fn what_is_damaged_or_missing_is_refused() {
    let (disk, other) = (healthy(), healthy());
    let (mut source, mut target) = (open(&disk, 50_000), open(&other, 50_000));
    apply(&mut source, 0..2_000);
    let snapshot = source.reader().consistent_snapshot();
    let mut chunks = Vec::new();
    let sent = snapshot.send(Position::START, &mut |chunk| {
        chunks.push(chunk);
        Ok::<(), Fault>(())
    });
    sent.unwrap();
    assert!(chunks.len() > 5);
    let mut receiving = target.reader().receive(snapshot.head(), None).unwrap();
    assert!(matches!(target.reader().receive(snapshot.head(), None), Err(ReceiveError::Busy)));
    for (nth, chunk) in chunks.iter().enumerate() {
        let mut damaged = chunk.to_vec();
        damaged[chunk.len() * nth / chunks.len()] ^= 0x10;
        for wrong in [damaged.into(), chunk.slice(..chunk.len() - 1), Bytes::new()] {
            assert!(matches!(receiving.take(wrong), Err(ReceiveError::Damaged(_))));
        }
        for other in chunks.iter().filter(|other| *other != chunk) {
            assert!(matches!(receiving.take(other.clone()), Err(ReceiveError::Gap)));
        }
        assert!(!receiving.is_complete());
        receiving.take(chunk.clone()).unwrap();
    }
    let received = receiving.finish().unwrap();
    target.install(received).unwrap();
    same(&source, &target);

    let unfinished = target.reader().receive(snapshot.head(), None).unwrap();
    assert!(matches!(unfinished.finish(), Err(ReceiveError::Gap)));
    let later = Head::decode(&[0x08, 2][..]).unwrap();
    let refused = target.reader().receive(later, None).err().unwrap().to_string();
    assert_eq!(refused, "the snapshot has format 2, this version reads 1");
}

/// Goal: a member whose disk has no room for a second database says so, and goes on with the first.
#[test]
fn a_snapshot_leaves_room_for_the_store() {
    let (disk, other) = (healthy(), healthy());
    let (mut source, mut target) = (open(&disk, 50_000), open(&other, 50_000));
    apply(&mut source, 0..500);
    other.claim_free(1_000);
    let refused = install(&source.reader().consistent_snapshot(), &mut target).unwrap_err();
    assert!(refused.to_string().contains("bytes must be free"), "{refused}");
    apply(&mut target, 0..10);
    other.claim_free(u64::MAX);
    install(&source.reader().consistent_snapshot(), &mut target).unwrap();
    same(&source, &target);
}

/// Goal: a file that a write has failed on is given up, not resumed for ever.
#[test]
fn a_snapshot_starts_anew_after_a_disk_fault() {
    let (disk, other) = (healthy(), healthy());
    let (mut source, mut target) = (open(&disk, 50_000), open(&other, 50_000));
    apply(&mut source, 0..4_000);
    let snapshot = source.reader().consistent_snapshot();
    let mut receiving = target.reader().receive(snapshot.head(), None).unwrap();
    other.claim_free(0);
    snapshot.send(Position::START, &mut |chunk| receiving.take(chunk)).unwrap_err();
    other.claim_free(u64::MAX);
    let resumed = target.reader().receive(snapshot.head(), Some(receiving));
    assert!(matches!(resumed, Err(ReceiveError::Store(_))));
    install(&snapshot, &mut target).unwrap();
    same(&source, &target);
}

/// Goal: a snapshot that overflows the cache and is synced in the background is durable once installed.
#[test]
fn a_large_snapshot_survives_a_power_cut() {
    let (disk, other) = (healthy(), healthy());
    let (mut source, mut target) = (open(&disk, 4 << 20), open(&other, 50_000));
    for n in 0..=u8::MAX {
        let put = Put { key: vec![n].into(), value: vec![n; 280_000].into(), ..Put::default() };
        source.apply(n.into(), None, &[Command::Put(put)]).unwrap();
    }
    source.checkpoint().unwrap();
    install(&source.reader().consistent_snapshot(), &mut target).unwrap();
    same(&source, &open(&other.power_cut(), 50_000));
}

/// Goal: wherever the power fails, a restart finds all of the old store or all of the new one, and the
/// new one if the installation was told to be done. Method: the receiver has runs and memtables of its
/// own, and its disk fails at each operation in turn.
#[test]
fn a_crash_leaves_one_of_the_two() {
    let (old, new) = crash_at_each_operation(false);
    assert!(old > 10 && new > 0, "{old} found the old store, {new} the new one");
    // The threads of a busy receiver shift the count of operations from run to run, so the few after
    // the point of no return may all be missed. An idle receiver is hit at every one.
    let (old, new) = crash_at_each_operation(true);
    assert!(old > 10 && new > 1, "idle: {old} found the old store, {new} the new one");
}

/// Returns how many restarts found the old store, and how many the new one.
fn crash_at_each_operation(idle: bool) -> (u32, u32) {
    const OLD: u64 = 60;
    let disk = healthy();
    let mut source = open(&disk, 2_000);
    apply(&mut source, 0..200);
    let snapshot = source.reader().consistent_snapshot();
    let (mut old, mut new) = (0, 0);
    for operations in 0.. {
        let disk = Disk::new(operations);
        let mut target = open(&disk, 2_000);
        apply(&mut target, 0..OLD);
        if idle {
            target.close().unwrap();
            target = open(&disk, 2_000);
        }
        let before = disk.operations();
        disk.fail_after(operations, DiskFault::PowerCut);
        let installed = install(&snapshot, &mut target);
        let complete = installed.is_ok() && disk.operations() - before < operations;
        let durable = target.reader().durable().borrow().index;
        let left = if operations % 4 == 0 { disk.killed() } else { disk.power_cut() };
        drop(target);

        let mut target = open(&left, 2_000);
        let applied = target.applied().0;
        assert!(applied >= durable, "{operations}: {applied:?} of {durable:?}");
        let is_new = applied == Some(199);
        assert!(is_new || installed.is_err() && applied < Some(OLD), "{operations}: {applied:?}");
        assert_eq!(target.installed(), is_new.then_some(199));
        if is_new {
            new += 1
        } else {
            old += 1
        }
        apply(&mut target, applied.map_or(0, |applied| applied + 1)..200);
        same(&source, &target);
        if complete {
            break;
        }
    }
    (old, new)
}

/// Goal: an empty store is a store like any other.
#[test]
fn nothing_can_be_sent() {
    let (disk, other) = (healthy(), healthy());
    let (source, mut target) = (open(&disk, 1), open(&other, 1));
    install(&source.reader().consistent_snapshot(), &mut target).unwrap();
    assert_eq!((target.applied().0, target.reader().view().revision()), (None, Revision(1)));
    apply(&mut target, 0..5);
    target.close().unwrap();
    assert_eq!(open(&other, 1).applied().0, Some(4));
}
