//! The changed lines of two objects or texts.

use std::time::Duration;

use serde_json::{Value, json};
use similar::{Change, ChangeTag, TextDiff};
use user_client::{mask_secret, to_yaml};

const CONTEXT_LINES: usize = 3;
/// After this the rest is compared roughly: correct, but not minimal.
const TIME_MAX: Duration = Duration::from_millis(200);

/// For `{before, after, masked}`, the difference of their YAML. `masked` hides a Secret's values.
pub(crate) fn of_objects(mut request: Value) -> Value {
    let [mut before, mut after] =
        ["before", "after"].map(|side| request.get_mut(side).map(Value::take).unwrap_or_default());
    if request["masked"] == true {
        mask_secret(&mut before, &mut after);
    }
    hunks(&to_yaml(&before), &to_yaml(&after))
}

pub(crate) fn hunks(before: &str, after: &str) -> Value {
    let diff = TextDiff::configure().timeout(TIME_MAX).diff_lines(before, after);
    let hunks = diff.grouped_ops(CONTEXT_LINES).into_iter().map(|operations| {
        let changes = operations.iter().flat_map(|operation| diff.iter_changes(operation));
        json!({"lines": Vec::from_iter(changes.map(|change| line(&change)))})
    });
    json!({"hunks": Vec::from_iter(hunks)})
}

fn line(change: &Change<&str>) -> Value {
    let op = match change.tag() {
        ChangeTag::Equal => " ",
        ChangeTag::Delete => "-",
        ChangeTag::Insert => "+",
    };
    let mut line = json!({"op": op, "text": change.value().trim_end_matches(['\r', '\n'])});
    for (name, index) in [("old", change.old_index()), ("new", change.new_index())] {
        if let Some(index) = index {
            line[name] = (index + 1).into();
        }
    }
    line
}
