//! Bodies recorded from real kubectl 1.32, and bodies nobody should send.
//!
//! `recorded/<name>.bin` is what `kubectl create <name> …` put on the wire, `<name>.json` what it
//! stands for. `UPDATE_GOLDENFILES=1` rewrites the latter, to be read in the diff.

use std::path::PathBuf;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::*;
use api::{Kind, Object};

fn recorded(name: &str) -> Vec<u8> {
    std::fs::read(folder().join(format!("{name}.bin"))).expect("a recorded body")
}

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/protobuf/recorded")
}

#[test]
fn recorded_bodies_of_kubectl() {
    let mut names: Vec<_> = std::fs::read_dir(folder())
        .expect("the folder of recorded bodies")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "bin"))
        .collect();
    names.sort();
    assert!(names.len() > 10);
    for body in names {
        let found = decode(&std::fs::read(&body).expect("readable")).expect("decodes");
        let golden = body.with_extension("json");
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            let text = serde_json::to_string_pretty(&found).expect("serialises") + "\n";
            std::fs::write(&golden, text).expect("writable");
        }
        let text = std::fs::read_to_string(&golden).expect("a golden file");
        let expected: Value = serde_json::from_str(&text).expect("valid JSON");
        assert_eq!(found, expected, "{}", body.display());
    }
}

/// Zero replicas were asked for and stay; an empty node port was not and goes.
#[test]
fn a_zero_is_kept_only_where_it_was_said() {
    let deployment = decode(&recorded("deployment")).expect("decodes");
    assert_eq!(deployment.pointer("/spec/replicas"), Some(&json!(0)));
    assert_eq!(deployment.pointer("/metadata/generateName"), None);
    let service = decode(&recorded("service")).expect("decodes");
    assert_eq!(service.pointer("/spec/ports/0/targetPort"), Some(&json!(8080)));
    assert_eq!(service.pointer("/spec/ports/0/nodePort"), None);
}

#[test]
fn a_foreign_or_cut_body_is_an_error() {
    assert_eq!(decode(b"{}"), Err(Malformed::NoEnvelope));
    assert_eq!(decode(b""), Err(Malformed::NoEnvelope));
    assert_eq!(
        decode(b"k8s\0"),
        Err(Malformed::UnknownKind { api_version: String::new(), kind: String::new() })
    );
    let whole = recorded("deployment");
    for end in 4..whole.len() {
        // Cut anywhere: an error or a smaller object, never a panic.
        let _ = decode(&whole[..end]);
    }
    for at in 4..whole.len() {
        for bit in 0..8 {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << bit;
            let _ = decode(&flipped);
        }
    }
}

#[test]
fn inlined_messages_join_their_parent() {
    // ConfigMap volume: `volumeSource` and `localObjectReference` are flattened twice over.
    let reference = message(&[(1, b"conf")]);
    let source = message(&[(1, &reference)]);
    let volume_source = message(&[(19, &source)]);
    let volume = message(&[(1, b"v"), (2, &volume_source)]);
    let spec = message(&[(1, &volume)]);
    let pod = message(&[(2, &spec)]);
    let meta = message(&[(1, b"v1"), (2, b"Pod")]);
    let mut body = MAGIC.to_vec();
    body.extend(message(&[(1, &meta), (2, &pod)]));
    assert_eq!(
        decode(&body),
        Ok(json!({
            "apiVersion": "v1", "kind": "Pod",
            "spec": {"volumes": [{"name": "v", "configMap": {"name": "conf"}}]},
        }))
    );
}

#[test]
fn the_unions_of_a_schema_keep_their_form() {
    let number = json!({"type": "number", "minimum": 0, "maximum": 1.5, "enum": [1], "default": 1});
    let schema = json!({"properties": {
        "a": {"items": number}, "b": {"items": [number]},
        "c": {"additionalProperties": number}, "d": {"additionalProperties": false},
    }});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]},
    });
    assert_eq!(decode(&encode::object(&definition).expect("a known kind")), Ok(definition));
}

/// Encodes length-delimited fields: all that the test above needs.
fn message(fields: &[(u8, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, payload) in fields {
        // The tag as a varint: two bytes from field 16 on.
        let tag = u16::from(*number) << 3 | 2;
        let low = u8::try_from(tag & 0x7f).expect("seven bits");
        let high = u8::try_from(tag >> 7).expect("fields of these tests are below 2048");
        if high == 0 {
            bytes.push(low)
        } else {
            bytes.extend([low | 0x80, high])
        }
        bytes.push(u8::try_from(payload.len()).expect("short"));
        bytes.extend_from_slice(payload);
    }
    bytes
}

#[test]
fn objects_of_all_kinds_survive_the_trip() {
    let mut random = StdRng::seed_from_u64(1);
    for kind in api::kinds::built_in() {
        let mut object = sample(kind, &mut random, 0.0).into_value();
        let mut read = decode(&encode::object(&object).expect("a known kind")).expect("decodes");
        // Empty structs are dropped on the way.
        [&mut object, &mut read].into_iter().for_each(as_go_writes);
        assert_eq!(read, object);
    }
}

/// An object with random fields. The share `mistyped` of its values has a random type.
pub(crate) fn sample(kind: &Kind, random: &mut StdRng, mistyped: f64) -> Object {
    let message = TABLE.message_of_kind(kind).unwrap_or_else(|| panic!("{kind:?} is unknown"));
    let value = Sampler { random, mistyped }.message(message, 0);
    let mut object = Object::from_value(value).expect("an object");
    object.set("/apiVersion", kind.api_version());
    object.set("/kind", kind.kind.as_str());
    object.fields_mut().retain(|name, value| name != "metadata" || value.is_object());
    object.set("/metadata/name", "sample");
    object
}

struct Sampler<'a> {
    random: &'a mut StdRng,
    mistyped: f64,
}

impl Sampler<'_> {
    fn message(&mut self, message: &'static Message, depth: u32) -> Value {
        let mut fields = Map::new();
        for member in &message.layout().members {
            if self.random.random_ratio(7 - depth, 8) {
                fields.insert(member.field.name.into(), self.value(&member.field.ty, depth + 1));
            }
        }
        fields.into()
    }

    fn value(&mut self, ty: &Type, depth: u32) -> Value {
        let nth = self.random.random_range(0..6);
        if self.random.random_bool(self.mistyped) {
            return json!([null, "", 0, [], [null, {}], {"unknown": {}}])[nth].take();
        }
        match ty {
            Type::String if nth == 0 => json!("é \"quoted\" \\ \n\u{1} {["),
            Type::String | Type::Quantity => json!(format!("{nth}m")),
            Type::Bool => json!(true),
            Type::IntOrString if nth < 3 => json!("http"),
            Type::Int | Type::IntOrString => json!([-1, 1, 127, 128, 300, i64::MAX])[nth].take(),
            Type::Double => json!(1.5),
            Type::Bytes => json!("AP8="),
            Type::Time => json!("2026-01-02T03:04:05Z"),
            Type::MicroTime => json!("2026-01-02T03:04:05.000006Z"),
            Type::Json => json!({"k:{\"name\":\"a\"}": {".": {}}, "k:{\"name\":\"a-b\"}": [null]}),
            Type::Message(id) if id.get().is_list => json!(["a", "b"]),
            Type::Message(id) if id.get().is_union => json!({"type": "string"}),
            Type::Message(id) => self.message(id.get(), depth),
            Type::List(item) => (0..=nth / 4).map(|_| self.value(item, depth)).collect(),
            Type::Map(item) => {
                json!({"a": self.value(item, depth), "b\"": self.value(item, depth)})
            }
        }
    }
}
