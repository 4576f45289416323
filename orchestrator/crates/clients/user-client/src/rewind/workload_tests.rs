//! The steps that bring back a whole workload: its claims, its pods and Helm's records.

use api::volume_requests;
use jiff::Timestamp;
use object_model::Object;
use object_model::storage::{
    BOUND_BY_CONTROLLER, LOCAL_PATH_NODE, LOCAL_PATH_PROVISIONER, PROVISIONED_BY,
};
use serde_json::{Value, json};

use crate::rewind::claims::{
    BACKUP_ENABLED, LAST_BACKUP, REQUEST_STATUS, REWOUND_TO, choose_sources,
};
use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::releases::{Change, Operation, is_applied, operation};
use crate::rewind::replace::HOLD;
use crate::rewind::scope::Part;
use crate::rewind::tests::{owned_by, shop, summary, versions};
use crate::rewind::trash::Files;
use crate::rewind::{Baseline, Step, records, steps};

#[test]
fn the_annotations_are_those_of_the_masters() {
    assert_eq!(LAST_BACKUP, volume_requests::LAST_BACKUP);
    assert_eq!(BACKUP_ENABLED, volume_requests::BACKUP_ENABLED);
    assert_eq!(REQUEST_STATUS, volume_requests::STATUS);
}

/// A claim and its volumes. `story` has words for what has become of it.
fn claim(name: &str, story: &str) -> Vec<Versions> {
    let has = |word| story.split(' ').any(|own| own == word);
    let object = |uid: &str, volume: &str| {
        let annotations =
            json!({BOUND_BY_CONTROLLER: "yes", BACKUP_ENABLED: (!has("excluded")).to_string()});
        json!({"metadata": {"uid": uid, "annotations": annotations}, "spec": {"volumeName": volume}})
    };
    let provisioner = if has("foreign") { "other" } else { LOCAL_PATH_PROVISIONER };
    let mut volume =
        json!({"metadata": {"annotations": {PROVISIONED_BY: provisioner, LOCAL_PATH_NODE: "n"}}});
    if !has("unsaved") {
        volume["metadata"]["annotations"][LAST_BACKUP] = "2026-01-01T00:00:00Z".into();
    }

    let new_volume = format!("new-{name}");
    let mut live = match story.split(' ').next() {
        Some("deleted") => Value::Null,
        Some("remade") => object("new", &new_volume),
        Some("waiting") => object("new", &format!("pvc-restored-{name}-1")),
        _ => object(name, name),
    };
    if has("undeleted") {
        live["spec"]["dataSourceRef"] = json!({"name": name});
        live["metadata"]["annotations"][REWOUND_TO] = Timestamp::default().to_string().into();
    }
    if has("cloned") {
        live["spec"]["dataSource"] = json!({"name": "snapshot"});
    }

    let mut claim = versions("PersistentVolumeClaim", name, object(name, name), live);
    claim.data = has("trash").then(|| Data::Trash(Files(json!({"claim": {"uid": name}}))));
    claim.part = if has("named") { Part::Named } else { Part::Selected };
    vec![
        claim,
        versions("PersistentVolume", name, volume.clone(), Value::Null),
        versions("PersistentVolume", &new_volume, Value::Null, volume),
    ]
}

/// The pod `db` with the claims `data` and `log`.
fn database(data: &str, log: &str) -> Contents {
    let mut pod = owned_by("StatefulSet", "set", true);
    let volumes = ["data", "log"].map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
    pod["spec"] = json!({"volumes": volumes});

    let mut contents = shop([versions("Pod", "db", pod.clone(), pod)]);
    contents.objects.extend(claim("data", data).into_iter().chain(claim("log", log)));
    contents.can_restore = true;
    contents
}

