//! Tests of the parts that decide: which segments a point needs, what expires, where a leader goes
//! on, and where a replay stops.

use std::time::Duration;

use bytes::Bytes;
use store_engine::command::{self, Command, LeaseId, Put};
use store_engine::engine::{Engine, EngineConfig, Identity, Storage};

use super::buffer::{Buffer, Relation};
use super::catalog::{Catalog, Segment};
use super::claim::Claim;
use super::file::{self, Builder, Change};
use super::listing::Listed;
use super::names::{self, FileName, SegmentName};
use super::replay::Rebuilt;
use super::*;

/// In these tests entry, revision and second are the same number.
fn point(at: u64) -> Point {
    let revision = at.cast_signed();
    Point { entry: at, revision, time: Timestamp::from_second(revision).expect("a time") }
}

/// Segments like `2<1 S 10 12 - 16`: id and parent, `S` for a snapshot, the base, and the end of
/// each file. A dash is a missing file.
fn catalog(segments: &[&str]) -> Catalog {
    let segment = |text: &&str| {
        let mut words = text.split(' ').peekable();
        let ids = words.next().expect("an id").split('<').map(|id| id.parse().expect("a number"));
        let ids: Vec<u64> = ids.collect();
        let mut files = Vec::new();
        if words.next_if_eq(&"S").is_some() {
            files.extend([(FileName::Part(0), 1), (FileName::SnapshotEnd { parts: 1 }, 1)]);
        }
        let mut points = words.map(|word| word.parse().ok().map(point));
        let base = points.next().flatten().expect("a base");
        let changes = (0..).zip(points).filter_map(|(number, end)| Some((number, end?)));
        files.extend(changes.map(|(number, end)| (FileName::Changes { number, end }, 1)));
        let name = SegmentName { base, id: ids[0], parent: ids.get(1).copied() };
        Segment::new(name, ids[0].to_string(), &files)
    };
    Catalog::new(segments.iter().map(segment).collect())
}

fn route(segments: &[&str], target: Target) -> Result<Vec<u64>, String> {
    let catalog = catalog(segments);
    let route = select::route(&catalog, target).map_err(|error| error.to_string())?;
    Ok(route.into_iter().map(|nth| catalog.segments()[nth].name.id).collect())
}

#[test]
fn names_are_read_back_and_others_are_ignored() {
    let segment = SegmentName { base: point(7), id: u64::MAX, parent: Some(1) };
    assert_eq!(SegmentName::parse(&segment.to_string()), Some(segment));
    let changes = FileName::Changes { number: 10_000, end: point(9) };
    for file in [changes, FileName::Part(3), FileName::SnapshotEnd { parts: 4 }] {
        assert_eq!(FileName::parse(&file.to_string()), Some(file));
        assert_eq!(FileName::parse(&format!("{file}.copy")), None);
    }
    assert_eq!((FileName::parse("snapshot-1.zst"), SegmentName::parse("1-2-3-4-5")), (None, None));
    assert!(
        names::is_timeline(&names::timeline(point(7).time, None, 1))
            && !names::is_timeline("volumes")
    );
}

#[test]
fn no_changed_bit_of_a_file_changes_its_records() {
    let mut builder = Builder::new("a/b");
    builder.record(&[b"one ", b"record"]);
    let (file, records) = (builder.finish(), vec![Bytes::from("one record")]);
    assert_eq!(file::decode("a/b", &file), Ok(records.clone()));
    assert!(file::decode("a/c", &file).is_err());
    for bit in 0..file.len() * 8 {
        let mut damaged = file.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(!file::decode("a/b", &damaged).is_ok_and(|read| read != records), "bit {bit}");
        assert!(file::decode("a/b", &file[..bit / 8]).is_err());
    }
}

#[test]
fn a_route_begins_at_the_nearest_snapshot_and_passes_a_deposed_leader() {
    // The writer of 1 went on to 16 after its successor had begun at 12.
    let segments = ["1 S 10 12 16", "2<1 12 14 20", "3<2 S 20 22", "4<3 22 24"];
    assert_eq!(route(&segments, Target::Entry(24)), Ok(vec![3, 4]));
    assert_eq!(route(&segments, Target::Time(point(15).time)), Ok(vec![1, 2]));
    assert_eq!(route(&segments, Target::Entry(20)), Ok(vec![3]));
    // The snapshot may hold later entries with this revision.
    assert_eq!(route(&segments, Target::Revision(20)), Ok(vec![1, 2]));
    assert_eq!(route(&segments, Target::Revision(10)), Ok(vec![1]));
    assert_eq!(catalog(&segments).windows(), [(point(10), point(24))]);
    assert_eq!(catalog(&segments).problems(), [""; 0]);
}

