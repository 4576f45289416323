//! Verdicts and messages for custom objects and definitions, through the registry's entry points.

use serde_json::{Value, json};

use crate::kinds::CUSTOM_RESOURCE_DEFINITION;
use crate::lifecycle::Subresource;
use crate::status::Cause;
use crate::validate::{self, Limits};
use crate::warnings::Warnings;
use crate::{Kind, Object, schema};

const ROOT: &str = "/spec/versions/0/schema/openAPIV3Schema";

/// A definition in which `spec` and `status` have this schema, and `spec` is required.
fn definition(schema: &Value) -> Value {
    let root = json!({
        "type": "object", "required": ["spec"], "properties": {"spec": schema, "status": schema},
    });
    json!({"metadata": {"name": "days.a.test"}, "spec": {
        "group": "a.test", "scope": "Cluster",
        "names": {"plural": "days", "singular": "day", "kind": "Day", "listKind": "DayList"},
        "versions": [{
            "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": root},
        }],
    }})
}

fn kind(schema: &Value) -> Kind {
    super::kinds_of(&Object::from_value(definition(schema)).expect("an object")).remove(0)
}

fn object(field: &str, value: &Value) -> Object {
    let mut object = json!({"apiVersion": "a.test/v1", "kind": "Day", "metadata": {"name": "d"}});
    object[field] = value.clone();
    Object::from_value(object).expect("an object")
}

fn lines(causes: &[Cause]) -> String {
    let lines = causes.iter().map(|cause| format!("{}: {}", cause.field, cause.message));
    lines.collect::<Vec<_>>().join("\n")
}

fn create(schema: &Value, spec: &Value) -> String {
    lines(&validate::create(&kind(schema), &object("spec", spec), Limits::default()))
}

fn update(schema: &Value, field: &str, old: &Value, new: &Value) -> String {
    let subresource = if field == "status" { Subresource::Status } else { Subresource::Main };
    let [old, new] = [old, new].map(|value| object(field, value));
    lines(&validate::update(
        &kind(schema),
        subresource,
        &old,
        &new,
        Limits::default(),
        &Warnings::default(),
    ))
}

fn define(definition: Value) -> String {
    let definition = Object::from_value(definition).expect("an object");
    lines(&validate::create(&CUSTOM_RESOURCE_DEFINITION, &definition, Limits::default()))
}

fn embedded() -> Value {
    json!({
        "type": "object", "x-kubernetes-embedded-resource": true,
        "x-kubernetes-preserve-unknown-fields": true,
    })
}

#[test]
fn a_value_that_is_refused_today_may_stay_where_it_is_stored() {
    let int64 = json!({"type": "integer", "format": "int64"});
    assert_eq!(create(&int64, &json!(i64::MAX)), "");
    assert_eq!(create(&int64, &json!(i64::MIN)), "");

    for (field, value, why) in [
        (int64, json!(1_u64 << 63), "spec.a in body must be of type int64: \"float64\""),
        (json!({"type": "integer"}), json!(1e30), "of type integer (default format) in spec.a"),
        (json!({"x-kubernetes-int-or-string": true}), json!(u64::MAX), "of type integer,string"),
        (json!({"nullable": true, "enum": ["A"]}), Value::Null, "Unsupported value: null"),
        (json!({"allOf": [{"minimum": 2}]}), json!(1), "(allOf). None validated"),
        (json!({"anyOf": [{"required": ["b"]}]}), json!({}), "(anyOf)\nspec.a.b: Required value"),
        (embedded(), json!({"kind": "%"}), "spec.a.kind: Invalid value: \"%\""),
        (embedded(), json!({"apiVersion": "a/b/c"}), "unexpected GroupVersion"),
        (embedded(), json!({"metadata": {"name": ".."}}), "spec.a.metadata.name: Invalid value"),
    ] {
        let schema = json!({"properties": {"a": field}});
        let stored = json!({"a": value});
        let errors = create(&schema, &stored);
        assert!(errors.contains(why), "{errors}");
        assert_eq!(update(&schema, "spec", &stored, &json!({"a": value, "b": 1})), "");
    }
}