/// As [`summary`], with a star for each step that needs a backup.
fn with_sources(contents: &mut Contents) -> String {
    choose_sources(contents);
    let words: Vec<String> = steps(contents)
        .iter()
        .map(|step| {
            let star = if step.needs_backup() { "*" } else { "" };
            format!("{:?} {}{star}", step.action, step.versions.name)
        })
        .collect();
    words.join(", ")
}

#[test]
fn lost_claims_always_return_and_existing_ones_only_if_asked() {
    for (data, log, with_volumes, expected) in [
        ("kept", "kept", false, ""),
        ("kept", "kept", true, "Restore data*, Restore log*"),
        ("kept named", "kept", false, "Restore data*, Restore log*"),
        ("kept", "kept excluded", true, "Restore data*, Leave log"),
        ("deleted trash named", "kept", false, "Create data"),
        ("remade undeleted named", "kept", false, ""),
        ("remade undeleted named", "kept", true, "Restore data*, Restore log*"),
        ("deleted named", "kept", false, "Create data*, Restore log*"),
        ("deleted", "kept", false, "Create data*"),
        ("deleted trash", "deleted trash", false, "Create data, Create log"),
        ("deleted trash", "deleted trash unsaved", true, "Create data*, Create log*"),
        (
            "remade trash excluded",
            "deleted trash excluded",
            true,
            "Replace data, Create log, Replace db",
        ),
        ("deleted trash", "deleted", false, "Create data*, Create log*"),
        ("deleted trash", "deleted excluded unsaved", false, "Create data, Create log"),
        ("deleted foreign", "kept", false, "Leave data"),
        ("remade trash", "kept", false, "Replace data, Replace db"),
        ("remade", "remade trash", false, "Replace data*, Replace log*, Replace db"),
        ("remade unsaved", "kept", false, "Leave data"),
        ("remade unsaved", "kept", true, "Restore data*, Restore log*"),
        ("remade cloned", "kept", false, ""),
        ("remade trash foreign", "kept", false, "Leave data"),
        ("waiting", "kept", false, "Restore data*"),
    ] {
        let mut contents = Contents { with_volumes, ..database(data, log) };
        assert_eq!(with_sources(&mut contents), expected, "{data}; {log}; {with_volumes}");
        assert!(steps(&contents).iter().all(|step| step.is_write() || step.remedy.is_some()));
    }
}

#[test]
fn a_claim_is_not_replaced_if_that_could_not_be_undone() {
    let remade = || database("remade", "kept");
    let mut with_bare_pod = remade();
    with_bare_pod.objects[0].live.as_mut().expect("it runs").remove("/metadata/ownerReferences");

    for mut contents in [
        with_bare_pod,
        Contents { may_be_other_team: true, ..remade() },
        Contents { can_restore: false, ..remade() },
    ] {
        assert_eq!(with_sources(&mut contents), "Leave data");
    }
}

#[test]
fn a_claim_lacks_its_files_if_they_are_lost_or_a_backup_is_out_of_reach() {
    for (data, can_restore, expected) in [
        ("kept", true, false),
        ("kept", false, true),
        ("kept excluded", true, false),
        ("kept excluded named", true, true),
        ("deleted foreign", true, true),
    ] {
        let mut contents = Contents { with_volumes: true, can_restore, ..database(data, "kept") };
        choose_sources(&mut contents);
        assert_eq!(steps(&contents).iter().any(Step::lacks_files), expected, "{data}");
    }
}

#[test]
fn a_backup_beside_later_files_gets_a_warning() {
    let mut contents = database("deleted", "kept");
    choose_sources(&mut contents);
    let reason = steps(&contents)[0].reason.clone().unwrap_or_default();
    assert!(reason.contains("(2026-01-01T00:00:00Z)") && reason.contains("use log"), "{reason}");
}