#[test]
fn what_is_missing_is_named_with_the_last_point_before_it() {
    for (segments, target, problem, last) in [
        (&["1 S 10 12 - 16"][..], 16, "1/changes-0001-*.zst is missing", 12),
        (&["1 S 10 12", "2<1 14 16"], 16, "1/changes-0001-*.zst is missing", 12),
        (&["1 S 10 12", "2<1 14 16"], 13, "1/changes-0001-*.zst is missing", 12),
        (&["1 S 10 12", "3<2 14 16"], 16, "*-0000000000000002-*, which 3 continues", 12),
        (&["1 S 10 12", "2 14 16"], 16, "2/snapshot-end-*.zst is missing", 12),
        (&["1 S 10 12", "2 S 14 16"], 13, "has a gap", 12),
    ] {
        let error = route(segments, Target::Entry(target)).expect_err(problem);
        assert!(error.contains(problem) && error.ends_with(&point(last).to_string()), "{error}");
        assert_eq!(catalog(segments).problems().is_empty(), problem == "has a gap");
    }
    // A snapshot that was never finished is only a gap, once a later one is.
    assert_eq!(catalog(&["1 10 12", "2<1 12 14", "3<2 S 14"]).problems(), [""; 0]);
}

#[test]
fn changes_that_have_landed_in_an_emptied_place_are_no_problem_once_a_snapshot_follows() {
    assert_eq!(catalog(&["2<1 10 - - 14", "3<2 14 16", "4<3 S 16 18"]).problems(), [""; 0]);
    assert_eq!(catalog(&["2<1 10 - - 14"]).problems().len(), 2);
}

#[test]
fn the_oldest_chain_is_deleted_first_and_its_children_before_it() {
    let catalog = catalog(&["1 S 10 12", "2<1 12 20", "3<2 S 20 22", "4<3 22 24", "5<4 S 24 26"]);
    assert_eq!(retention::expired(&catalog, 99, 26), [1, 0, 3, 2]);
}

#[test]
fn a_time_after_the_last_change_is_restored_while_the_store_may_have_been_idle() {
    let silence_max = Duration::from_secs(100);
    let idle = Claim { time: 20_000_000, silence_max, last_urgent: Some(12), ..Claim::default() };
    let behind = Claim { last_urgent: Some(13), ..idle.clone() };
    let stopped = Claim { is_released: true, ..idle.clone() };
    let of_release_0_3 = Claim { time: idle.time, ..Claim::default() };
    for (case, claim, time, now, is_restored) in [
        ("idle", &idle, 120, 500, true),
        ("a heartbeat is missing", &idle, 121, 500, false),
        ("the future", &idle, 60, 59, false),
        ("an urgent change is missing", &behind, 15, 500, false),
        ("before the stop", &stopped, 20, 500, true),
        ("after the stop", &stopped, 21, 500, false),
        ("release 0.3", &of_release_0_3, 15, 500, false),
    ] {
        let mut timelines = vec![listed("a", "1 S 10 12", claim.clone())];
        listing::estimate_lives(&mut timelines, point(now).time);
        let chosen = select::timeline(timelines, None, Target::Time(point(time).time));
        assert_eq!(chosen.is_ok_and(|it| it.2 == Target::Entry(12)), is_restored, "{case}");
    }
}

#[test]
fn an_idle_timeline_gives_way_only_to_its_successor() {
    let silence_max = Duration::from_secs(100);
    let idle = Claim { time: 20_000_000, silence_max, last_urgent: Some(12), ..Claim::default() };
    let successor = Claim { supersedes: [("a".into(), idle.position(12))].into(), ..idle.clone() };
    let choose = |second: &Claim, time| {
        let mut timelines =
            vec![listed("a", "1 S 10 12", idle.clone()), listed("b", "2 S 50 70", second.clone())];
        listing::estimate_lives(&mut timelines, point(500).time);
        select::timeline(timelines, None, Target::Time(point(time).time)).ok().map(|it| it.0)
    };
    assert_eq!(choose(&successor, 40).as_deref(), Some("a"));
    assert_eq!(choose(&successor, 60).as_deref(), Some("b"));
    assert_eq!(choose(&idle, 60), None, "both clusters may have been alive");
}

fn listed(name: &str, segment: &str, claim: Claim) -> Listed {
    Listed {
        name: name.into(),
        catalog: catalog(&[segment]),
        claim: Some(claim),
        alive_until: None,
    }
}

