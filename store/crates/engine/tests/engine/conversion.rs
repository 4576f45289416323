//! Goal: a store of an earlier format opens whole, however often its conversion is interrupted.
//!
//! The golden files are those of a killed member of format 3: a compacted database, and a run of three
//! spills with changes of keys, leases and users. The expected answers are that member's.

use std::sync::Arc;

use store_engine::{
    command::{LeaseId, Revision},
    engine::{Engine, Storage, inspect},
    fault::Fault,
    wal::Disk as _,
};

use crate::{
    disk::{Disk, DiskFault, healthy, with_database},
    world::{config, open},
};

const RUN: &str = "0000000000000001.run";
const FILES: [(&str, &[u8]); 2] = [
    ("state.redb", include_bytes!("format3/state.redb.zst")),
    (RUN, include_bytes!("format3/0000000000000001.run.zst")),
];

fn golden(seed: u64) -> Disk {
    let disk = Disk::new(seed);
    for (name, packed) in FILES {
        let file = disk.create(name).unwrap();
        file.write_at(0, &zstd::decode_all(packed).unwrap()).and_then(|()| file.sync()).unwrap();
    }
    disk.sync_dir().unwrap();
    disk
}

fn assert_whole(disk: &Disk) {
    let engine = open(disk, 1 << 20);
    let (reader, view) = (engine.reader(), engine.reader().view());
    assert_eq!(
        (view.revision(), view.compacted(), view.sizes().keys),
        (Revision(136), Revision(50), 37)
    );
    assert_eq!(view.hash_kv(Revision(0)).unwrap().hash, 1_806_051_993);
    assert_eq!(
        (reader.leases().len(), view.auth().users().count(), view.members().len()),
        (1, 2, 1)
    );
    assert_eq!(reader.lease(LeaseId(0x2439_6597_b86b_a3f7)).unwrap().keys.len(), 20);

    drop((engine, reader, view));
    inspect(Storage::Disk(Arc::new(disk.clone()))).unwrap();
    let names = disk.list().unwrap();
    assert!(
        names.iter().all(|name| name == "state.redb" || name.ends_with(".history")),
        "{names:?}"
    );
}

#[test]
fn a_conversion_may_fail_at_any_write() {
    let sound = golden(0);
    let before = sound.operations();
    drop(open(&sound, 1 << 20));
    let operations = sound.operations() - before;
    assert_whole(&sound);

    for (at, fault) in
        (0..operations).zip([DiskFault::PowerCut, DiskFault::NoSpace].into_iter().cycle())
    {
        let disk = golden(at);
        disk.fail_after(at, fault);
        drop(Engine::open(config(&disk, 1 << 20)));
        assert_whole(&disk.power_cut());
    }
}

#[test]
fn without_room_the_old_store_stays_and_the_error_says_how_much_is_needed() {
    let disk = golden(0);
    disk.claim_free(10_000);
    let refused = Engine::open(config(&disk, 1 << 20)).err().unwrap().to_string();
    assert!(refused.contains("needs up to 1 MB of free disk; they are unchanged"), "{refused}");
    assert_eq!(disk.list().unwrap(), [RUN, "state.redb"]);

    disk.claim_free(1 << 30);
    assert_whole(&disk);
}

#[test]
fn damage_is_not_converted() {
    let disk = golden(0);
    let mut bytes = disk.bytes("state.redb");
    let places =
        Vec::from_iter((0..bytes.len() - 8).filter(|at| bytes[*at..].starts_with(b"v88 v88 ")));
    places.iter().for_each(|at| bytes[at + 1] ^= 1);
    disk.replace("state.redb", bytes);
    assert!(matches!(Engine::open(config(&disk, 1 << 20)), Err(Fault::Damaged(_))));

    let disk = golden(0);
    let mut bytes = disk.bytes(RUN);
    bytes[40] ^= 1;
    disk.replace(RUN, bytes);
    assert!(matches!(Engine::open(config(&disk, 1 << 20)), Err(Fault::Damaged(_))));
}

/// Format 2 had no runs, and format 1 no counts either.
#[test]
fn the_formats_1_and_2_are_converted_too() {
    let hash_of_format = |format: u32| {
        let disk = healthy();
        disk.create("state.redb").unwrap();
        disk.replace("state.redb", golden(0).bytes("state.redb"));
        with_database(&disk, |database| {
            let transaction = database.begin_write().unwrap();
            let meta = redb::TableDefinition::<&str, &[u8]>::new("meta");
            transaction
                .open_table(meta)
                .unwrap()
                .insert("format", &format.to_le_bytes()[..])
                .unwrap();
            if format == 1 {
                assert!(
                    transaction
                        .delete_table(redb::TableDefinition::<&[u8], u32>::new("count"))
                        .unwrap()
                );
            }
            transaction.commit().unwrap();
        });
        let view = open(&disk, 1 << 20).reader().view();
        (view.sizes().keys, view.hash_kv(Revision(0)).unwrap().hash)
    };
    assert_eq!([hash_of_format(1), hash_of_format(2)], [hash_of_format(3); 2]);
}