#[test]
fn a_rotated_password_goes_back_with_the_files() {
    for (with_volumes, story, expected) in [
        (false, "kept", "Leave key"),
        (true, "kept", "Update key"),
        (true, "kept foreign", "Leave key"),
    ] {
        let [past, live] = ["old", "new"].map(|password| {
            let mut secret = owned_by("Database", "db", true);
            secret["data"] = json!({"password": password});
            secret
        });
        let mut contents = Contents { with_volumes, ..database(story, story) };
        contents.objects.push(versions("Secret", "key", past, live));
        let steps = with_sources(&mut contents);
        assert!(steps.ends_with(expected), "{steps}");
    }
}

#[test]
fn the_next_rewind_releases_a_pod_that_was_left_stopped() {
    let mut contents = database("kept", "kept");
    contents.objects[0].live.as_mut().expect("it exists").add_finalizer(HOLD);
    assert_eq!(with_sources(&mut contents), "Replace db");
}

#[test]
fn a_pod_that_holds_up_its_stateful_set_is_replaced() {
    let set = |image: &str| json!({"spec": {"template": {"image": image}}, "status": {"updateRevision": image}});
    let pod = |image: &str, ready: &str| {
        let mut pod = owned_by("StatefulSet", "db", true);
        pod["metadata"]["uid"] = image.into();
        pod["metadata"]["labels"] = json!({"controller-revision-hash": image});
        pod["status"] = json!({"conditions": [{"type": "Ready", "status": ready}]});
        pod
    };

    for (template, image, ready, expected) in [
        ("bad", "bad", "False", "Update db, Replace db-0"),
        ("bad", "bad", "True", "Update db"),
        ("bad", "good", "False", "Update db"),
        ("good", "bad", "False", "Replace db-0"),
        ("good", "good", "False", ""),
    ] {
        let contents = shop([
            versions("apps/StatefulSet", "db", set("good"), set(template)),
            versions("Pod", "db-0", pod("good", "True"), pod(image, ready)),
        ]);
        assert_eq!(summary(&contents), expected, "{template} {image} {ready}");
    }
}

/// Helm's record of a revision. `state` is its status and its manifest, or empty for no record.
fn record(revision: usize, state: &str) -> Value {
    let Some((status, manifest)) = state.split_once(' ') else { return Value::Null };
    let labels =
        json!({"owner": "helm", "name": "web", "version": revision.to_string(), "status": status});
    let object =
        json!({"kind": "Secret", "type": "helm.sh/release.v1", "metadata": {"labels": labels}});
    let mut object = Object::from_value(object).expect("an object");
    let payload = json!({
        "version": revision, "info": {"status": status}, "manifest": manifest,
        "hooks": [{"kind": "Job", "name": "migrate"}],
    });
    records::encode(&mut object, &payload).expect("it is JSON");
    object.into_value()
}

fn release(past: &[&str], live: &[&str]) -> Contents {
    let one = |index: usize| {
        let [past, live] = [past, live].map(|all| record(index + 1, all.get(index).unwrap_or(&"")));
        let name = format!("sh.helm.release.v1.web.v{}", index + 1);
        versions("Secret", &name, past, live)
    };
    shop((0..past.len().max(live.len())).map(one).collect::<Vec<_>>())
}

#[test]
fn a_release_gets_a_new_revision_as_by_a_rollback() {
    let cases: [(&[&str], &[&str], &str); 8] = [
        (&["deployed a"], &["deployed a"], ""),
        (&["deployed a"], &["superseded a", "deployed b"], "2 superseded b, 3 deployed a"),
        (&["deployed a"], &["deployed a", "failed b"], "1 superseded a, 3 deployed a"),
        (&["deployed a"], &["", "pending-upgrade b"], "3 deployed a"),
        (&["deployed a"], &["superseded a", "superseded b", "deployed a"], ""),
        (&["superseded a", "deployed b"], &[], "1 superseded a, 2 deployed b"),
        (&["pending-install a"], &["deployed a"], "1 superseded a, 2 failed a"),
        (&[], &["deployed a"], "deleted"),
    ];
    for (past, live, expected) in cases {
        let mut contents = release(past, live);
        records::continue_releases(&mut contents);

        let mut written = Vec::new();
        for step in steps(&contents) {
            let Some(record) = step.desired(step.versions.live.as_ref()) else {
                written.push("deleted".to_owned());
                continue;
            };
            let payload = records::decode(&record).expect("Helm can read it");
            let status = record.label("status").unwrap_or_default();
            assert_eq!(payload["info"]["status"], status);
            assert!(record.name().ends_with(&format!(".v{}", payload["version"])));
            let manifest = payload["manifest"].as_str().unwrap_or_default();
            written.push(format!("{} {status} {manifest}", payload["version"]));
        }
        assert_eq!(written.join(", "), expected, "{past:?} {live:?}");
    }
}