#[test]
fn only_unchanged_values_ratchet() {
    let keyed = json!({
        "x-kubernetes-list-map-keys": ["k"], "maxItems": 2,
        "items": {"properties": {"k": {"minimum": 1}}},
    });
    let three = json!([{"k": 0}, {"k": 1}, {"k": 2}]);
    for (schema, old, new, passes) in [
        (&json!({"minItems": 2}), &json!([1]), json!([2]), false),
        (&json!({"maxLength": 1}), &json!("aa"), json!("bb"), false),
        (&json!({"maxProperties": 0}), &json!({"a": 1}), json!({"a": 2}), false),
        (&json!({"required": ["b"]}), &json!({"a": 1}), json!({"a": 2}), false),
        (&json!({"items": {"minimum": 1}}), &json!([0]), json!([0, 1]), false),
        (&keyed, &three, json!([{"k": 2}, {"k": 0}, {"k": 1}]), true),
        (&keyed, &three, json!([{"k": 0}, {"k": 1}, {"k": 3}]), false),
        (&keyed, &three, json!([{"k": 3}, {"k": 0, "v": 1}]), true),
    ] {
        for field in ["spec", "status"] {
            assert_eq!(update(schema, field, old, old), "");
            assert_eq!(update(schema, field, old, &new).is_empty(), passes, "{field}: {new}");
        }
    }

    // This object lacks the required `spec`, but can lose its finalizer.
    let held = json!({"name": "d", "finalizers": ["a.test/hold"]});
    assert_eq!(update(&json!({}), "metadata", &held, &json!({"name": "d"})), "");
}

#[test]
fn a_stored_duplicate_exempts_all_lists_of_its_object() {
    let sets = json!({"additionalProperties": {"x-kubernetes-list-type": "set"}});
    let new = json!({"b": [1, 1, 1]});
    assert_eq!(update(&sets, "spec", &json!({"a": [2]}), &new), "spec[b][1]: Duplicate value: 1");
    assert_eq!(update(&sets, "spec", &json!({"a": [2, 2]}), &new), "");
}

#[test]
fn messages_about_a_status_have_paths_within_it() {
    let schema = json!({"properties": {"n": {"maximum": 1}}});
    assert_eq!(
        update(&schema, "status", &json!({}), &json!({"n": 2})),
        "status.n: Invalid value: 2: n in body should be less than or equal to 1"
    );
}

#[test]
fn the_sum_of_an_empty_list_has_the_type_of_its_items() {
    let schema = json!({
        "type": "array", "items": {"type": "string", "format": "duration"},
        "x-kubernetes-validations": [{"rule": "self.sum() < duration('1h')"}],
    });
    assert_eq!(create(&schema, &json!([])), "");
    assert!(create(&schema, &json!(["30m", "30m"])).contains("failed rule"));
}

#[test]
fn a_rule_on_an_unchanged_value_warns_if_false_and_refuses_if_it_fails() {
    let stored = object("spec", &json!(0));
    for (rule, refuses, why) in [
        ("self > 0", false, "spec: Invalid value: 0: failed rule: self > 0"),
        ("self > oldSelf", true, "failed rule"),
        ("1 / self > 0", true, "division by zero"),
        ("lists.range(800).sort() != []", true, "cost limit exceeded"),
        // Upstream has no limit on items.
        ("lists.range(600000) != []", false, "cost limit exceeded"),
    ] {
        let kind = kind(&json!({"type": "integer", "x-kubernetes-validations": [{"rule": rule}]}));
        let warnings = Warnings::default();
        let (main, limits) = (Subresource::Main, Limits::default());
        let errors = validate::update(&kind, main, &stored, &stored, limits, &warnings);
        let (errors, warnings) = (lines(&errors), warnings.take().concat());
        let (said, other) = if refuses { (errors, warnings) } else { (warnings, errors) };
        assert!(said.contains(why) && other.is_empty(), "{rule}: {said}; {other}");
    }
}

