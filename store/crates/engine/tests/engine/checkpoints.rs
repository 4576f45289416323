//! What checkpoints write, what compaction leaves, and what an idle engine keeps.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use redb::ReadableDatabase as _;
use store_engine::{
    command::{Command, DeleteRange, KeyRange, Put, RangeQuery, Revision, RevisionEvents},
    engine::{Applied, Budget, Engine, EngineConfig, Observer, Storage},
    wal::Disk as _,
};

use crate::{
    disk::{Disk, healthy, with_database},
    world::IDENTITY,
};

const KEYS: u32 = 12_000;
const NEVER: Duration = Duration::from_secs(3600);

fn open(disk: &Disk, idle: Duration) -> Engine {
    let config = EngineConfig::new(Storage::Disk(Arc::new(disk.clone())), IDENTITY);
    Engine::open(EngineConfig { cache_bytes: 1 << 20, idle, ..config }).unwrap()
}

/// A value that does not compress.
fn noise(seed: u32, bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    StdRng::seed_from_u64(seed.into()).fill_bytes(&mut value);
    value
}

fn put(key: u32, value: Vec<u8>) -> Command {
    let key = Bytes::copy_from_slice(&key.to_be_bytes());
    Command::Put(Put { key, value: value.into(), ..Put::default() })
}

fn history_files(disk: &Disk) -> Vec<Vec<u8>> {
    let names = disk.list().unwrap().into_iter().filter(|name| name.ends_with(".history"));
    names.map(|name| disk.bytes(&name)).collect()
}

fn history_bytes(disk: &Disk) -> usize {
    history_files(disk).iter().map(Vec::len).sum()
}

async fn compact(engine: &mut Engine) {
    let (index, revision) = (engine.applied().0.unwrap() + 1, engine.reader().view().revision());
    engine.apply(index, None, &[Command::Compact(revision)]).unwrap();
    engine.checkpoint().unwrap();
    engine.reader().durable().wait_for(|durable| durable.compacted == revision).await.unwrap();
}

/// Method: each page of the index is one operation of the disk.
#[test]
fn a_checkpoint_of_scattered_keys_costs_no_page_for_each() {
    let disk = healthy();
    let mut engine = open(&disk, NEVER);
    engine.apply(0, None, &Vec::from_iter((0..KEYS).map(|key| put(key, noise(key, 256))))).unwrap();
    engine.checkpoint().unwrap();

    let before = disk.operations();
    let scattered = (0..KEYS).step_by(20).map(|key| put(key, noise(key + 1, 256)));
    engine.apply(1, None, &Vec::from_iter(scattered)).unwrap();
    engine.checkpoint().unwrap();
    let operations = disk.operations() - before;
    assert!(operations <= 40, "{operations} operations for 600 keys");
}

#[test]
fn what_similar_values_share_is_stored_once_for_each_file() {
    let disk = healthy();
    let mut engine = open(&disk, NEVER);
    let value = |key: u32| [noise(0, 9_000), noise(key + 1, 100)].concat();
    engine.apply(0, None, &Vec::from_iter((0..400).map(|key| put(key, value(key))))).unwrap();
    engine.close().unwrap();

    assert!(history_bytes(&disk) < 400 * 9_100 / 8, "{}", history_bytes(&disk));
    let found =
        open(&disk, NEVER).reader().view().range(&RangeQuery::new(KeyRange::all())).unwrap();
    assert!(found.kvs.iter().map(|kv| kv.value.to_vec()).eq((0..400).map(value)));
}

#[tokio::test]
async fn compaction_leaves_at_most_twice_what_is_retained_and_a_defragmentation_nothing_dead() {
    let disk = healthy();
    let mut engine = open(&disk, NEVER);
    let mut newest = vec![0; KEYS as usize];
    for round in 0..12_u32 {
        let keys = (0..KEYS).filter(|key| round == 0 || (key + round) % 3 == 0);
        keys.clone().for_each(|key| newest[key as usize] = round * KEYS + key);
        let puts = Vec::from_iter(keys.map(|key| put(key, noise(newest[key as usize], 256))));
        engine.apply(2 * u64::from(round), None, &puts).unwrap();
        compact(&mut engine).await;
        assert!(
            history_bytes(&disk) < 2 * 300 * KEYS as usize,
            "{round}: {}",
            history_bytes(&disk)
        );
    }

    let secret = noise(newest[7], 256);
    engine.apply(99, None, &[put(7, noise(0, 256))]).unwrap();
    newest[7] = 0;
    compact(&mut engine).await;
    let is_on_disk = || history_files(&disk).concat().windows(256).any(|bytes| bytes == secret);
    assert!(is_on_disk());
    engine.reader().defragment().await.unwrap();
    assert!(!is_on_disk());

    let engine = open(&disk.power_cut(), NEVER);
    let found = engine.reader().view().range(&RangeQuery::new(KeyRange::all())).unwrap();
    let values = found.kvs.iter().map(|kv| kv.value.to_vec());
    assert!(values.eq(newest.iter().map(|seed| noise(*seed, 256))));
}

