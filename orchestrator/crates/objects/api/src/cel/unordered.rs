//! Lists whose `x-kubernetes-list-type` is `set` or `map`. They are equal in any order, and `+`
//! merges them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Evaluator, Outcome, Value, value};

type List = Arc<Vec<Value>>;
/// The `x-kubernetes-list-map-keys` of a list. A set has none.
pub(super) type Keys = Arc<[String]>;

/// An entry of [`Unordered`] takes the memory of this many items.
const ENTRY_ITEMS: usize = 4;

/// Lists by their address, as a value has no room for a mark. Holding a list reserves its address.
#[derive(Debug, Default)]
pub(super) struct Unordered(BTreeMap<usize, (List, Keys)>);

impl Unordered {
    pub(super) fn insert(&mut self, list: &List, keys: Keys) {
        self.0.insert(Arc::as_ptr(list).addr(), (Arc::clone(list), keys));
    }

    fn keys(&self, list: &List) -> Option<Keys> {
        self.0.get(&Arc::as_ptr(list).addr()).map(|(_, keys)| Arc::clone(keys))
    }
}

impl Evaluator<'_> {
    /// The keys of a list that is a set or a map list.
    pub(super) fn unordered_keys(&self, list: &List) -> Option<Keys> {
        self.imported.keys(list).or_else(|| self.merged.keys(list))
    }

    /// Each item of `more` replaces the item with its key, or else is appended.
    pub(super) fn merge(&mut self, items: &[Value], more: &[Value], keys: Keys) -> Outcome {
        let lookups: usize = keys.iter().map(|key| 1 + key.len() / 100).sum();
        self.charge((1 + items.len() + more.len()).saturating_mul(lookups))?;
        self.keep(ENTRY_ITEMS)?;

        let mut positions = BTreeMap::new();
        for (position, item) in items.iter().enumerate() {
            positions.insert(identity(item, &keys)?, position);
        }

        let mut merged = items.to_vec();
        for item in more {
            let identity = identity(item, &keys)?;
            if let Some(&position) = positions.get(&identity) {
                merged[position] = item.clone();
                continue;
            }
            // As upstream, only a set drops the duplicates within `more`.
            if keys.is_empty() {
                positions.insert(identity, merged.len());
            }
            merged.push(item.clone());
        }

        let merged = Arc::new(merged);
        self.merged.insert(&merged, keys);
        Ok(Value::List(merged))
    }
}

/// The JSON of an item's keys, or of the whole item of a set.
fn identity(item: &Value, keys: &[String]) -> Outcome<String> {
    let fields = keys.iter().map(|key| value::field(item, key).cloned().unwrap_or(Value::Null));
    let identity = if keys.is_empty() { item.clone() } else { Value::from(Vec::from_iter(fields)) };
    Ok(value::json(&identity)?.to_string())
}