#[test]
fn rules_do_not_run_on_values_beyond_their_bounds() {
    let schema = json!({
        "type": "object", "properties": {"a.b": {"type": "string", "maxLength": 1}},
        "x-kubernetes-validations": [{"rule": "false", "fieldPath": "['a.b']"}],
    });
    let failed = "spec.a.b: Invalid value: failed rule: false";
    assert_eq!(create(&schema, &json!({})), failed);

    let long = json!({"a.b": "xx"});
    for errors in [create(&schema, &long), update(&schema, "status", &json!({}), &long)] {
        assert!(errors.contains("1 byte\n<nil>: Invalid value: null: some validation"), "{errors}");
        assert!(!errors.contains("failed rule"), "{errors}");
    }
    assert_eq!(update(&schema, "spec", &long, &json!({"a.b": "xx", "c": 1})), failed);
}

#[test]
fn embedded_metadata_is_decoded_as_object_meta() {
    let mut spec = embedded();
    spec["default"] = json!({"apiVersion": "v1", "kind": "A", "metadata": {"name": "a", "x": 1}});
    assert_eq!(define(definition(&spec)), "");

    let kind = kind(&spec);
    let mut defaulted = object("spec", &Value::Null);
    kind.scheme().set_defaults(&mut defaulted);
    assert_eq!(defaulted["spec"]["metadata"], json!({"name": "a"}));

    let mut mistyped = json!({"spec": {"metadata": {"namespace": 1}}});
    let why = schema::unknown_fields_of(&kind, &mut mistyped).expect_err("a type error");
    assert!(why.starts_with("spec.metadata: Invalid value"), "{why}");
}

#[test]
fn a_definition_keeps_null_in_an_enum() {
    let sent = definition(&json!({"type": "string", "enum": ["A", null]}));
    let mut decoded = sent.clone();
    schema::unknown_fields_of(&CUSTOM_RESOURCE_DEFINITION, &mut decoded).expect("a definition");
    assert_eq!(decoded.pointer(ROOT), sent.pointer(ROOT));
}

#[test]
fn definitions_are_refused_as_upstream_refuses_them() {
    let rules = "x-kubernetes-validations";
    for (keyword, value, why) in [
        ("minProperties", json!(1), "if the status subresource is enabled"),
        ("not", json!({"items": [{}]}), "not.items: Forbidden: items must be a schema object"),
        (rules, json!([{"rule": "true", "fieldPath": ".spec.a"}]), "must be a valid path"),
        (rules, json!([{"rule": "true &&\ntrue"}]), "message must be specified"),
        (rules, json!([{"rule": "true", "message": " "}]), "must be non-empty"),
    ] {
        let mut definition = definition(&json!({"type": "object"}));
        definition.pointer_mut(ROOT).expect("a schema")[keyword] = value;
        let errors = define(definition);
        assert!(errors.contains(why), "{errors}");
    }
}

#[test]
fn a_stored_definition_keeps_a_rule_that_a_new_one_may_not_have() {
    let rules = json!([{"rule": "math.abs(self) < 5"}]);
    let mut schema = json!({"type": "integer", "x-kubernetes-validations": rules});
    assert!(define(definition(&schema)).contains("undeclared reference"));
    assert_eq!(create(&schema, &json!(-4)), "");
    assert!(create(&schema, &json!(-5)).contains("failed rule"));

    let old = Object::from_value(definition(&schema)).expect("an object");
    schema["maximum"] = json!(3);
    let new = Object::from_value(definition(&schema)).expect("an object");
    let kind = &*CUSTOM_RESOURCE_DEFINITION;
    assert_eq!(
        lines(&validate::update(
            kind,
            Subresource::Main,
            &old,
            &new,
            Limits::default(),
            &Warnings::default()
        )),
        ""
    );
}
