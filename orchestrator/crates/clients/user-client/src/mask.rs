//! Keeps a Secret's values out of a difference. Pure.

use std::collections::BTreeSet;

use object_model::object::escape;
use serde_json::Value;

/// The annotation that holds the object as it was last applied.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Hides a Secret's values, but not which of them differ. Its last applied configuration has them too.
pub fn mask_secret(before: &mut Value, after: &mut Value) {
    let names = [&*before, &*after].into_iter().filter_map(|it| it["data"].as_object()).flatten();
    let pointers = names.map(|(name, _)| format!("/data/{}", escape(name)));
    let mut pointers = BTreeSet::from_iter(pointers);
    pointers.insert(format!("/metadata/annotations/{}", escape(LAST_APPLIED)));
    for pointer in pointers {
        match (before.pointer_mut(&pointer), after.pointer_mut(&pointer)) {
            (Some(old), Some(new)) if old != new => {
                (*old, *new) = ("*** (before)".into(), "*** (after)".into());
            }
            (old, new) => old.into_iter().chain(new).for_each(|value| *value = "***".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn masks_show_which_values_differ() {
        let metadata = |text| json!({"annotations": {LAST_APPLIED: text}});
        let mut before = json!({"metadata": metadata("x"), "data": {"a": "1", "b": "1", "c": "1"}});
        let mut after = json!({"metadata": metadata("x"), "data": {"a": "1", "b": "2", "d": "1"}});
        mask_secret(&mut before, &mut after);
        assert_eq!(before["data"], json!({"a": "***", "b": "*** (before)", "c": "***"}));
        assert_eq!(after["data"], json!({"a": "***", "b": "*** (after)", "d": "***"}));
        assert_eq!([&before["metadata"], &after["metadata"]], [&metadata("***"); 2]);
    }
}