#[test]
fn the_job_of_a_later_hook_is_deleted_and_an_earlier_one_does_not_run_again() {
    let job = |uid: &str| match uid {
        "" => Value::Null,
        _ => json!({"metadata": {"uid": uid, "annotations": {"helm.sh/hook": "pre-upgrade"}}}),
    };
    for (past, live, expected) in
        [("", "2", "Delete migrate"), ("1", "2", "Delete migrate"), ("1", "", ""), ("1", "1", "")]
    {
        let mut contents = release(&["deployed a"], &["deployed a"]);
        let hook = versions("batch/Job", "migrate", job(past), job(live));
        contents.objects.push(Versions { part: Part::Unrelated, ..hook });
        records::select_hooks(&mut contents);
        assert_eq!(summary(&contents), expected, "{past:?} {live:?}");
    }
}

#[test]
fn an_operation_has_a_finished_state_before_it_and_after_its_success() {
    let second = |second: i64| Timestamp::from_second(second).expect("a time");
    let around = |statuses: &[&str], revision| {
        let change = |(to, time): (&&str, i64)| Change { time: second(time), to: (*to).to_owned() };
        let changes: Vec<Change> = statuses.iter().zip([10, 20]).map(change).collect();
        let Operation { before, end } = operation(&changes, second(15), revision);
        [before, end].map(|time| time.map(Timestamp::as_microsecond))
    };
    assert_eq!(around(&["ADDED", "deployed"], 2), [Some(9_999_999), Some(20_000_000)]);
    assert_eq!(around(&["ADDED", "failed"], 2), [Some(9_999_999), None]);
    assert_eq!(around(&["uninstalling", "uninstalled"], 1), [Some(9_999_999), None]);
    assert_eq!(around(&["ADDED", "failed"], 1), [None, None]);
    assert_eq!(around(&[], 2), [None, None]);
}

#[test]
fn an_operation_is_applied_once_only_statuses_and_records_change() {
    let web = |past: Value| versions("apps/Deployment", "web", past, json!({}));
    let mut contents = release(&["pending-upgrade a"], &["deployed a"]);
    contents.objects.push(web(json!({"spec": 1})));

    for (end, expected) in
        [(json!({"spec": 1, "status": 1}), true), (json!({"spec": 2}), false), (Value::Null, false)]
    {
        let mut objects = release(&["deployed a"], &["deployed a"]).objects;
        objects.push(web(end));
        assert_eq!(is_applied(&contents, &objects), expected);
    }
}

#[test]
fn a_pod_that_failed_then_excuses_its_workload_and_its_successors() {
    let object = |kind, name, value| versions(kind, name, value, Value::Null).past.expect("exists");
    let pod = |name, set| object("Pod", name, owned_by("ReplicaSet", set, true));
    let baseline = Baseline::of([&pod("old", "web-1")]);

    assert!(baseline.excuses(&object("apps/Deployment", "web", json!({}))));
    assert!(baseline.excuses(&pod("new", "web-2")));
    assert!(!baseline.excuses(&pod("other", "web-admin-1")));
    assert!(!baseline.excuses(&object("Service", "web", json!({}))));
}
