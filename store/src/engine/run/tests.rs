//! Runs against the memtables they were spilled from.

use std::collections::BTreeSet;

use super::*;
use crate::{
    command::{Event, EventKind, KeyValue, LeaseId, RevisionEvents},
    engine::counts::Counts,
    machine::{
        State,
        rows::{Links, Meta},
        size::ChangeMeta,
    },
    wal::{Disk as _, VolatileDisk},
};

const LIMITS: RunLimits = RunLimits { versions: 100, key_bytes: 10_000, bytes: 100_000 };

fn empty() -> Run {
    Run::new(VolatileDisk::default().create("run").expect("memory does not fail"), 1)
}

/// What is true at a revision, which is its log entry too; at first nothing is.
fn spill_state(revision: i64) -> SpillState {
    let applied = u64::try_from(revision).ok().filter(|index| *index > 0);
    let mut spill_state =
        SpillState::of(&State::default(), Counts::default(), applied, Bytes::new());
    spill_state.revision = Revision(revision.max(1));
    // Every spill touches one lease of its own and one that all touch.
    spill_state.touched.leases.insert(LeaseId(revision), Some((60, revision)));
    spill_state.touched.leases.insert(LeaseId(-1), Some((60, revision)));
    spill_state
}

/// Spills what came after one revision, up to another.
fn spill(run: &Run, part: &Memtable, after: i64, upto: i64) -> Run {
    run.with(part, Revision(upto), &spill_state::encode(&spill_state(upto), &spill_state(after)))
        .unwrap()
}

/// Makes a revision in all tables given: `changes` are keys with a value, or none for a tombstone.
fn revise(tables: &[&Memtable], main: i64, changes: &[(String, Option<String>)]) {
    let mut revised = RevisionEvents { revision: Revision(main), events: Vec::new(), bare: false };
    let mut traces = Vec::new();
    for (sub, (key, value)) in (0..).zip(changes) {
        let (at, prev) =
            (Version { main: Revision(main), sub }, Version { main: Revision(main - 1), sub: 0 });
        let links = Links { depth: 2, prev, jump: prev };
        let (create, version) = value.as_ref().map_or((0, 0), |_| (main - 1, 2));
        let lease = LeaseId(if value.is_some() { main % 3 } else { 0 });
        let meta = Meta { at, create: Revision(create), version, lease, links };
        let key = Bytes::copy_from_slice(key.as_bytes());
        let value = Bytes::from(value.clone().unwrap_or_default());
        for table in tables {
            table.insert(key.clone(), meta, value.clone());
        }
        let kind = if meta.is_tombstone() { EventKind::Delete } else { EventKind::Put };
        let kv = KeyValue { modified: at.main, ..meta.with(key, value) };
        revised.events.push(Event { kind, kv, prev: None });
        traces.push(ChangeMeta { links, dead: u64::from(sub) + main.unsigned_abs() });
    }
    let revised = Arc::new(revised);
    tables.iter().for_each(|table| table.push(revised.clone(), traces.clone()));
}

/// The same history as one memtable, and as a run of four spills.
fn both() -> (Memtable, Run) {
    let (whole, mut run, mut main) = (Memtable::default(), empty(), 2);
    for nth in 0..4_i64 {
        let before = if nth == 0 { 0 } else { main - 1 };
        let part = Memtable::default();
        for _ in 0..40 {
            // Few keys, so that most have versions in several spills, and one that is hot.
            let changes: Vec<_> = (0..=main % 3)
                .map(|nth| (main * 7 + nth * 5) % 23)
                .collect::<BTreeSet<_>>()
                .into_iter()
                .map(|n| {
                    let value = (n % 4 != 0 || main % 2 == 0).then(|| format!("{n} at {main}"));
                    (if n < 9 { "hot".into() } else { format!("key{n:02}") }, value)
                })
                .collect();
            let mut once = BTreeSet::new();
            let changes: Vec<_> =
                changes.into_iter().filter(|(key, _)| once.insert(key.clone())).collect();
            revise(&[&whole, &part], main, &changes);
            main += 1;
        }
        run = spill(&run, &part, before, main - 1);
        assert_eq!(run.is_full(LIMITS), run.len() >= 100, "after spill {nth}");
    }
    (whole, run)
}

fn ranges() -> Vec<KeyRange> {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    vec![
        KeyRange::From(Bytes::new()),
        KeyRange::Key(bytes("hot")),
        KeyRange::Key(bytes("nothing")),
        KeyRange::Span(bytes("hot"), bytes("key15")),
        KeyRange::Span(bytes("key15"), bytes("hot")),
        KeyRange::From(bytes("key20")),
    ]
}

