//! Field selectors on the built-in kinds.

use proptest::prelude::*;
use serde_json::json;

use crate::{FieldSelector, Object, kinds};

fn pod() -> Object {
    let pod = json!({
        "metadata": {"name": "web", "namespace": "a"},
        "spec": {"nodeName": "n1"}, "status": {"phase": "Running"},
    });
    Object::from_value(pod).expect("an object")
}

#[test]
fn equality_and_inequality() {
    for (selector, selected) in [
        ("metadata.name=web", true),
        ("metadata.name==web,spec.nodeName=n1", true),
        ("status.phase!=Running", false),
        ("spec.nodeName=", false),
        ("status.podIP=", true),
        ("spec.hostNetwork=false", true),
        ("", true),
    ] {
        let parsed = FieldSelector::parse(&kinds::POD, selector).expect(selector);
        assert_eq!(parsed.matches(&pod()), selected, "{selector}");
    }
}

#[test]
fn unknown_fields_are_refused() {
    let refuse = |kind, text| FieldSelector::parse(kind, text).map_err(|s| s.message);
    assert_eq!(
        refuse(&kinds::POD, "spec.image=x"),
        Err("field label not supported: spec.image".into())
    );
    assert_eq!(
        refuse(&kinds::DEPLOYMENT, "spec.x=1"),
        Err("\"spec.x\" is not a known field selector: only \"metadata.name\", \
                 \"metadata.namespace\""
            .into())
    );
    assert!(refuse(&kinds::NODE, "metadata.namespace=x").is_err());
    assert!(refuse(&kinds::POD, "metadata.name").is_err());
}

#[test]
fn commas_can_be_escaped() {
    let parsed = FieldSelector::parse(&kinds::POD, r"metadata.name=a\,b").expect("valid");
    assert_eq!(parsed.required("metadata.name"), Some("a,b"));
}

#[test]
fn no_text_makes_the_reader_panic() {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(text in ".*", value in "[a=!,é\\\\]*")| {
        for text in [text, format!("metadata.name={value}"), format!("metadata.name!{value}")] {
            if let Ok(selector) = FieldSelector::parse(&kinds::POD, &text) {
                selector.matches(&pod());
            }
        }
    });
}