/// Wants no previous values, and keeps the events.
#[derive(Default)]
struct PlainWatcher(Vec<Arc<RevisionEvents>>);

impl Observer for PlainWatcher {
    fn applied(&mut self, _: &[Command], applied: &mut Applied, _: Duration) {
        self.0.append(&mut applied.events);
    }

    fn wants_replaced(&self) -> bool {
        false
    }

    fn installed(&mut self) {}
}

/// Goal: a write reads no value that nobody wants, and a later watcher still gets it.
#[test]
fn replaced_values_are_read_only_for_those_who_want_them() {
    let mut engine = open(&healthy(), NEVER);
    engine.apply(0, None, &[put(0, noise(0, 256)), put(1, noise(1, 256))]).unwrap();
    engine.checkpoint().unwrap();
    let range = KeyRange::Key(Bytes::copy_from_slice(&1_u32.to_be_bytes()));
    let writes = [put(0, noise(2, 256)), Command::Delete(DeleteRange { range, prev_kv: false })];
    let mut watcher = PlainWatcher::default();
    engine.apply_observed(1, None, &writes, &mut watcher).unwrap();
    assert_eq!(Vec::from_iter(watcher.0.iter().map(|revised| revised.bare)), [true; 2]);

    let budget = Budget { revisions: 9, bytes: 1 << 20 };
    let history = engine.reader().view().history(watcher.0[0].revision, budget).unwrap();
    let events = history.revised.iter().flat_map(|revised| &revised.events);
    let replaced = events.map(|event| event.prev.as_ref().unwrap().value.to_vec());
    assert_eq!(Vec::from_iter(replaced), [noise(0, 256), noise(1, 256)]);
}

/// Goal: runs do not pile up while the disk has no room to rewrite the oldest.
#[test]
fn small_merges_go_on_while_there_is_no_room_for_a_large_one() {
    let disk = healthy();
    let mut engine = open(&disk, NEVER);
    engine.apply(0, None, &Vec::from_iter((0..KEYS).map(|key| put(key, noise(key, 60))))).unwrap();
    engine.checkpoint().unwrap();
    disk.claim_free(u64::from(KEYS) * 200);
    for round in 1..=100 {
        let puts = Vec::from_iter((0..100).map(|key| put(round * 100 + key, noise(key, 60))));
        engine.apply(round.into(), None, &puts).unwrap();
        engine.checkpoint().unwrap();
    }
    drop(engine);
    let tables = with_database(&disk, |it| it.begin_read().unwrap().list_tables().unwrap().count());
    assert!(tables < 20, "{tables} tables");
}

/// Goal: an idle engine frees the events of its last change, and still serves them.
#[tokio::test]
async fn an_idle_engine_frees_its_memtables() {
    let mut engine = open(&healthy(), Duration::from_millis(5));
    let mut durable = engine.reader().durable();
    engine.apply(0, None, &[put(0, noise(0, 256))]).unwrap();
    let idle = async {
        let events = engine.apply(1, None, &[put(0, noise(1, 256))]).unwrap().events;
        while Arc::strong_count(&events[0]) > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let (revision, budget) = (events[0].revision, Budget { revisions: 9, bytes: 1 << 20 });
        assert_eq!(engine.reader().view().history(revision, budget).unwrap().revised, events);
        engine.apply(2, None, &[Command::Compact(revision)]).unwrap();
        durable.wait_for(|durable| durable.compacted == revision).await.unwrap();
    };
    tokio::time::timeout(Duration::from_secs(60), idle).await.unwrap();
}

/// Goal: a copy in several transactions loses no block between them.
#[test]
fn a_defragmentation_copies_a_large_index_whole() {
    let disk = healthy();
    let mut engine = open(&disk, NEVER);
    let long_key = |key: u32| Put { key: noise(key, 500).into(), ..Put::default() };
    for round in 0..2 {
        engine
            .apply(round, None, &Vec::from_iter((0..KEYS).map(long_key).map(Command::Put)))
            .unwrap();
    }
    let query = RangeQuery {
        revision: Revision((KEYS * 3 / 2).into()),
        ..RangeQuery::new(KeyRange::all())
    };
    let expected = engine.reader().view().range(&query).unwrap();

    engine.reader().defragment_now().unwrap();
    let engine = open(&disk.power_cut(), NEVER);
    assert_eq!(engine.reader().view().range(&query).unwrap(), expected);
}
