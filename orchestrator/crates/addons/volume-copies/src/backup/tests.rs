//! What is due, and what `status` says, for the same facts.

use jiff::Timestamp;

use api::Key;
use api::schedule::Schedule;
use backup_state::catalog::retention::Retention;
use backup_state::catalog::{Content, Entry, Files, Heartbeat, Origin};

use crate::backup::coverage::{Coverage, Finding, Health, Subject};
use crate::backup::damage::Vanished;
use crate::backup::plan::{Outcome, Planner};
use crate::backup::volume::Volume;
use crate::backup::{Facts, Policy};

fn at(minute: i64) -> Timestamp {
    Timestamp::from_second(minute * 60).unwrap()
}

fn hourly() -> Option<Schedule> {
    Schedule::parse("@hourly", jiff::tz::TimeZone::UTC).ok()
}

/// A volume in each of these namespaces, created at minute 0 and named by its position.
fn cluster(namespaces: &[&str]) -> Facts {
    let volumes = namespaces.iter().enumerate().map(|(nth, namespace)| Volume {
        name: nth.to_string(),
        claim: Some(Key::namespaced(*namespace, "db")),
        ..crate::backup::volume::tests::volume("Delete", Some(("1", serde_json::json!({}))))
    });
    let heartbeat = Heartbeat { timeline: "own".into(), ..Heartbeat::default() };
    Facts { heartbeat: Some(heartbeat), volumes: volumes.collect(), ..Facts::default() }
}

/// Lists a version of the first volume, by a master whose clock shows `minute`.
fn save(facts: &mut Facts, minute: i64) {
    let files = Files {
        volume: "0".into(),
        source: facts.volumes[0].directory.clone(),
        ..Files::default()
    };
    let entry = Entry::new("own", Origin::Request, at(minute), Content::Files(files));
    facts.entries.push(Entry { sequence: facts.entries.len() as u64, ..entry });
}

fn due(planner: &mut Planner, facts: &Facts, minute: i64) -> Option<Origin> {
    planner.observe(facts, "own", at(minute));
    let job = planner.start(hourly().as_ref(), at(minute)).pop()?;
    planner.finish(&job, &Outcome::Busy, at(minute));
    Some(job.origin)
}

fn health(facts: &mut Facts, minute: i64) -> Health {
    health_of(Subject::Volumes, facts, minute)
}

fn health_of(subject: Subject, facts: &mut Facts, minute: i64) -> Health {
    worst_finding(subject, facts, minute).health
}

fn worst_finding(subject: Subject, facts: &mut Facts, minute: i64) -> Finding {
    facts.heartbeat.as_mut().unwrap().age = minute.unsigned_abs() * 60;
    let policy = Policy {
        is_continuous: true,
        has_volumes: true,
        is_place_shared: true,
        snapshot_schedule: None,
        volume_schedule: hourly(),
        retention: Retention::default(),
    };
    let coverage =
        Coverage { place: "/b/", policy: &policy, facts, reports: &[].into(), now: at(minute) };
    let findings = coverage.findings().into_iter().filter(|it| it.subject == subject);
    findings.min_by_key(|it| it.health).unwrap()
}

#[test]
fn a_loss_of_the_past_is_a_warning_and_one_of_the_newest_snapshot_a_problem() {
    type Change = fn(&mut Facts);
    let emptied: Change = |it| it.vanished = Some(Vanished { second: 0, age: 0 });
    let cases: [(Change, Subject, i64, Health); 6] = [
        (|_| (), Subject::Objects, 2, Health::Ok),
        (|it| it.entries[0].missing_since = Some(0), Subject::Volumes, 2, Health::Warning),
        (|it| it.entries[2].missing_since = Some(0), Subject::Objects, 2, Health::Warning),
        (|it| it.entries[3].missing_since = Some(0), Subject::Objects, 2, Health::Problem),
        (emptied, Subject::Objects, 2, Health::Warning),
        (emptied, Subject::Objects, 25 * 60, Health::Ok),
    ];
    for (nth, (change, subject, minute, expected)) in cases.into_iter().enumerate() {
        let mut facts = cluster(&["a"]);
        save(&mut facts, 0);
        save(&mut facts, 1);
        for sequence in [2, 3] {
            let content = Content::Snapshot(Default::default());
            let snapshot = Entry::new("own", Origin::Snapshot, at(1), content);
            facts.entries.push(Entry { sequence, ..snapshot });
        }
        change(&mut facts);
        assert_eq!(health_of(subject, &mut facts, minute), expected, "case {nth}");
    }
}

