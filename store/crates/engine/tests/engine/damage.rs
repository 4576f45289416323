//! Goal: wherever a bit flips, a read gives what was written or fails, and the scrub finds the damage.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use store_engine::{
    command::{Command, DeleteRange, KeyRange, LeaseId, Put, RangeQuery, Revision},
    engine::{Budget, Engine, EngineConfig, Storage},
    fault::{Error, Fault},
    wal::Disk as _,
};

use crate::{
    disk::{Disk, healthy},
    transfer::transfer,
    world::{config, open},
};

fn key(nth: u64) -> Bytes {
    format!("key{}", nth % 70).into()
}

/// Several files and runs, with leases, tombstones and marks.
fn filled() -> Disk {
    let disk = healthy();
    let mut engine = open(&disk, 20_000);
    let lease = LeaseId(7);
    engine.apply(0, None, &[Command::LeaseGrant { id: lease, ttl: 60 }]).unwrap();
    for index in 1..200 {
        let value = index.to_string().repeat(usize::try_from(index % 7 * 20).unwrap()).into();
        let command = match index {
            150 => Command::Compact(Revision(90)),
            _ if index % 9 == 0 => Command::Delete(DeleteRange {
                range: KeyRange::Key(key(index + 3)),
                prev_kv: false,
            }),
            _ => Command::Put(Put { key: key(index), value, lease, ..Put::default() }),
        };
        engine.apply(index, None, &[command]).unwrap();
    }
    engine.close().unwrap();
    disk
}

/// The answer to each of many reads.
fn answers(engine: &Engine) -> Vec<Result<String, Error>> {
    let (reader, view) = (engine.reader(), engine.reader().view());
    let mut answers = vec![
        Ok(format!("{:?}", (view.revision(), view.sizes().retained, reader.leases()))),
        reader
            .copy_lease(LeaseId(7))
            .map(|it| format!("{:?}", it.1.get(LeaseId(7))))
            .map_err(Error::from),
        view.hash_kv(Revision(0)).map(|it| format!("{it:?}")),
        view.history(Revision(90), Budget { revisions: 999, bytes: 1 << 30 })
            .map(|it| format!("{it:?}")),
    ];
    for range in (0..70).map(|nth| KeyRange::Key(key(nth))).chain([KeyRange::all()]) {
        for revision in [Revision(0), Revision(100)] {
            let query = RangeQuery { revision, ..RangeQuery::new(range.clone()) };
            answers.push(view.range(&query).map(|it| format!("{it:?}")));
        }
    }
    answers
}

#[test]
fn a_flipped_bit_is_never_served() {
    let sound = filled();
    let expected: Vec<_> =
        answers(&open(&sound.power_cut(), 20_000)).into_iter().map(Result::unwrap).collect();
    let mut random = StdRng::seed_from_u64(crate::other_seeds());
    let (mut refused_starts, mut refused_reads) = (0, 0);

    for round in 0..400 {
        let disk = sound.power_cut();
        let names = disk.list().unwrap();
        let name =
            if round % 2 == 0 { "state.redb" } else { &names[random.random_range(0..names.len())] };
        let mut bytes = disk.bytes(name);
        // Behind redb's header, whose damage may make it fall back to an earlier commit.
        let first = if name == "state.redb" { 4096 } else { 0 };
        let used = Vec::from_iter((first..bytes.len()).filter(|at| bytes[*at] != 0));
        bytes[used[random.random_range(0..used.len())]] ^= 1 << random.random_range(0..8);
        disk.replace(name, bytes);

        let Ok(engine) = Engine::open(config(&disk, 20_000)) else {
            refused_starts += 1;
            continue;
        };
        for (answer, expected) in answers(&engine).into_iter().zip(&expected) {
            match answer {
                Ok(answer) => assert_eq!(answer, *expected, "round {round}, {name}"),
                Err(Error::Failed(_)) => refused_reads += 1,
                Err(Error::Refused(refusal)) => panic!("round {round}, {name}: {refusal}"),
            }
        }
    }
    assert!(refused_starts > 0 && refused_reads > 200, "{refused_starts} {refused_reads}");
}

#[test]
fn a_file_that_was_cut_short_is_refused_at_the_start() {
    let disk = filled();
    let name = disk.list().unwrap().into_iter().rfind(|name| name.ends_with(".history")).unwrap();
    disk.replace(&name, disk.bytes(&name)[..10].to_vec());
    let refusal = Engine::open(config(&disk, 20_000)).err().unwrap().to_string();
    assert!(refusal.contains(&format!("{name} has only 10 of its")), "{refusal}");
}

#[tokio::test]
async fn the_scrub_finds_damage_and_only_its_keys_are_refused() {
    let disk = filled();
    let name = disk.list().unwrap().into_iter().rfind(|name| name.ends_with(".history")).unwrap();
    let mut bytes = disk.bytes(&name);
    bytes[9] ^= 1;
    disk.replace(&name, bytes);

    let soon = Duration::from_millis(1);
    let engine =
        Engine::open(EngineConfig { age: soon, idle: soon, ..config(&disk, 20_000) }).unwrap();
    let mut damage = engine.reader().damage();
    let found = damage.wait_for(Option::is_some).await.unwrap().clone().unwrap().to_string();
    assert!(
        found.contains(&format!("{name} has a damaged block at byte 0; a member repairs itself")),
        "{found}"
    );

    let view = engine.reader().view();
    let get = |nth| view.range(&RangeQuery::new(KeyRange::Key(key(nth))));
    let refused =
        Vec::from_iter((0..70).filter_map(|nth| Some((nth, get(nth).err()?.to_string()))));
    assert!(refused.len() < 3 && engine.reader().fault().borrow().is_none(), "{refused:?}");
    assert!(
        refused
            .iter()
            .all(|(nth, text)| text.contains(&format!("the key `key{nth}` cannot be read")))
    );
}

/// Goal: a snapshot replaces files that are too damaged to serve, and ends the need for a repair.
#[test]
fn a_store_with_damaged_leases_opens_only_to_be_repaired() {
    let sound = open(&filled(), 20_000);
    let disk = filled();
    let mut bytes = disk.bytes("state.redb");
    let ttl = 60_i64.to_le_bytes();
    for at in 0..bytes.len() - ttl.len() {
        if bytes[at..].starts_with(&ttl) {
            bytes[at] ^= 1;
        }
    }
    disk.replace("state.redb", bytes);
    assert!(matches!(Engine::open(config(&disk, 20_000)).err(), Some(Fault::Damaged(_))));

    let mut engine = Engine::open_for_repair(config(&disk, 20_000)).unwrap();
    assert!(engine.reader().needs_repair().unwrap());
    let received = transfer(&sound.reader().consistent_snapshot(), &engine.reader(), None);
    engine.install(received.unwrap()).unwrap();
    assert_eq!(format!("{:?}", answers(&engine)), format!("{:?}", answers(&sound)));

    drop(engine);
    assert!(!open(&disk, 20_000).reader().needs_repair().unwrap());
}

#[test]
fn a_history_without_its_database_is_refused_and_kept() {
    let disk = filled();
    disk.remove("state.redb").unwrap();
    let files = disk.list().unwrap();
    let storage = Storage::Disk(Arc::new(disk.clone()));
    assert!(matches!(
        Engine::open(EngineConfig { storage, ..config(&disk, 1) }),
        Err(Fault::Damaged(_))
    ));
    assert_eq!(disk.list().unwrap(), files);
}
