//! `--sort-by`: orders objects by the value at a JSONPath.

use anyhow::{Result, bail, ensure};
use api::Quantity;
use serde_json::Value;

use api::jsonpath::Path;

/// Objects without the field come first. Numbers and quantities go by amount, so `9` precedes `10`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Absent,
    Null,
    Amount(Quantity),
    Text(String),
}

/// Sorts by the value at `path` in each item's object. Equal items keep the server's order.
pub(crate) fn sort(items: &mut Vec<Value>, path: &str, object: fn(&Value) -> &Value) -> Result<()> {
    let parsed = Path::parse(path)?;
    let path = format!("{{{}}}", Path::canonical(path)?);
    let key = |item: &Value| {
        let Some(value) = parsed.find(object(item))?.into_iter().next() else {
            return Ok(Key::Absent);
        };
        Ok(match (Quantity::from_json(value), value) {
            (Some(amount), _) => Key::Amount(amount),
            (None, Value::Null) => Key::Null,
            (None, Value::String(text)) => Key::Text(text.clone()),
            _ => bail!("cannot sort by {path:?}: the field must be a number or a string"),
        })
    };
    let keys = items.iter().map(key).collect::<Result<Vec<_>>>()?;
    ensure!(
        keys.is_empty() || keys.iter().any(|key| *key != Key::Absent),
        "couldn't find any field with path {path:?} in the list of objects"
    );
    let mut keyed = Vec::from_iter(keys.into_iter().zip(items.drain(..)));
    keyed.sort_by(|left, right| left.0.cmp(&right.0));
    items.extend(keyed.into_iter().map(|(_, item)| item));
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quantities_sort_by_amount() {
        let mut items =
            vec![json!({"a": "1Gi"}), json!({"a": "900Mi"}), json!({}), json!({"a": 5})];
        sort(&mut items, "a", |item| item).expect("the field is sortable");
        assert_eq!(json!(items), json!([{}, {"a": 5}, {"a": "900Mi"}, {"a": "1Gi"}]));
        assert!(sort(&mut items, "b", |item| item).is_err());
        assert!(sort(&mut vec![json!({"a": {}})], "a", |item| item).is_err());
    }
}