#[test]
fn a_new_volume_is_saved_after_a_minute_and_a_problem_after_ten() {
    let mut facts = cluster(&["a"]);
    let mut planner = Planner::default();
    assert_eq!([0, 1].map(|it| due(&mut planner, &facts, it)), [None, Some(Origin::Automatic)]);
    assert_eq!([10, 11].map(|it| health(&mut facts, it)), [Health::Warning, Health::Problem]);
}

#[test]
fn a_volume_from_the_trash_shows_its_former_backup_and_is_saved_as_a_new_one() {
    let mut facts = cluster(&["a"]);
    save(&mut facts, 0);
    let volume = &mut facts.volumes[0];
    (volume.name, volume.former, volume.created) = ("new".into(), Some("0".into()), at(600));

    let mut planner = Planner::default();
    let jobs = [600, 601].map(|it| due(&mut planner, &facts, it));
    assert_eq!(jobs, [None, Some(Origin::Automatic)]);
    let Finding { health: at_first, text, .. } = worst_finding(Subject::Volumes, &mut facts, 601);
    assert!(text.contains("saved as of") && text.contains("from the trash"), "{text}");
    assert_eq!([at_first, health(&mut facts, 611)], [Health::Warning, Health::Problem]);
}

#[test]
fn a_version_from_the_future_neither_repeats_nor_stops_the_schedule() {
    let mut facts = cluster(&["a"]);
    let mut planner = Planner::default();
    due(&mut planner, &facts, 0);
    save(&mut facts, 5000);
    assert_eq!(
        [2, 59, 60].map(|it| due(&mut planner, &facts, it)),
        [None, None, Some(Origin::Schedule)]
    );
    assert_eq!(health(&mut facts, 122), Health::Problem);
}

#[test]
fn a_version_that_a_jump_of_the_clock_makes_overdue_is_replaced_once() {
    let mut facts = cluster(&["a"]);
    let mut planner = Planner::default();
    due(&mut planner, &facts, 0);
    save(&mut facts, 0);
    assert_eq!(health(&mut facts, 6000), Health::Problem);
    assert_eq!(due(&mut planner, &facts, 6000), Some(Origin::Schedule));

    save(&mut facts, 6000);
    assert_eq!(due(&mut planner, &facts, 6001), None);
}

#[test]
fn a_version_that_no_longer_stands_for_its_volume_is_replaced_at_once() {
    type Change = fn(&mut Facts);
    let cases: [(Change, bool, Health); 6] = [
        (|_| (), false, Health::Ok),
        (|it| it.entries[1].timeline = "parent".into(), true, Health::Warning),
        (|it| it.entries[1].missing_since = Some(0), true, Health::Problem),
        (|it| it.volumes[0].directory = "restored".into(), true, Health::Warning),
        (|it| it.volumes[0].failure = Some((at(1), "no room".into())), true, Health::Problem),
        (|it| it.volumes[0].is_in_transfer = true, false, Health::Warning),
    ];
    for (nth, (change, is_due, expected)) in cases.into_iter().enumerate() {
        let mut facts = cluster(&["a"]);
        save(&mut facts, 0);
        save(&mut facts, 1);
        change(&mut facts);
        assert_eq!(due(&mut Planner::default(), &facts, 2).is_some(), is_due, "case {nth}");
        assert_eq!(health(&mut facts, 2), expected, "case {nth}");
    }
}

#[test]
fn a_volume_that_a_scheduled_snapshot_has_passed_by_is_saved() {
    let mut facts = cluster(&["a"]);
    save(&mut facts, 58);
    let mut planner = Planner::default();
    let jobs = [60, 61].map(|minute| {
        planner.observe(&facts, "own", at(minute));
        planner.want_for_missed_turns(&hourly().unwrap(), at(minute));
        planner.start(None, at(minute)).len()
    });
    assert_eq!(jobs, [0, 1]);
}

#[test]
fn hanging_backups_of_one_namespace_leave_slots_for_another() {
    let mut planner = Planner::default();
    planner.observe(&cluster(&["a"; 20]), "own", at(1));
    assert_eq!(planner.start(None, at(1)).len(), 4);

    planner.observe(&cluster(&[&["a"; 20][..], &["b"]].concat()), "own", at(2));
    assert_eq!(
        Vec::from_iter(planner.start(None, at(2)).into_iter().map(|job| job.names)),
        [["20"]]
    );
}

