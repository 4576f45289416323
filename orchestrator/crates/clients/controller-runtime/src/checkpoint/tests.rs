//! The checkpoint's file: when it is written, and when it is believed.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};

use super::*;
use crate::backend::{Record, Scope};
use api::Key;
use api::kinds::{NODE, POD, SECRET};

/// A file of format 1. Never edit it: a node may be upgraded and then restart without its line.
const FORMAT_1: &str = r#"{"format": 1, "disk": "DISK", "sections": {
    "/api/v1/namespaces/shop/secrets?fieldSelector=metadata.name%3Dkey&": {"shop/key": {
        "revision": 7, "text": "{\"metadata\":{\"name\":\"key\",\"namespace\":\"shop\"}}"}},
    "/api/v1/pods?fieldSelector=spec.nodeName%3Dhome&": {"shop/web": {
        "revision": 8, "text": "{\"metadata\":{\"name\":\"web\",\"namespace\":\"shop\"}}"}},
    "/orchestrator/v1/summaries/nodes?": {"home": {
        "revision": 9, "text": "{\"metadata\":{\"name\":\"home\"}}"}},
    "pod 47b576e8": {"token 3607 ": {"revision": 0, "text": "a.b.c"}}
}}"#;

fn open(dir: &Path, contact: Contact) -> Checkpoint {
    Checkpoint::open(dir, watch::channel(contact).1)
}

fn connected(dir: &Path) -> Checkpoint {
    open(dir, Contact::Made(Instant::now()))
}

fn node(name: &str, revision: i64, ready: Value) -> Record {
    let object = json!({"metadata": {"name": name}, "status": {"conditions": [ready]}});
    Record::of_json(Key::cluster(name), revision, Some(object.to_string().into()))
}

fn names(checkpoint: &Checkpoint) -> Vec<String> {
    checkpoint.section("nodes".into()).records().map(|record| record.key.name).collect()
}

fn writes(checkpoint: &Checkpoint) -> bool {
    checkpoint.write().expect("the directory is writable") > 0
}

/// A data directory whose checkpoint has the node `a`.
fn saved() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let checkpoint = connected(dir.path());
    checkpoint.section("nodes".into()).replace(&[node("a", 5, json!({"status": "True"}))], 5);
    assert!(writes(&checkpoint));
    dir
}

#[test]
fn a_file_of_format_1_is_read() {
    let dir = saved();
    let disk = base::file::identity(dir.path()).expect("the directory exists");
    std::fs::write(dir.path().join(FILE), FORMAT_1.replace("DISK", &disk)).expect("is written");
    let checkpoint = connected(dir.path());

    let secret = Key::namespaced("shop", "key");
    for (kind, scope, key, revision) in [
        (&*SECRET, Scope::Named(secret.clone()), secret, 7),
        (&*POD, Scope::Node("home".into()), Key::namespaced("shop", "web"), 8),
        (&*NODE, Scope::Summaries, Key::cluster("home"), 9),
    ] {
        let list = SavedList::new(&checkpoint, kind, &scope).expect("the kind is saved");
        let record = list.section().records().next().expect("the list is found");
        let object = record.object().expect("it is no deletion").expect("it is an object");
        assert_eq!(object.name(), key.name);
        assert_eq!((record.key, record.revision), (key, revision));
    }

    let token = checkpoint.section("pod 47b576e8".into()).get("token 3607 ");
    assert_eq!(token.as_deref(), Some("a.b.c"));
}

#[test]
fn a_write_that_a_crash_cut_short_leaves_no_secret_behind() {
    let dir = saved();
    let left = dir.path().join(TEMPORARY_FILE);
    std::fs::write(&left, "sesame").expect("is written");
    let checkpoint = connected(dir.path());
    checkpoint.section("nodes".into()).apply(&node("b", 6, json!({})));
    assert!(writes(&checkpoint) && !left.exists());

    std::fs::write(&left, "sesame").expect("is written");
    discard(dir.path());
    assert!(!left.exists());
}

#[test]
fn neither_a_restart_nor_a_heartbeat_is_written() {
    let dir = saved();
    let checkpoint = connected(dir.path());
    let section = checkpoint.section("nodes".into());
    section.replace(&[node("a", 6, json!({"status": "True", "lastHeartbeatTime": "1"}))], 7);
    section.apply(&node("a", 8, json!({"status": "True", "lastHeartbeatTime": "2"})));
    assert!(!writes(&checkpoint));

    section.apply(&node("a", 9, json!({"status": "False"})));
    assert!(writes(&checkpoint));
    let mode = dir.path().join(FILE).metadata().expect("it is written").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn a_reflector_that_lags_takes_no_change_back() {
    let dir = saved();
    let checkpoint = connected(dir.path());
    let section = checkpoint.section("nodes".into());
    section.apply(&node("b", 6, json!({})));
    section.apply(&Record::of_json(Key::cluster("a"), 7, None));

    section.replace(&[node("a", 5, json!({}))], 5);
    section.apply(&node("a", 6, json!({})));
    assert_eq!(names(&checkpoint), ["b"]);
}

#[test]
fn a_torn_or_copied_file_is_not_used() {
    let dir = saved();
    assert_eq!(names(&connected(dir.path())), ["a"]);
    let text = std::fs::read(dir.path().join(FILE)).expect("it is written");

    let copy = saved();
    std::fs::write(copy.path().join(FILE), &text).expect("is written");
    std::fs::write(dir.path().join(FILE), &text[..text.len() / 2]).expect("is written");
    for dir in [dir, copy] {
        assert!(!connected(dir.path()).section("nodes".into()).is_filled());
    }
}

#[test]
fn a_file_that_cannot_be_replaced_is_removed() {
    let dir = saved();
    let checkpoint = connected(dir.path());
    checkpoint.section("pod".into()).set("large".into(), Some("x".repeat(FILE_BYTES_MAX)));
    assert!(checkpoint.write().is_err());
    assert!(!dir.path().join(FILE).exists());
}

#[test]
fn an_unused_section_goes_but_not_during_an_outage() {
    let dir = saved();
    let sweep_twice = |checkpoint: &Checkpoint| {
        checkpoint.sweep();
        checkpoint.sweep();
        writes(checkpoint)
    };
    assert!(!sweep_twice(&open(dir.path(), Contact::Lost(Instant::now()))));

    let checkpoint = connected(dir.path());
    let held = checkpoint.section("nodes".into());
    assert!(!sweep_twice(&checkpoint));
    drop(held);
    assert!(sweep_twice(&checkpoint));
    assert!(names(&connected(dir.path())).is_empty());
}