#[test]
fn a_run_reads_as_its_memtables_did() {
    let (whole, run) = both();
    for at in (0..170).map(Revision) {
        for key in ["hot", "key10", "key22", "key99", ""] {
            let expected = whole.get(&Bytes::from(key), at);
            let found = run.get(key.as_bytes(), at).unwrap();
            assert_eq!(found.map(|found| (found.meta, found.value)), expected, "{key} at {at}");
        }
        for range in ranges() {
            let (mut expected, mut cursor) = (whole.cursor(&range, at), run.cursor(&range, at));
            let mut buffer = Vec::new();
            while let Some(key) = expected.key() {
                assert_eq!(cursor.key(), Some(&key[..]), "{range:?} at {at}");
                let row = cursor.read(&mut buffer).unwrap();
                let stored = expected.stored().unwrap();
                assert_eq!((row.meta, row.value), (stored.meta, &stored.value[..]));
                expected.advance();
                cursor.advance();
            }
            assert_eq!(cursor.key(), None, "{range:?} at {at}");
        }
    }
}

#[test]
fn a_run_tells_its_history() {
    let (whole, run) = both();
    let all = |run: &Run, from: i64, upto: i64| {
        let mut seen = Vec::new();
        let went_on = run.versions(Revision(from), Revision(upto), &mut |row| {
            seen.push((row.meta, row.dead, row.key.to_vec(), row.value.to_vec()));
            Ok(true)
        });
        assert!(went_on.unwrap());
        seen
    };
    let mut expected = Vec::new();
    for logged in whole.log.from(Revision(2), 1_000) {
        for (meta, dead, kv) in logged.versions() {
            let found = run.version(meta.at).unwrap().expect("it was spilled");
            assert_eq!((found.meta, found.value), (meta, kv.value.clone()));
            assert_eq!(whole.version(&kv.key, meta.at), Some(meta));
            expected.push((meta, dead, kv.key.to_vec(), kv.value.to_vec()));
        }
        let last = logged.traces.last().unwrap().dead;
        assert_eq!(run.dead(logged.revised.revision).unwrap(), Some(last));
    }
    assert_eq!(all(&run, 0, 1_000), expected);
    let (from, upto) = (60, 90);
    expected.retain(|(meta, ..)| (from..=upto).contains(&meta.at.main.0));
    assert_eq!(all(&run, from, upto), expected);
    assert!(run.version(Version { main: Revision(500), sub: 0 }).unwrap().is_none());
    assert_eq!(run.dead(Revision(500)).unwrap(), None);
}

/// Of each key the newest version, which is what `cur` keeps, tombstones included.
#[test]
fn a_run_tells_the_newest_of_each_key() {
    let (whole, run) = both();
    let mut newest = Vec::new();
    let pushed = run.newest(&mut |row| {
        newest.push((row.key.to_vec(), row.meta, row.value.to_vec()));
        Ok(())
    });
    pushed.unwrap();
    let mut cursor = whole.cursor(&KeyRange::all(), Revision(i64::MAX));
    let mut expected = Vec::new();
    while let (Some(key), Some(stored)) = (cursor.key(), cursor.stored()) {
        expected.push((key.to_vec(), stored.meta, stored.value.to_vec()));
        cursor.advance();
    }
    assert_eq!(newest, expected);
    assert!(newest.iter().any(|(_, meta, _)| meta.is_tombstone()));
}

/// A reader of a run is unaffected by later spills.
#[test]
fn a_run_does_not_change_while_its_successor_grows() {
    let (_, run) = both();
    let part = Memtable::default();
    revise(&[&part], 162, &[("hot".into(), Some("newer".into()))]);
    let grown = spill(&run, &part, 161, 162);
    let value = |run: &Run| run.get(b"hot", Revision(i64::MAX)).unwrap().unwrap().value;
    assert_eq!(value(&grown), "newer");
    assert_ne!(value(&run), "newer");
    assert!(run.version(Version { main: Revision(162), sub: 0 }).unwrap().is_none());
}

#[test]
fn a_short_file_is_told() {
    let (_, run) = both();
    run.file.set_size(10).unwrap();
    assert!(matches!(run.get(b"hot", Revision(i64::MAX)), Err(Fault::Damaged(_))));
}

fn load(run: &Run) -> Result<Option<Loaded>, Fault> {
    Run::load(Arc::clone(&run.file), run.number, &spill_state(0))
}

fn history(run: &Run) -> Vec<(Meta, u64, Vec<u8>, Vec<u8>)> {
    let mut seen = Vec::new();
    let all = run.versions(Revision(0), Revision(i64::MAX), &mut |row| {
        seen.push((row.meta, row.dead, row.key.to_vec(), row.value.to_vec()));
        Ok(true)
    });
    assert!(all.unwrap());
    seen
}

