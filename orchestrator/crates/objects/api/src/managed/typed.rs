//! Schema-aware operations on values: field sets, comparison and validation.
//!
//! Updates may store lists with the same key twice. Such items are owned together, as a whole.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::fields_v1::{MEMBER, write_key};
use super::set::{self, FieldSet};
use super::topology::Type;
use crate::Object;
use object_model::scan::Json;

/// How two values differ.
#[derive(Debug, Default)]
pub struct Comparison {
    /// Added or modified.
    pub changed: FieldSet,
    /// Present only in the old value.
    pub removed: FieldSet,
}

impl Comparison {
    fn insert(&mut self, element: String, below: Self) {
        if !below.removed.is_empty() {
            self.removed.insert(element.clone(), below.removed);
        }
        self.changed.insert(element, below.changed);
    }
}

impl Type<'_> {
    /// The fields that a value sets.
    pub fn fields(self, value: &Value) -> FieldSet {
        let whole = || FieldSet { member: true, ..FieldSet::default() };
        let Some(children) = self.children(value) else { return whole() };
        let mut set = FieldSet { member: value.is_object() && children.is_empty(), ..whole() };
        for child in children {
            let twice = set.children.contains_key(&child.element);
            let mut below = if twice { whole() } else { child.of.fields(child.value) };
            below.member |= !child.named;
            set.insert(child.element, below);
        }
        set
    }

    /// The set with every named field that leads to a member: a struct stays as long as any of its
    /// fields has an owner, and goes with the last.
    pub(super) fn with_parents(self, mut set: FieldSet) -> FieldSet {
        for (element, child) in set.children.iter_mut() {
            let (of, named) = self.at(element);
            *child = of.with_parents(std::mem::take(child));
            child.member |= named;
        }
        set
    }

    /// Adapts a set to a changed schema: the owner of part of a now atomic value owns all of it.
    pub fn reconcile(self, set: &mut FieldSet) {
        let Some(first) = set.children.keys().next() else { return };
        let granular =
            if first.starts_with("f:") { self.is_granular() } else { self.keys().is_some() };
        if granular {
            set.children.iter_mut().for_each(|(element, set)| self.at(element).0.reconcile(set));
        } else {
            *set = FieldSet { member: true, ..FieldSet::default() };
        }
    }

    /// How `new` differs from `old`.
    pub fn compare(self, old: &Value, new: &Value) -> Comparison {
        self.compare_present(Some(old), Some(new))
    }

    /// [`Self::compare`] of whole objects, without regard to their `managedFields`.
    #[doc(hidden)]
    pub fn compare_objects(self, old: &Object, new: &Object) -> Comparison {
        if !self.is_granular() {
            return self.compare(old.as_value(), new.as_value());
        }
        let mut found = Comparison::default();
        for name in old.differences(new) {
            let below = self.field(name).0.compare_present(old.field(name), new.field(name));
            found.insert(set::field(name), below);
        }
        found
    }

    fn compare_present(self, old: Option<&Value>, new: Option<&Value>) -> Comparison {
        match (old, new) {
            _ if old == new => Comparison::default(),
            (None, Some(new)) => Comparison { changed: self.paths(new), ..Comparison::default() },
            (Some(old), None) => Comparison { removed: self.paths(old), ..Comparison::default() },
            (Some(Value::Object(old)), Some(Value::Object(new))) if self.is_granular() => {
                self.compare_fields(old, new)
            }
            _ => self.compare_parts(old.unwrap_or_default(), new.unwrap_or_default()),
        }
    }

    /// The paths of a value and of all its parts.
    fn paths(self, value: &Value) -> FieldSet {
        let below = (value.is_object() || value.is_array()).then(|| {
            let mut text = String::with_capacity(1024);
            self.write_paths(value, &mut text);
            FieldSet::of_text(Json::new(&text)).expect("written as a JSON object")
        });
        FieldSet { member: true, ..below.unwrap_or_default() }
    }

    /// Appends [`Self::paths`] in JSON.
    fn write_paths(self, value: &Value, to: &mut String) {
        to.push('{');
        match value {
            Value::Object(fields) if !fields.is_empty() && self.is_granular() => {
                to.push_str(MEMBER);
                for (name, value) in fields {
                    write_key("f:", name, to);
                    let is_nested = value.is_object() || value.is_array();
                    let of = if is_nested { self.field(name).0 } else { Self::Opaque };
                    of.write_paths(value, to);
                }
            }
            Value::Array(_) => {
                let mut items = self.children(value).unwrap_or_default();
                items.sort_unstable_by(|one, other| one.element.cmp(&other.element));
                to.push_str(if items.is_empty() { "" } else { MEMBER });
                for alike in items.chunk_by(|one, other| one.element == other.element) {
                    write_key("", &alike[0].element, to);
                    let of = if alike.len() == 1 { alike[0].of } else { Self::Opaque };
                    of.write_paths(alike[0].value, to);
                }
            }
            _ => {}
        }
        to.push('}');
    }

    /// Compares two granular maps. Equal fields, which most are, cost no allocation.
    fn compare_fields(self, old: &Map<String, Value>, new: &Map<String, Value>) -> Comparison {
        let mut found = Comparison::default();
        let of_old = old.iter().map(|(name, value)| (name, Some(value), new.get(name)));
        let added = new.iter().filter(|(name, _)| !old.contains_key(*name));
        let all = of_old.chain(added.map(|(name, value)| (name, None, Some(value))));
        for (name, old, new) in all.filter(|(_, old, new)| old != new) {
            found.insert(set::field(name), self.field(name).0.compare_present(old, new));
        }
        found
    }

    /// Compares any two values that differ.
    fn compare_parts(self, old: &Value, new: &Value) -> Comparison {
        let mut found = Comparison::default();
        let mut parts: BTreeMap<String, (Self, [Vec<&Value>; 2])> = BTreeMap::new();
        let mut atomic = false;
        for (side, value) in [old, new].into_iter().enumerate().filter(|(_, it)| !it.is_null()) {
            let children = self.children(value);
            atomic |= children.is_none();
            for child in children.into_iter().flatten() {
                let part =
                    parts.entry(child.element).or_insert_with(|| (child.of, [vec![], vec![]]));
                part.1[side].push(child.value);
            }
        }
        let same_number = (old.is_f64() || new.is_f64()) && old.as_f64() == new.as_f64();
        found.changed.member = (atomic || parts.is_empty()) && !same_number;
        for (element, (of, [old, new])) in parts {
            let mut below = of.compare_present(only(&old), only(&new));
            below.changed.member |= new.len() > 1 && old != new;
            below.removed.member |= old.len() > 1 && new.len() <= 1;
            found.insert(element, below);
        }
        found
    }

    /// The path of a list or a map in a value that can only be replaced as a whole. As upstream,
    /// only the fields that the schema names are searched.
    pub(crate) fn first_atomic(self, value: &Value) -> Option<String> {
        let Some(children) = self.children(value) else {
            return (value.is_array() || value.is_object()).then(String::new);
        };
        children.iter().filter(|child| child.named || value.is_array()).find_map(|child| {
            Some(set::show(&child.element) + &child.of.first_atomic(child.value)?)
        })
    }

    /// Why a value cannot be applied, as `.path: reason`.
    pub fn validate(self, value: &Value) -> Result<(), String> {
        let is = match value {
            Value::Null => return Ok(()),
            Value::Object(_) => "map",
            Value::Array(_) => "list",
            Value::String(_) => "string",
            Value::Number(_) => "numeric",
            Value::Bool(_) => "boolean",
        };
        if let Some(expected) = self.expected().filter(|expected| !expected.starts_with(is)) {
            return Err(format!(": expected {expected}, got {is}"));
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            let Some((of, _)) = self.declared(name) else {
                return Err(format!(".{name}: field not declared in schema"));
            };
            of.validate(value).map_err(|why| format!(".{name}{why}"))?;
        }
        value.as_array().map_or(Ok(()), |items| self.validate_items(items))
    }

    fn validate_items(self, items: &[Value]) -> Result<(), String> {
        let keys = self.keys();
        let of = self.item();
        let mut seen = BTreeSet::new();
        for (nth, item) in items.iter().enumerate() {
            let Some(keys) = &keys else {
                of.validate(item).map_err(|why| format!("[{nth}]{why}"))?;
                continue;
            };
            let element = of.element(keys, item);
            let refuse = |why: &str| Err(format!(": element {nth}: associative list {why}"));
            if keys.is_empty() && item.is_null() {
                return refuse("without keys has an element that's an explicit null");
            } else if !keys.is_empty() && !item.is_object() {
                return refuse("with keys may not have non-map elements");
            } else if element == "k:{}" {
                return refuse(&format!(
                    "with keys has an element that omits all key fields {keys:?} (and doesn't have \
                     default values for any key fields)"
                ));
            }
            of.validate(item).map_err(|why| set::show(&element) + &why)?;
            if let Some(twice) = seen.replace(element) {
                return Err(format!(": duplicate entries for key {}", set::show(&twice)));
            }
        }
        Ok(())
    }
}

fn only<'a>(values: &[&'a Value]) -> Option<&'a Value> {
    match values {
        [value] => Some(*value),
        _ => None,
    }
}
