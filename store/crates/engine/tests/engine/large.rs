//! Requests that change much at once.

use bytes::Bytes;
use store_engine::{
    command::{Command, DeleteRange, KeyRange, Put},
    engine::Budget,
    limits::REPLACED_BYTES_MAX,
};

use crate::{disk::healthy, world::open};

/// Goal: the values that a large deletion replaced are not kept in memory, but can still be read,
/// whether the deletion is in memory or on the disk.
#[test]
fn a_large_deletion_holds_no_values() {
    let disk = healthy();
    let mut engine = open(&disk, 1 << 30);
    let value = |key: u8| Bytes::from(vec![key; REPLACED_BYTES_MAX / 2]);
    let put = |key| Put { key: Bytes::from(vec![key]), value: value(key), ..Put::default() };
    let puts: Vec<_> = (1..4).map(|key| Command::Put(put(key))).collect();
    engine.apply(0, None, &puts).unwrap();
    let delete = DeleteRange { range: KeyRange::all(), prev_kv: false };
    let deleted = engine.apply(1, None, &[Command::Delete(delete)]).unwrap().events.remove(0);
    assert!(deleted.bare && deleted.events.iter().all(|event| event.prev.is_none()));
    assert_eq!(engine.reader().view().sizes().live, 0);
    for _ in 0..2 {
        let view = engine.reader().view();
        let budget = Budget { revisions: 10, bytes: usize::MAX };
        let told = view.history(deleted.revision, budget).unwrap().revised.remove(0);
        let values = told.events.iter().map(|event| event.prev.clone().unwrap().value);
        assert!(values.eq((1..4).map(value)));
        let bare = view.bare_history(deleted.revision, budget).unwrap().revised.remove(0);
        assert_eq!(bare, deleted);
        engine.close().unwrap();
        engine = open(&disk, 1 << 30);
    }
}