#[test]
fn a_run_is_read_back_as_it_was() {
    let (whole, run) = both();
    let loaded = load(&run).unwrap().expect("four spills are there");
    assert_eq!((loaded.after, loaded.is_torn), (None, false));
    assert_eq!(
        (loaded.spill_state.applied, loaded.spill_state.revision),
        (Some(161), Revision(161))
    );
    let leases = loaded.spill_state.touched.leases;
    assert_eq!(leases.keys().map(|id| id.0).collect::<Vec<_>>(), [-1, 41, 81, 121, 161]);
    assert_eq!(leases[&LeaseId(-1)], Some((60, 161)), "the last of all spills");
    let loaded = loaded.run;
    assert_eq!(loaded.by_key.version_refs(), run.by_key.version_refs());
    assert_eq!(history(&loaded), history(&run));
    assert_eq!((loaded.end, loaded.key_bytes), (run.end, run.key_bytes));
    for key in ["hot", "key10", "key22", "key99", ""] {
        let found = loaded.get(key.as_bytes(), Revision(i64::MAX)).unwrap();
        let expected = whole.get(&Bytes::from(key), Revision(i64::MAX));
        assert_eq!(found.map(|found| (found.meta, found.value)), expected, "{key}");
    }
    // It goes on where it was.
    let part = Memtable::default();
    revise(&[&part], 162, &[("hot".into(), Some("newer".into()))]);
    let grown = spill(&loaded, &part, 161, 162);
    assert_eq!(load(&grown).unwrap().unwrap().run.len(), run.len() + 1);
}

/// Wherever a write was interrupted, all spills before it are there and nothing of it.
#[test]
fn half_a_spill_was_never_there() {
    let (_, run) = both();
    let part = Memtable::default();
    revise(&[&part], 162, &[("hot".into(), Some("newer".into())), ("key00".into(), None)]);
    let grown = spill(&run, &part, 161, 162);
    let size = usize::try_from(grown.end).unwrap();
    let mut image = vec![0; size];
    assert_eq!(grown.file.read_at(0, &mut image).unwrap(), size);
    let at = |bytes: &[u8]| {
        let changed = empty();
        changed.file.write_at(0, bytes).unwrap();
        load(&changed).unwrap().expect("four spills are whole")
    };
    for end in usize::try_from(run.end).unwrap()..size {
        let cut_short = at(&image[..end]);
        assert_eq!(cut_short.is_torn, end > usize::try_from(run.end).unwrap());
        assert_eq!((cut_short.run.len(), cut_short.run.end), (run.len(), run.end));
        let mut changed = image.clone();
        changed[end] ^= 0x40;
        let changed = at(&changed);
        assert!(changed.is_torn);
        assert_eq!((changed.run.len(), changed.spill_state.applied), (run.len(), Some(161)));
        // What is left of it goes, and the next spill takes its place.
        changed.run.settle().unwrap();
        assert_eq!(changed.run.file.size().unwrap(), run.end);
        let again = load(&spill(&changed.run, &part, 161, 162)).unwrap().unwrap();
        assert_eq!((again.run.len(), again.is_torn), (grown.len(), false));
    }
}

/// A spill is begun when the one before is on the disk.
#[test]
fn damage_before_a_whole_spill_is_no_torn_end() {
    let (_, run) = both();
    let ends = (0..run.end).filter(|at| {
        let mut magic = [0; 8];
        run.file.read_at(*at, &mut magic).unwrap() == 8 && magic == *b"store.r1"
    });
    let starts: Vec<u64> = ends.collect();
    assert_eq!(starts.len(), 4);
    for (nth, start) in starts.iter().enumerate() {
        let (_, run) = both();
        run.file.write_at(start + 60, b"damage").unwrap();
        match load(&run) {
            Err(Fault::Damaged(_)) => assert!(nth < 3),
            Ok(Some(loaded)) => assert!(nth == 3 && loaded.is_torn),
            _ => panic!("three spills are whole"),
        }
    }
}

#[test]
fn spills_that_do_not_follow_each_other_are_refused() {
    let (_, run) = both();
    let part = Memtable::default();
    revise(&[&part], 170, &[("hot".into(), None)]);
    assert!(matches!(load(&spill(&run, &part, 160, 170)), Err(Fault::Damaged(_))));
    let (_, run) = both();
    let part = Memtable::default();
    revise(&[&part], 90, &[("hot".into(), None)]);
    assert!(matches!(load(&spill(&run, &part, 161, 170)), Err(Fault::Damaged(_))));
    let part = Memtable::default();
    assert!(load(&empty()).unwrap().is_none());
    // Nothing but a lease has changed.
    let loaded = load(&spill(&empty(), &part, 0, 7)).unwrap().unwrap();
    assert_eq!((loaded.run.len(), loaded.spill_state.touched.leases.len()), (0, 2));
}

fn push_tombstone(writer: &mut Writer<'_>, main: i64) {
    let meta = Meta { at: Version { main: Revision(main), sub: 0 }, ..Meta::default() };
    writer.push(&meta, 0, &KeyValue::default()).unwrap();
}

#[test]
fn too_many_blocks_are_refused() {
    let (run, mut end) = (empty(), 0);
    let upto = 2 + i64::try_from(VersionRef::BLOCKS_MAX).unwrap();
    for main in 2..=upto {
        let mut writer = Writer::new(&*run.file, end);
        push_tombstone(&mut writer, main);
        end = writer.finish(&[]).unwrap().1;
    }
    let state = spill_state::encode(&spill_state(upto), &spill_state(0));
    Writer::new(&*run.file, end).finish(&state).unwrap();
    assert!(matches!(load(&run), Err(Fault::Damaged(_))));
}
