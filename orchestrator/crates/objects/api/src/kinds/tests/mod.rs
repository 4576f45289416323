//! Tests across the built-in kinds.

mod field_selectors;
mod flat_strategy;

use super::*;

#[test]
fn kinds_are_found_by_all_their_names() {
    let kinds = Kinds::default();
    for kind in built_in() {
        assert_eq!(kinds.find(&kind.group, &kind.version, &kind.plural), Some(kind));
        assert_eq!(kinds.of(&kind.api_version(), &kind.kind), Some(kind));
        assert_eq!(kinds.iter().filter(|other| *other == kind).count(), 1);
    }
}

/// Goal: the README warns of every kind that is stored without effect.
#[test]
fn the_readme_names_every_kind_without_effect() {
    let readme = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../README.md");
    let readme = std::fs::read_to_string(readme).expect("the repository's README");
    let row = readme.lines().find(|line| line.starts_with("| kinds stored without effect |"));
    let row = row.expect("the row of such kinds");
    let named: std::collections::BTreeSet<&str> =
        row.split(|letter: char| !letter.is_alphanumeric()).collect();
    for kind in built_in() {
        let inactive = kind.stored().validation().inactive_reason().is_some();
        assert_eq!(named.contains(kind.kind.as_str()), inactive, "{}", kind.kind);
    }
}

#[test]
fn names_are_qualified_by_group() {
    assert_eq!(DEPLOYMENT.resource(), "deployments.apps");
    assert_eq!(POD.qualified_kind(), "Pod");
    assert_eq!(EVENT_V1.stored(), &*EVENT);
}
