//! The strategic merge patch.
//!
//! Maps merge field by field and a null removes, as in RFC 7386. Lists replace unless the schema
//! marks them `merge`: then lists of scalars are sets, and lists of objects are maps by their merge
//! key. Directives in the patch say what plain data cannot:
//!
//! | directive | meaning |
//! |---|---|
//! | `$patch: replace` in a map | the map replaces the present one |
//! | `$patch: delete` in a map | the map becomes empty |
//! | `$patch: delete` in an item | the item with that merge key goes |
//! | `$patch: replace` in an item | the other items of the patch replace the list |
//! | `$retainKeys: [a, b]` in a map | present fields other than these go first |
//! | `$deleteFromPrimitiveList/x: [1]` | these scalars leave the list `x` |
//! | `$setElementOrder/x: [...]` | items of `x` are brought into this order |
//!
//! In a merged list, the items that the patch names follow the patch's order. Items that only the
//! server had keep their positions relative to those as far as possible.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::schema::{self, Shape};
use crate::status::Status;

const PATCH: &str = "$patch";
const RETAIN: &str = "$retainKeys";
const DELETE_PRIMITIVES: &str = "$deleteFromPrimitiveList/";
const ORDER: &str = "$setElementOrder/";

type Fields = Map<String, Value>;

/// The schema of the current value. Without a definition, maps merge and lists replace.
#[derive(Clone, Copy)]
struct Type<'a> {
    definition: Option<&'a str>,
}

/// The patch strategy and merge key of one field.
struct MergeRule<'a> {
    /// Type of the field's value, or of its items.
    inner: Type<'a>,
    merge: bool,
    replace: bool,
    key: Option<&'a str>,
}

impl<'a> Type<'a> {
    fn field(self, name: &str) -> MergeRule<'a> {
        let field = self.definition.and_then(|definition| schema::field(definition, name));
        let Some(field) = field else {
            let inner = Type { definition: None };
            return MergeRule { inner, merge: false, replace: false, key: None };
        };
        let has = |expected| {
            field.patch_strategy.as_deref().is_some_and(|all| all.split(',').any(|s| s == expected))
        };
        let definition = match &field.shape {
            Shape::Ref(name) => Some(name.as_str()),
            Shape::List(items) => items.reference(),
            _ => None,
        };
        MergeRule {
            inner: Type { definition },
            merge: has("merge"),
            replace: has("replace"),
            key: field.patch_merge_key.as_deref(),
        }
    }
}

fn bad(why: impl Into<String>) -> Status {
    Status::bad_request(why)
}

/// Merges a patch into a value of a definition.
pub(super) fn merge(definition: &str, value: &mut Value, patch: Value) -> Result<(), Status> {
    let (Value::Object(fields), Value::Object(patch)) = (value, patch) else {
        return Err(bad("a strategic merge patch and what it changes must be objects"));
    };
    merge_map(Type { definition: Some(definition) }, fields, patch)
}

fn merge_map(of: Type<'_>, original: &mut Fields, mut patch: Fields) -> Result<(), Status> {
    match patch.remove(PATCH) {
        None => {}
        Some(Value::String(word)) if word == "replace" => {
            *original = plain_map(patch);
            return Ok(());
        }
        Some(Value::String(word)) if word == "delete" => {
            original.clear();
            return Ok(());
        }
        Some(other) => return Err(bad(format!("unknown patch type: {other} in map"))),
    }
    retain_keys(original, &mut patch)?;
    set_orders(of, original, &mut patch)?;
    for (name, value) in patch {
        if let Some(list) = name.strip_prefix(DELETE_PRIMITIVES) {
            delete_primitives(original, list, &value)?;
            continue;
        }
        if value.is_null() {
            original.remove(&name);
            continue;
        }
        let rule = of.field(&name);
        match (original.get_mut(&name), value) {
            (Some(Value::Object(present)), Value::Object(value))
                if !rule.replace || value.contains_key(PATCH) =>
            {
                merge_map(rule.inner, present, value)?;
            }
            (Some(Value::Array(present)), Value::Array(items)) if rule.merge => {
                let merged = merge_list(&rule, std::mem::take(present), items)?;
                *present = merged;
            }
            (_, value) if is_directive(&value) => {
                original.remove(&name);
            }
            (_, value) => {
                original.insert(name, plain(value));
            }
        }
    }
    Ok(())
}

