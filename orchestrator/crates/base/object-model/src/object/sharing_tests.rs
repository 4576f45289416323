//! An object that shares its parts behaves as one that is a plain tree.

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use super::{Object, Part, Stored};

const POINTERS: [&str; 14] = [
    "/metadata",
    "/metadata/name",
    "/metadata/managedFields",
    "/metadata/managedFields/a",
    "/metadata/managedFieldsX",
    "/spec",
    "/spec/a",
    "/spec/b",
    "/spec/a/b",
    "/spec/a~1b",
    "/special",
    "/status",
    "/status/a",
    "/z",
];

fn values() -> Vec<Value> {
    let nested = json!({"a": {"b": "c"}, "b": 7, "a\"": 1, "managedFields": {"a": "x"}});
    let scalars = json!([null, true, -1, 1.5, u64::MAX, "", "5", "é", "a\n\"b"]);
    [vec![nested, json!({})], scalars.as_array().expect("a list").clone()].concat()
}

fn object(value: Value) -> Object {
    Object::from_value(value).expect("an object")
}

fn edit(objects: &mut [Object; 2], operation: u8, pointer: &str, value: &Value) -> Option<Value> {
    let [one, other] = objects;
    match operation {
        0..=2 => one.set(pointer, value.clone()),
        3 => return one.remove(pointer),
        4 => one.copy(other, pointer),
        5 => other.clone_from(one),
        6 => std::mem::swap(one, other),
        7 => return one.get_mut(pointer).map(Value::take),
        8 => return one.get(pointer).cloned(),
        9 => one.discard(Part::ManagedFields),
        _ => return one.content_mut().remove("status"),
    }
    None
}

fn change_form(object: &mut Object, form: u8) {
    let stored = || Stored::of(object);
    match form {
        0 => object.share(),
        1 => *object = stored().to_object().expect("JSON"),
        2 => {
            if let Some(scanned) = Stored::scan(stored().as_ref()) {
                *object = scanned.to_object().expect("JSON");
            }
        }
        3 => _ = object.as_value(),
        4 => _ = stored(),
        _ => {}
    }
}

proptest! {
    #[test]
    fn sharing_changes_no_result(
        steps in prop::collection::vec((0..11_u8, select(&POINTERS[..]), select(values()), 0..6_u8), 40)
    ) {
        let mut plain = [object(json!({})), object(json!({}))];
        let mut shared = plain.clone();
        for (operation, pointer, value, form) in steps {
            let expected = edit(&mut plain, operation, pointer, &value);
            prop_assert_eq!(edit(&mut shared, operation, pointer, &value), expected);
            change_form(&mut shared[0], form);
            prop_assert_eq!(shared[0].int(pointer), plain[0].int(pointer));
            prop_assert_eq!(shared[0].text(pointer), plain[0].text(pointer));
            prop_assert_eq!(shared[0] == shared[1], plain[0] == plain[1]);
            for (ours, theirs) in shared.iter().zip(&plain) {
                prop_assert_eq!(&ours.clone().into_value(), theirs.as_value());
            }
        }
        prop_assert_eq!(&shared, &plain);
        prop_assert_eq!(shared[0].as_value(), plain[0].as_value());
        prop_assert_eq!(Stored::of(&shared[0]).as_str().to_owned(), plain[0].as_value().to_string());
    }
}

#[test]
fn only_a_changed_part_needs_its_defaults_again() {
    let mut pod = object(json!({"spec": {"a": 1}, "status": {"b": 2}}));
    pod.share_defaulted();
    pod.set("/status/b", 3);
    let mut pod = Stored::of(&pod).to_object().expect("JSON");
    assert!(pod.undefaulted(Part::Spec).is_none());
    assert!(pod.undefaulted(Part::Status).is_some());
}

#[test]
fn a_sent_object_shares_only_what_is_known() {
    let known = Stored::of(&object(json!({"spec": {"a": 1}, "status": {"b": 2}})));
    let sent = json!({"metadata": {"managedFields": []}, "spec": {"a": 1}, "status": {"b": 3}});
    let scanned = Stored::scan(sent.to_string().as_bytes()).expect("canonical");
    let read = scanned.into_object_like(&known, &mut |rest| {
        assert_eq!(rest, r#"{"metadata":{"managedFields":[]},"spec":null,"status":{"b":3}}"#);
        serde_json::from_str(rest).ok()
    });
    assert_eq!(read.map(Object::into_value), Some(sent));
    for text in [r#"{"spec":1,"spec":2}"#, r#"{"spec": 1}"#, r#"{"spec":{]}"#, "{}x", "[]"] {
        assert!(Stored::scan(text.as_bytes()).is_none(), "{text}");
    }
}

#[test]
fn the_stored_text_outlasts_only_a_new_resource_version() {
    let mut pod = object(json!({"metadata": {"name": "a"}}));
    pod.share();
    let written = Stored::of(&pod);

    for revision in [7_i64, 8] {
        pod.set_resource_version(revision);
        assert_eq!(pod.as_value()["metadata"]["resourceVersion"], json!(revision.to_string()));
        assert!(std::ptr::eq(Stored::of(&pod).as_str(), written.as_str()));
    }

    pod.set("/metadata/name", "b");
    assert_eq!(Stored::of(&pod).as_str(), r#"{"metadata":{"name":"b"}}"#);
}
