//! What checkpoints write, counted in pages, and what an idle engine keeps.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use redb::{ReadableDatabase as _, ReadableTableMetadata as _, TableDefinition};
use store::{
    command::{Command, KeyRange, Op, Put, RangeQuery, Revision, Txn},
    engine::{Budget, Engine, EngineConfig, Storage},
};

use crate::{
    disk::{Disk, healthy, with_database},
    world::IDENTITY,
};

const KEYS: u32 = 12_000;

/// Rows of either table in a full leaf, at least.
const LEAF_ROWS: u32 = 11;

fn open(disk: &Disk, idle: Duration) -> Engine {
    let config = EngineConfig::new(Storage::Disk(Arc::new(disk.clone())), IDENTITY);
    Engine::open(EngineConfig { cache_bytes: 1 << 20, idle, ..config }).unwrap()
}

fn put(key: u32, value: u8) -> Command {
    let key = Bytes::copy_from_slice(&key.to_be_bytes());
    Command::Put(Put { key, value: vec![value; 256].into(), ..Put::default() })
}

/// Goal: a checkpoint that overflows the cache writes full leaves, each once, and one of a few or of
/// neighbouring keys leaves the others alone. Method: each page is one operation of the disk.
#[test]
fn a_checkpoint_writes_no_more_pages_than_its_rows_fill() {
    let disk = healthy();
    let mut engine = open(&disk, Duration::from_secs(3600));
    let mut expected = vec![0; KEYS as usize];
    let rounds = [
        ((0..KEYS).step_by(1), 2 * KEYS / LEAF_ROWS),
        ((5..KEYS - 5).step_by(2), (KEYS + KEYS / 2) / LEAF_ROWS),
        ((0..KEYS).step_by(1_000), 100),
        ((0..KEYS / 6).step_by(1), 3 * KEYS / 6 / LEAF_ROWS),
    ];
    for (round, (keys, pages_max)) in (0_u8..).zip(rounds) {
        let before = disk.operations();
        keys.clone().for_each(|key| expected[key as usize] = round);
        let puts: Vec<_> = keys.map(|key| put(key, round)).collect();
        engine.apply(round.into(), None, &puts).unwrap();
        engine.checkpoint().unwrap();
        let pages = disk.operations() - before;
        assert!(pages <= pages_max.into(), "round {round}: {pages} of {pages_max} pages");
    }
    let engine = open(&disk.power_cut(), Duration::from_secs(3600));
    let found = engine.reader().view().range(&RangeQuery::new(KeyRange::all())).unwrap();
    assert!(found.kvs.iter().map(|kv| kv.value[0]).eq(expected));
}

/// Goal: an idle engine frees the events of its last change, and still serves them; that change
/// alone is not worth a checkpoint, but a compaction is.
#[tokio::test]
async fn an_idle_engine_frees_its_memtables() {
    let mut engine = open(&healthy(), Duration::from_millis(5));
    let mut durable = engine.reader().durable();
    engine.apply(0, None, &(0..100).map(|key| put(key, 0)).collect::<Vec<_>>()).unwrap();
    let idle = async {
        durable.wait_for(|durable| durable.written == Some(0)).await.unwrap();
        let events = engine.apply(1, None, &[put(0, 1)]).unwrap().events;
        while Arc::strong_count(&events[0]) > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(durable.borrow().written, Some(0));
        let (revision, budget) = (events[0].revision, Budget { revisions: 9, bytes: 1 << 20 });
        assert_eq!(engine.reader().view().history(revision, budget).unwrap().revised, events);
        engine.apply(2, None, &[Command::Compact(revision)]).unwrap();
        durable.wait_for(|durable| durable.compacted == revision).await.unwrap();
    };
    tokio::time::timeout(Duration::from_secs(60), idle).await.unwrap();
}

/// Goal: a copy of several transactions for each table loses no row between them.
#[test]
fn a_defragmentation_copies_large_tables_whole() {
    let disk = healthy();
    let mut engine = open(&disk, Duration::from_secs(3600));
    for round in 0..2_u8 {
        let puts: Vec<_> = (0..KEYS).map(|key| put(key, round)).collect();
        engine.apply(round.into(), None, &puts).unwrap();
    }
    engine.checkpoint().unwrap();
    let query = RangeQuery {
        revision: Revision((KEYS * 3 / 2).into()),
        ..RangeQuery::new(KeyRange::all())
    };
    let expected = engine.reader().view().range(&query).unwrap();
    let before = disk.operations();
    engine.reader().defragment_now().unwrap();
    let pages = disk.operations() - before;
    assert!(pages <= (3 * KEYS / LEAF_ROWS + 300).into(), "{pages} pages");
    let engine = open(&disk.power_cut(), Duration::from_secs(3600));
    assert_eq!(engine.reader().view().range(&query).unwrap(), expected);
}

/// Goal: removing long stretches of history takes every dead version, and no live one between them.
#[tokio::test]
async fn a_compaction_keeps_live_versions_among_dead_ones() {
    let disk = healthy();
    let mut engine = open(&disk, Duration::from_secs(3600));
    // Values that only the history holds.
    let write = |key: u32| {
        let key = Bytes::copy_from_slice(&key.to_be_bytes());
        Op::Put(Put { key, value: vec![1; 600].into(), ..Put::default() })
    };
    let txn = |nth: u32| {
        Command::Txn(Txn { success: vec![write(0), write(1 + nth / 3)], ..Txn::default() })
    };
    engine.apply(0, None, &(0..1_500).map(txn).collect::<Vec<_>>()).unwrap();
    let all = RangeQuery::new(KeyRange::all());
    let expected = engine.reader().view().range(&all).unwrap();
    let revision = engine.reader().view().revision();
    engine.apply(1, None, &[Command::Compact(revision)]).unwrap();
    engine.checkpoint().unwrap();
    engine.reader().durable().wait_for(|durable| durable.compacted == revision).await.unwrap();
    assert_eq!(engine.reader().view().range(&all).unwrap(), expected);
    engine.close().unwrap();
    let hist = TableDefinition::<&[u8; 12], &[u8]>::new("hist");
    let versions = with_database(&disk, |database| {
        database.begin_read().unwrap().open_table(hist).unwrap().len().unwrap()
    });
    assert_eq!(versions, 501);
}

/// Goal: new keys in the middle of the table fill their leaves, and old keys among them are replaced.
#[test]
fn new_keys_between_old_ones_fill_their_leaves() {
    let disk = healthy();
    let mut engine = open(&disk, Duration::from_secs(3600));
    // Within a batch, at its ends, and enough others that the table is not merged.
    let old = [100, 512, 1_535].into_iter().chain(KEYS..2 * KEYS);
    engine.apply(0, None, &old.map(|key| put(key, 0)).collect::<Vec<_>>()).unwrap();
    engine.checkpoint().unwrap();
    let before = disk.operations();
    engine.apply(1, None, &(0..KEYS).map(|key| put(key, 1)).collect::<Vec<_>>()).unwrap();
    engine.checkpoint().unwrap();
    let pages = disk.operations() - before;
    assert!(pages <= (2 * KEYS / LEAF_ROWS + 100).into(), "{pages} pages");
    let found = engine.reader().view().range(&RangeQuery::new(KeyRange::all())).unwrap();
    assert!(
        found.kvs.iter().map(|kv| kv.value[0]).eq((0..2 * KEYS).map(|key| u8::from(key < KEYS)))
    );
}