/// Whether a value is a `$patch` directive, which means nothing without an existing value.
fn is_directive(value: &Value) -> bool {
    value.get(PATCH).is_some()
}

/// Drops directives and nulls from a new value.
fn plain(value: Value) -> Value {
    match value {
        Value::Object(fields) => Value::Object(plain_map(fields)),
        Value::Array(items) => Value::Array(plain_list(items)),
        other => other,
    }
}

fn plain_list(items: Vec<Value>) -> Vec<Value> {
    items.into_iter().filter(|item| !is_directive(item)).map(plain).collect()
}

fn plain_map(fields: Fields) -> Fields {
    let directive = |name: &str| {
        name == PATCH
            || name == RETAIN
            || name.starts_with(ORDER)
            || name.starts_with(DELETE_PRIMITIVES)
    };
    let kept = fields
        .into_iter()
        .filter(|(name, value)| !value.is_null() && !directive(name) && !is_directive(value));
    kept.map(|(name, value)| (name, plain(value))).collect()
}

fn retain_keys(original: &mut Fields, patch: &mut Fields) -> Result<(), Status> {
    let Some(names) = patch.remove(RETAIN) else { return Ok(()) };
    let Value::Array(names) = names else {
        return Err(bad("invalid patch format of retainKeys"));
    };
    let retained: BTreeSet<&str> = names.iter().filter_map(Value::as_str).collect();
    let named = |name: &String| name.starts_with('$') || retained.contains(name.as_str());
    if !patch.iter().all(|(name, value)| value.is_null() || named(name)) {
        return Err(bad("invalid patch format of retainKeys"));
    }
    original.retain(|name, _| retained.contains(name.as_str()));
    Ok(())
}

fn delete_primitives(original: &mut Fields, list: &str, gone: &Value) -> Result<(), Status> {
    let Value::Array(gone) = gone else {
        return Err(bad("invalid patch format of primitive list"));
    };
    if let Some(Value::Array(items)) = original.get_mut(list) {
        let gone: BTreeSet<String> = gone.iter().map(Value::to_string).collect();
        items.retain(|item| !gone.contains(&item.to_string()));
    }
    Ok(())
}

/// Merges and orders every list for which the patch gives an order.
fn set_orders(of: Type<'_>, original: &mut Fields, patch: &mut Fields) -> Result<(), Status> {
    let names: Vec<String> =
        patch.keys().filter_map(|name| name.strip_prefix(ORDER)).map(str::to_owned).collect();
    for name in names {
        let order = patch.remove(&format!("{ORDER}{name}"));
        let Some(Value::Array(order)) = order else {
            return Err(bad("invalid patch format of setElementOrder list"));
        };
        let rule = of.field(&name);
        let items = match patch.remove(&name) {
            None => None,
            Some(Value::Array(items)) => Some(items),
            // A null removes the list, whatever its order; the common path does that.
            Some(other) => {
                patch.insert(name, other);
                continue;
            }
        };
        let present = match original.get_mut(&name) {
            Some(Value::Array(present)) => Some(std::mem::take(present)),
            _ => None,
        };
        let server_order = Positions::of(rule.key, present.as_deref().unwrap_or_default());
        let merged = match (present, items) {
            (None, None) => continue,
            (Some(present), None) => present,
            // Not merged with each other: ports of two protocols have one merge key.
            (None, Some(items)) => plain_list(items),
            (Some(present), Some(items)) => merge_list(&rule, present, items)?,
        };
        let order = Positions::of(rule.key, &order);
        let ordered = in_order(rule.key, merged, &order, &server_order);
        original.insert(name, Value::Array(ordered));
    }
    Ok(())
}

/// An item's identity as JSON text: the value of the merge key, or the scalar itself.
fn identity(key: Option<&str>, item: &Value) -> Option<String> {
    match (key, item) {
        (Some(key), Value::Object(fields)) => fields.get(key).map(Value::to_string),
        (None, Value::Object(_)) => None,
        (_, scalar) => Some(scalar.to_string()),
    }
}

/// The index of each item of a list, by identity. Among duplicates the first counts.
#[derive(Default)]
struct Positions(BTreeMap<String, usize>);

