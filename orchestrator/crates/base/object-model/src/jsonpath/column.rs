//! JSONPath as the printer columns of custom resources use it: `.spec.replicas`,
//! `.status.conditions[?(@.type=="Ready")].status`.
//!
//! The API server follows such a path for every row of a table, so its work must be bounded by the
//! object, however long the path is.

use serde_json::Value;

use super::{Dialect, Missing, Step, follow, parse};

/// The parsed `jsonPath` of a printer column.
#[derive(Debug)]
pub(crate) struct ColumnPath(Vec<Step>);

impl ColumnPath {
    /// Parses a path. `None` if it is malformed, or uses syntax that columns do not support.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // A second descent would search the object once for each of its values.
        if text.matches("..").count() > 1 {
            return None;
        }
        let steps = parse::path(text.trim_end(), Dialect::Column).ok()?;
        if steps.iter().all(is_supported) { Some(Self(steps)) } else { None }
    }

    /// The first value at the path.
    pub(crate) fn first<'a>(&'a self, value: &'a Value) -> Option<&'a Value> {
        follow(&self.0, vec![value], Missing::IgnoreMisfits).ok()?.first().copied()
    }
}

/// Whether a step leads deeper into the object, and compares only with a constant.
fn is_supported(step: &Step) -> bool {
    match step {
        Step::Literal(_) | Step::Union(_) => false,
        Step::Field(name) => !name.is_empty(),
        Step::Wildcard | Step::Descend | Step::Slice { .. } => true,
        Step::Filter(path, None) => path.iter().all(is_supported),
        Step::Filter(path, Some((_, other))) => {
            path.iter().all(is_supported) && matches!(other[..], [Step::Literal(_)])
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_lead_to_values() {
        let object = json!({
            "metadata": {"annotations": {"a.b/c": "d"}},
            "spec": {"replicas": 3, "hosts": ["x", "y"], "ports": []},
            "status": {"conditions": [
                {"type": "Synced", "status": "False"}, {"type": "Ready", "status": "True", "n": 1},
            ]},
        });
        for (path, expected) in [
            (".spec.replicas", Some(json!(3))),
            ("$.spec.hosts[1]", Some(json!("y"))),
            (".spec.hosts[-2]", Some(json!("x"))),
            (".spec.hosts[*]", Some(json!("x"))),
            (".status.conditions[?(@.type==\"Ready\")].status", Some(json!("True"))),
            (".status.conditions[?(@.type!='Ready')].status", Some(json!("False"))),
            (".status.conditions[?(@.n==1)].type", Some(json!("Ready"))),
            (".metadata.annotations['a.b/c']", Some(json!("d"))),
            (".metadata.annotations.a\\.b/c", Some(json!("d"))),
            (".metadata.annotations['a\\.b/c']", Some(json!("d"))),
            (".metadata.annotations[*]", Some(json!("d"))),
            (".spec.hosts[1,0]", Some(json!("y"))),
            (".spec.*[1]", Some(json!("y"))),
            (".status..n", Some(json!(1))),
            (".spec.hosts[2]", None),
            (".spec.ports[:-9223372036854775808]", None),
            (".spec.missing.field", None),
        ] {
            let parsed = ColumnPath::parse(path).expect(path);
            assert_eq!(parsed.first(&object).cloned(), expected, "{path}");
        }
        for bad in ["spec", ".", ".a[", ".a[b]", ".a[?(@.b=1)]", "..a..b", ".a 1"] {
            assert!(ColumnPath::parse(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn no_text_makes_the_reader_panic() {
        let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
        proptest!(config, |(text in "[.\\[\\]?(@='!<:,*a\\\\\"0-9é-]*")| {
            if let Some(path) = ColumnPath::parse(&text) {
                path.first(&json!({"a": [{"a": 1}]}));
            }
        });
    }
}