#[test]
fn retention_keeps_what_its_window_and_the_last_good_chain_need() {
    let kept = |segments: &[&str], cutoff, written| {
        let catalog = catalog(segments);
        let needed = retention::needed(&catalog, cutoff, written);
        let kept = catalog.segments().iter().zip(needed).filter(|(_, is_needed)| *is_needed);
        kept.map(|(segment, _)| segment.name.id).collect::<Vec<_>>()
    };
    let segments = ["1 S 10 12", "2<1 12 20", "3<2 S 20 22", "4<3 22 24"];
    assert_eq!(kept(&segments, 19, 24), [1, 2, 3, 4]);
    assert_eq!(kept(&segments, 21, 24), [3, 4]);
    assert_eq!(kept(&segments, 99, 99), [3, 4]);
    // A deposed leader leaves its own chain and its successor's.
    assert_eq!(kept(&segments, 99, 12), [1, 2, 3, 4]);
    assert_eq!(kept(&["1 S 10 12", "2<1 S 12"], 99, 12), [2]);
    assert_eq!(kept(&["1 S 5 7", "2<1 S 7 12", "3 30 32"], 99, 32), [2, 3]);
}

#[test]
fn a_new_timeline_sorts_last_whatever_the_clock_says() {
    let ahead = names::timeline(point(1_000_000).time, None, u32::MAX);
    assert!(names::timeline(point(7).time, Some(&ahead), 0) > ahead);
}

#[test]
fn a_time_that_the_clock_has_passed_twice_is_refused() {
    let mut segments = catalog(&["1 S 10 12 90"]).segments().to_vec();
    let name = SegmentName { base: point(90), id: 2, parent: Some(1) };
    let end = Point { time: point(20).time, ..point(91) };
    segments.push(Segment::new(name, "2".into(), &[(FileName::Changes { number: 0, end }, 1)]));

    let catalog = Catalog::new(segments);
    let route = |second| select::route(&catalog, Target::Time(point(second).time));
    assert_eq!(route(12), Ok(vec![0]));
    assert!(route(25).expect_err("entry 91 is before it").to_string().contains("ambiguous"));
}

#[test]
fn only_files_that_retention_deletes_count_as_expired() {
    let problems = |newer: &[&str]| {
        let mut listed = catalog(&["1 S 10 12 14", "2<1 S 14 16"]);
        listed.mark_damaged(0, Some(point(10)), "missing".into());
        listed.without_expired(&catalog(newer)).problems().len()
    };
    assert_eq!((problems(&["2<1 S 14 16"]), problems(&["1 S 10", "2<1 S 14 16"])), (0, 0));
    assert_eq!((problems(&["1 S 10 - 14", "2<1 S 14 16"]), problems(&[])), (1, 1));
}

fn change(at: u64, commands: &'static str) -> Change {
    Change { at: point(at), commands: commands.into() }
}

#[test]
fn a_leader_continues_only_its_own_history_and_only_without_a_hole() {
    let mut buffer = Buffer::new(3 * 130);
    buffer.reset(Some(9), 9);
    (10..15).for_each(|at| buffer.push(change(at, "a")));
    assert_eq!(buffer.batch(11, 14), None, "it holds three entries");
    assert_eq!(buffer.batch(12, 13), Some(vec![change(12, "a"), change(13, "a")]));
    assert_eq!(buffer.batch(15, 14), Some(Vec::new()));
    for (end, last_changes, expected) in [
        (point(11), vec![change(11, "dropped here")], Relation::Continues),
        (point(14), vec![change(14, "a")], Relation::Continues),
        (point(10), vec![], Relation::Gap),
        (point(15), vec![], Relation::Diverges),
        (point(14), vec![change(13, "b"), change(14, "a")], Relation::Diverges),
        (Point { revision: 12, ..point(11) }, vec![], Relation::Diverges),
        (Point { revision: 99, ..point(5) }, vec![], Relation::Diverges),
    ] {
        assert_eq!(buffer.relation(end, &last_changes), expected, "{end}");
    }
}

#[test]
fn a_replay_stops_inside_an_entry_and_notices_another_outcome() {
    let put = Command::Put(Put { key: "k".into(), ..Put::default() });
    let grant = Command::LeaseGrant { id: LeaseId(1), ttl: 10 };
    let commands = Bytes::from(command::encode(&[put.clone(), put.clone(), grant, put]));
    let replay = |entry, revision, target| {
        let engine = Engine::open(EngineConfig::new(Storage::Memory, Identity::default()));
        let mut store = Rebuilt::new(engine.expect("in memory"), point(1));
        let at = Point { entry, revision, ..point(2) };
        store.apply(&[Change { at, commands: commands.clone() }], target, "file")?;
        let reader = store.engine.reader();
        Ok::<_, Error>((reader.view().revision().0, reader.leases().len()))
    };
    assert_eq!(replay(2, 4, Target::Revision(3)), Ok((3, 0)));
    assert_eq!(replay(2, 4, Target::Revision(4)), Ok((4, 1)));
    assert_eq!(replay(2, 4, Target::Time(point(1).time)), Ok((1, 0)));
    for (entry, revision, problem) in [(2, 5, "ends at revision 4"), (3, 4, "it lacks entry 2")] {
        let error = replay(entry, revision, Target::Newest).expect_err(problem).to_string();
        assert!(error.contains(problem), "{error}");
    }
}
