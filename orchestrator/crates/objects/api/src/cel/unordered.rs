//! Lists whose `x-kubernetes-list-type` is `set` or `map`. They are equal in any order, and `+`
//! merges them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::equality::Answer;
use super::{Error, Evaluator, Outcome, Value, escape, value};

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

    /// `items == right`, in any order.
    pub(super) fn compare_unordered(
        &mut self,
        items: &List,
        right: &Value,
        keys: &[String],
    ) -> Outcome<Answer> {
        let Value::List(others) = right else { return Ok(None) };
        if items.len() != others.len() {
            return Ok(Some(false));
        }

        match self.pair_items(items, others, keys) {
            Err(error @ Error::Failed(_)) => {
                self.marks.set_error = Some(error);
                Ok(None)
            }
            answer => answer,
        }
    }

    /// Each of `others` must equal the last item with its identity, and no identity be left over.
    fn pair_items(&mut self, items: &List, others: &[Value], keys: &[String]) -> Outcome<Answer> {
        // Unless `+` has made the list, upstream looks for the escaped keys in an item's JSON. It
        // then misses a key such as `namespace`, and pairs no literal.
        let reads_json = !keys.is_empty() && self.imported.keys(items).is_some();
        self.charge(keys.iter().map(|key| 1 + key.len() / 10).sum())?;
        let escaped = Vec::from_iter(
            keys.iter().map(|key| escape::encode(key).unwrap_or_else(|| key.clone())),
        );
        let identity = |this: &mut Self, item: &Value| match reads_json {
            true => this.identity(&this.marks.as_written(item), &escaped),
            false => this.identity(item, keys),
        };

        let mut ours = BTreeMap::new();
        for item in items.iter() {
            ours.insert(identity(self, item)?, item);
        }

        let mut paired = BTreeSet::new();
        for other in others {
            if reads_json && !(matches!(other, Value::Map(_)) && self.marks.is_custom(other)) {
                return Ok(Some(false));
            }
            let identity = identity(self, other)?;
            let Some(item) = ours.get(&identity) else { return Ok(Some(false)) };
            match self.compare(item, other)? {
                Some(true) => paired.insert(identity),
                answer => return Ok(answer),
            };
        }
        Ok(Some(paired.len() == ours.len()))
    }

    /// Each item of `more` replaces the item with its key, or else is appended.
    pub(super) fn merge(&mut self, items: &[Value], more: &[Value], keys: Keys) -> Outcome {
        self.keep(ENTRY_ITEMS)?;

        let mut positions = BTreeMap::new();
        for (position, item) in items.iter().enumerate() {
            positions.insert(self.identity(item, &keys)?, position);
        }

        let mut merged = items.to_vec();
        for item in more {
            let identity = self.identity(item, &keys)?;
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

    /// The types and values of an item's keys, or of the whole item of a set.
    fn identity(&mut self, item: &Value, keys: &[String]) -> Outcome<Vec<String>> {
        if !keys.is_empty() {
            self.charge(keys.iter().map(|key| key.len() / 100).sum())?;
            let fields = keys.iter().map(|key| value::field(item, key).unwrap_or(&Value::Null));
            return fields.map(|field| self.scalar_identity(field)).collect();
        }
        if matches!(item, Value::List(_) | Value::Map(_)) {
            let why = "listSet operations are only supported on lists of scalar values";
            return Err(Error::Failed(why.into()));
        }
        Ok(vec![self.scalar_identity(item)?])
    }

    fn scalar_identity(&mut self, one: &Value) -> Outcome<String> {
        let text = match one {
            // The sum turns -0.0 into 0.0.
            Value::Float(number) => (number + 0.0).to_string(),
            Value::List(_) | Value::Map(_) | Value::Opaque(_) => {
                self.charge_size(one)?;
                value::json(one).unwrap_or_default().to_string()
            }
            _ => value::json(one)?.to_string(),
        };
        self.charge(1 + text.len() / 10)?;
        Ok(format!("{} {text}", one.type_of()))
    }
}