impl Positions {
    fn of(key: Option<&str>, list: &[Value]) -> Self {
        let mut positions = Self::default();
        for (nth, item) in list.iter().enumerate() {
            positions.add(key, item, nth);
        }
        positions
    }

    fn add(&mut self, key: Option<&str>, item: &Value, nth: usize) {
        if let Some(identity) = identity(key, item) {
            self.0.entry(identity).or_insert(nth);
        }
    }

    fn find(&self, key: Option<&str>, item: &Value) -> Option<usize> {
        self.0.get(&identity(key, item)?).copied()
    }
}

fn merge_list(
    rule: &MergeRule<'_>,
    original: Vec<Value>,
    patch: Vec<Value>,
) -> Result<Vec<Value>, Status> {
    let server_order = Positions::of(rule.key, &original);
    let (merged, order) = if patch.iter().chain(&original).any(Value::is_object) {
        merge_objects(rule, original, patch)?
    } else {
        let order = Positions::of(rule.key, &patch);
        let mut merged = original;
        let mut known: BTreeSet<String> = merged.iter().map(Value::to_string).collect();
        merged.extend(patch.into_iter().filter(|item| known.insert(item.to_string())));
        (merged, order)
    };
    Ok(in_order(rule.key, merged, &order, &server_order))
}

/// Merges a list of objects by key. Returns it with the order of the patch's items.
fn merge_objects(
    rule: &MergeRule<'_>,
    mut original: Vec<Value>,
    patch: Vec<Value>,
) -> Result<(Vec<Value>, Positions), Status> {
    let Some(key) = rule.key else {
        return Err(bad("unable to merge a list of objects without a merge key"));
    };
    let (directives, items): (Vec<Value>, Vec<Value>) =
        patch.into_iter().partition(|item| item.get(PATCH).is_some());
    let order = Positions::of(Some(key), &items);
    let mut gone = BTreeSet::new();
    for directive in &directives {
        match directive[PATCH].as_str() {
            Some("replace") => return Ok((items.into_iter().map(plain).collect(), order)),
            Some("delete") => {
                gone.insert(identity(Some(key), directive).ok_or_else(|| no_key(directive, key))?);
            }
            _ => return Err(bad(format!("unknown patch type: {} in list", directive[PATCH]))),
        }
    }
    if !gone.is_empty() {
        original.retain(|item| identity(Some(key), item).is_none_or(|own| !gone.contains(&own)));
    }
    let mut positions = Positions::of(Some(key), &original);
    for item in items {
        if identity(Some(key), &item).is_none() {
            return Err(no_key(&item, key));
        }
        match positions.find(Some(key), &item) {
            Some(nth) => {
                if let (Value::Object(present), Value::Object(item)) = (&mut original[nth], item) {
                    merge_map(rule.inner, present, item)?;
                }
            }
            None => {
                positions.add(Some(key), &item, original.len());
                original.push(plain(item));
            }
        }
    }
    Ok((original, order))
}

fn no_key(item: &Value, key: &str) -> Status {
    bad(format!("map: {item} does not contain declared merge key: {key}"))
}

/// Sorts a list. Items in `order` follow that order; the others follow `server_order`, and precede
/// an ordered item exactly if they did there.
fn in_order(
    key: Option<&str>,
    list: Vec<Value>,
    order: &Positions,
    server_order: &Positions,
) -> Vec<Value> {
    let (mut named, mut others): (Vec<Value>, Vec<Value>) =
        list.into_iter().partition(|item| order.find(key, item).is_some());
    named.sort_by_cached_key(|item| order.find(key, item));
    others.sort_by_cached_key(|item| server_order.find(key, item));

    let mut ordered = Vec::with_capacity(named.len() + others.len());
    let mut named = named.into_iter().peekable();
    let mut others = others.into_iter().peekable();
    while let (Some(other), Some(name)) = (others.peek(), named.peek()) {
        let before = match (server_order.find(key, other), server_order.find(key, name)) {
            (Some(other), Some(name)) => other < name,
            _ => false,
        };
        ordered.extend(if before { others.next() } else { named.next() });
    }
    ordered.extend(others);
    ordered.extend(named);
    ordered
}

#[cfg(test)]
mod tests;