/// Four volumes whose claims are named as they are. Each word of `pods` is the claims of one pod.
fn workload(pods: &str) -> Facts {
    let mut facts = cluster(&["a"; 4]);
    for volume in &mut facts.volumes {
        volume.claim = Some(Key::namespaced("a", &volume.name));
    }
    let claims =
        |pod: &str| pod.chars().map(|name| Key::namespaced("a", name.to_string())).collect();
    facts.claims_of_pods = pods.split_whitespace().map(claims).collect();
    facts
}

/// Lists a version of each of the volumes in `names`, as one set or without one.
fn save_all(facts: &mut Facts, names: &str, is_set: bool) {
    let set = is_set.then(|| facts.entries.len().to_string());
    for name in names.chars() {
        let files = Files {
            volume: name.to_string(),
            source: facts.volumes[0].directory.clone(),
            set: set.clone(),
            set_size: names.len().try_into().unwrap(),
            ..Files::default()
        };
        let entry = Entry::new("own", Origin::Request, at(1), Content::Files(files));
        facts.entries.push(Entry { sequence: facts.entries.len() as u64, ..entry });
    }
}

/// The sets that are due at minute 2, each as one word.
fn due_sets(facts: &Facts) -> String {
    let mut planner = Planner::default();
    planner.observe(facts, "own", at(2));
    let jobs = planner.start(hourly().as_ref(), at(2));
    assert_eq!(planner.start(hourly().as_ref(), at(2)), []);
    jobs.iter().map(|job| job.names.concat()).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_claims_of_pods_that_share_one_are_one_job() {
    type Change = fn(&mut Facts);
    let cases: [(&str, Change, &str); 6] = [
        ("", |_| (), "0 1 2 3"),
        ("10 23", |_| (), "01 23"),
        ("03 31 2", |_| (), "013 2"),
        ("03 31 2", |it| it.volumes[3].is_excluded = true, "0 1 2"),
        ("01", |it| it.volumes[1].node = "other".into(), "0 1 2 3"),
        ("01", |it| it.volumes[1].is_in_transfer = true, "2 3"),
    ];
    for (pods, change, expected) in cases {
        let mut facts = workload(pods);
        change(&mut facts);
        assert_eq!(due_sets(&facts), expected, "{pods}");
    }
}

#[test]
fn a_set_outlasts_its_pod_until_another_pod_takes_a_part_of_it() {
    for (pods, expected) in [("", "01"), ("0", "0")] {
        let mut facts = workload(pods);
        for names in ["01", "2", "3"] {
            save_all(&mut facts, names, true);
        }
        facts.volumes[0].failure = Some((at(1), "no room".into()));
        assert_eq!(due_sets(&facts), expected);
    }
}

#[test]
fn claims_of_one_pod_count_as_saved_only_by_one_whole_set() {
    type Change = fn(&mut Facts);
    let cases: [(Change, &str, Health); 5] = [
        (|_| (), "", Health::Ok),
        (|it| save_all(it, "1", true), "0123", Health::Warning),
        // A node of release 0.3.0 would make the same versions again.
        (|it| save_all(it, "0123", false), "", Health::Warning),
        (|it| it.entries.truncate(3), "0123", Health::Warning),
        (|it| it.entries[3].missing_since = Some(0), "0123", Health::Problem),
    ];
    for (nth, (change, due, expected)) in cases.into_iter().enumerate() {
        let mut facts = workload("0123");
        save_all(&mut facts, "0123", true);
        change(&mut facts);
        assert_eq!(due_sets(&facts), due, "case {nth}");
        assert_eq!(health(&mut facts, 2), expected, "case {nth}");
    }
}

#[test]
fn a_volume_shows_the_time_of_a_set_that_can_be_restored() {
    let time = |minute| Some(api::time::seconds(at(minute)));
    let wrong = |facts: &Facts| -> Vec<_> {
        let wrong = facts.wrong_last_backups().into_iter();
        wrong.map(|(volume, actual)| (volume.name.clone(), actual)).collect()
    };
    let mut facts = workload("01");
    save_all(&mut facts, "01", true);
    save_all(&mut facts, "01", true);
    for entry in &mut facts.entries[2..] {
        entry.time = at(2);
    }
    facts.volumes[0].last_backup = time(2);
    assert_eq!(wrong(&facts), [("1".to_owned(), time(2))]);

    // The other time is of another master's catalog.
    facts.volumes[1].last_backup = time(3);
    facts.entries[3].missing_since = Some(0);
    assert_eq!(wrong(&facts), [("0".to_owned(), time(1))]);

    facts.entries[1].missing_since = Some(0);
    assert_eq!(wrong(&facts), [("0".to_owned(), None)]);
}
