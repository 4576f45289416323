//! Server-side apply on values: merges a configuration, and prunes fields that it no longer sets.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::set::{self, FieldSet};
use super::topology::{Child, Type};

impl Type<'_> {
    /// Merges `config` into `live`.
    pub fn merge(self, live: &Value, config: &Value) -> Value {
        if let (Value::Object(live), Value::Object(config)) = (live, config)
            && self.is_granular()
        {
            let kept = live.iter().filter(|(name, _)| !config.contains_key(*name));
            let stated = config.iter().map(|(name, value)| {
                let live = live.get(name).unwrap_or(&Value::Null);
                (name.clone(), self.field(name).0.merge(live, value))
            });
            return kept.map(|(name, value)| (name.clone(), value.clone())).chain(stated).collect();
        }
        match (self.children(live), self.children(config)) {
            (Some(old), Some(new)) if live.is_array() && config.is_array() => {
                merge_items(&old, &new)
            }
            // A null leaves the existing children alone.
            (Some(old), None) if config.is_null() && !old.is_empty() => live.clone(),
            _ => config.clone(),
        }
    }

    /// Pruning, step one: `merged` without the fields that the manager applied `last` time.
    pub fn without(self, merged: &Value, last: &FieldSet) -> Value {
        self.remove(merged, &self.with_parents(last.clone()))
    }

    /// Step two: restores from `merged` the fields that any manager owns.
    pub fn restore_owned(self, merged: &Value, pruned: &Value, owned: FieldSet) -> Value {
        let mut gone = self.missing(merged, pruned);
        gone.subtract(&self.with_parents(owned));
        self.remove(merged, &gone)
    }

    /// Step three: restores fields that the manager never applied, such as defaults, if their
    /// parent stays.
    pub fn restore_unowned(self, merged: &Value, pruned: &Value, last: &FieldSet) -> Value {
        let gone = self.missing(merged, pruned).intersection(&self.with_parents(last.clone()));
        self.remove(merged, &gone)
    }

    fn missing(self, merged: &Value, pruned: &Value) -> FieldSet {
        let mut gone = self.with_parents(self.fields(merged));
        gone.subtract(&self.with_parents(self.fields(pruned)));
        gone
    }

    /// A value without the members of a set. A map or a list that loses its last part is null.
    fn remove(self, value: &Value, gone: &FieldSet) -> Value {
        let rest = |of: Self, element: &str, value: &Value| match gone.children.get(element) {
            None => Some(value.clone()),
            Some(below) => (!below.member).then(|| of.remove(value, below)),
        };
        match value {
            Value::Object(fields) if self.is_granular() => {
                let kept = fields.iter().filter_map(|(name, value)| {
                    Some((name.clone(), rest(self.field(name).0, &set::field(name), value)?))
                });
                Some(kept.collect::<serde_json::Map<_, _>>()).filter(|kept| !kept.is_empty()).into()
            }
            Value::Object(_) | Value::Array(_) => {
                let items = self.children(value).into_iter().flatten();
                let kept = items.filter_map(|item| rest(item.of, &item.element, item.value));
                Some(kept.collect::<Vec<_>>()).filter(|kept| !kept.is_empty()).into()
            }
            scalar => scalar.clone(),
        }
    }
}

/// Merges lists in the order of `config`. An item that only `live` has stays in front of the shared
/// item that it preceded.
fn merge_items(live: &[Child<'_, '_>], config: &[Child<'_, '_>]) -> Value {
    let mut present: BTreeMap<&str, &Value> = BTreeMap::new();
    for item in live {
        // Items with the same key are replaced, not merged.
        present
            .entry(&item.element)
            .and_modify(|value| *value = &Value::Null)
            .or_insert(item.value);
    }
    let stated: BTreeSet<&str> = config.iter().map(|item| item.element.as_str()).collect();
    let is_shared = |item: &Child<'_, '_>| present.contains_key(item.element.as_str());
    let is_stated = |item: &&Child<'_, '_>| stated.contains(item.element.as_str());
    let mut live = live.iter();
    let mut merged = Vec::new();
    for run in config.split_inclusive(is_shared) {
        let last = run.last().map(|item| &item.element);
        let passed = live.by_ref().take_while(|item| Some(&item.element) != last);
        merged.extend(passed.filter(|item| !is_stated(item)).map(|item| item.value.clone()));
        merged.extend(run.iter().map(|item| {
            let old = present.get(item.element.as_str()).copied().unwrap_or(&Value::Null);
            item.of.merge(old, item.value)
        }));
    }
    merged.extend(live.filter(|item| !is_stated(item)).map(|item| item.value.clone()));
    merged.into()
}
