//! The values of `Object{…}`, `Object.spec{…}` and `JSONPatch{…}` in mutating policies.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;

use kube_cel::cel::objects::{Key, Map, Opaque};

use super::value::{self, downcast};
use super::{Evaluator, Value};

pub(super) const OBJECT: &str = "Object";
pub(super) const PATCH: &str = "JSONPatch";
/// The fields of a `JSONPatch` beside `value`. An empty one counts as not set.
pub(super) const PATCH_STRINGS: [&str; 3] = ["op", "path", "from"];

#[derive(Debug)]
pub(super) struct Object {
    type_name: Arc<String>,
    /// A map of the fields.
    pub(super) fields: Value,
    /// The fields as a selection gives them: as upstream, objects within an `Object` become maps.
    selectable: Value,
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        if self.type_name != other.type_name {
            return false;
        }
        if self.is_patch() {
            self.fields == other.fields
        } else {
            deep_equal(&self.fields, &other.fields)
        }
    }
}

impl Eq for Object {}

impl Opaque for Object {
    fn runtime_type_name(&self) -> &str {
        self.type_name.as_str()
    }
}

impl Object {
    pub(super) fn is_patch(&self) -> bool {
        self.type_name.as_str() == PATCH
    }

    /// The `value` of two patches that differ in nothing else.
    pub(super) fn values_of_like_patches<'v>(
        &'v self,
        other: &'v Self,
    ) -> Option<(&'v Value, &'v Value)> {
        let is_same = |name| value::field(&self.fields, name) == value::field(&other.fields, name);
        if !(self.is_patch() && other.is_patch() && PATCH_STRINGS.into_iter().all(is_same)) {
            return None;
        }
        value::field(&self.fields, "value").zip(value::field(&other.fields, "value"))
    }

    /// The value of `object.name`, or of `object.?name`.
    pub(super) fn select(&self, name: &str, maybe: bool) -> Value {
        let found = value::field(&self.selectable, name).cloned();
        let is_string = self.is_patch() && PATCH_STRINGS.contains(&name);
        match found.filter(|found| !(is_string && found.is_zero())) {
            found if maybe => value::optional(found),
            Some(found) => found,
            None if is_string => Value::from(""),
            None => Value::Null,
        }
    }
}

impl Evaluator<'_> {
    /// Checks that the nested type names in a mutation's exported result are their fields' paths.
    pub(crate) fn check_type_names(&self, result: &Value) -> Result<(), String> {
        let roots = match result {
            Value::List(patches) => {
                patches.iter().filter_map(|patch| value::field(contents(patch), "value")).collect()
            }
            object => vec![object],
        };
        roots.into_iter().try_for_each(|root| match downcast::<Object>(root) {
            Some(object) => self.check_names_within(root, &object.type_name),
            None => Ok(()),
        })
    }

    fn check_names_within(&self, one: &Value, path: &str) -> Result<(), String> {
        let object = downcast::<Object>(one);
        match (contents(one), object) {
            (_, Some(object)) if object.is_patch() => Ok(()),
            (_, Some(Object { type_name, .. })) if type_name.as_str() != path => Err(format!(
                "type mismatch: unexpected type name {type_name:?}, expected {path:?}, \
                 which matches field name path from root Object type"
            )),
            (Value::Map(fields), _) => {
                value::entries(fields).iter().try_for_each(|(key, field)| {
                    let longer = object.map(|_| format!("{path}.{key}"));
                    self.check_names_within(field, longer.as_deref().unwrap_or(path))
                })
            }
            // Upstream does not look into a joined list.
            (Value::List(items), _) if !self.marks.joined.contains(one) => {
                items.iter().try_for_each(|item| self.check_names_within(item, path))
            }
            _ => Ok(()),
        }
    }
}

/// An object of the named type.
pub(super) fn build(type_name: &Arc<String>, given: &Map) -> Value {
    let is_patch = type_name.as_str() == PATCH;
    let fields = if is_patch { patch_fields(given) } else { Value::Map(given.clone()) };
    let selectable = if is_patch { fields.clone() } else { with_maps(&fields, 2) };
    Value::Opaque(Arc::new(Object { type_name: Arc::clone(type_name), fields, selectable }))
}

/// The map of an object's fields; any other value is itself.
pub(super) fn contents(one: &Value) -> &Value {
    downcast::<Object>(one).map_or(one, |object| &object.fields)
}

/// Whether a value is an object without fields, which a patch never is.
pub(super) fn is_empty(one: &Value) -> bool {
    downcast::<Object>(one).is_some_and(|object| object.fields.is_zero())
}

/// Go's `reflect.DeepEqual` of cel-go's values, by which upstream compares the fields of objects.
fn deep_equal(a: &Value, b: &Value) -> bool {
    if let (Some(Some(a)), Some(Some(b))) = (value::as_optional(a), value::as_optional(b)) {
        return deep_equal(a, b);
    }
    if let (Some(a), Some(b)) = (downcast::<Object>(a), downcast::<Object>(b)) {
        return a.type_name == b.type_name && deep_equal(&a.fields, &b.fields);
    }
    match (a, b) {
        // A list of cel-go holds a function, so it equals only itself.
        (Value::List(a), Value::List(b)) => Arc::ptr_eq(a, b),
        (Value::Map(a), Value::Map(b)) if Arc::ptr_eq(&a.map, &b.map) => true,
        (Value::Map(a), Value::Map(b)) => {
            let is_in_b = |(key, ours): (&Key, &Value)| {
                b.map.get(key).is_some_and(|theirs| deep_equal(ours, theirs))
            };
            a.map.len() == b.map.len() && a.map.iter().all(is_in_b)
        }
        _ => discriminant(a) == discriminant(b) && a == b,
    }
}

/// As upstream, a patch always has `op` and `path`, and never an empty `from`.
fn patch_fields(given: &Map) -> Value {
    let [op, path, from] = PATCH_STRINGS.map(Key::from);
    let empty = Value::from("");
    let mut fields = BTreeMap::from([(op, empty.clone()), (path, empty.clone())]);
    fields.extend(value::entries(given));
    if fields.get(&from) == Some(&empty) {
        fields.remove(&from);
    }
    value::map(fields)
}

/// A copy of a value whose size has been charged, with a map for each `Object` down to `depth`.
fn with_maps(one: &Value, depth: usize) -> Value {
    let convert = |part: &Value| with_maps(part, depth - 1);
    match (one, downcast::<Object>(one)) {
        (Value::List(items), _) if depth > 0 => {
            Value::List(Arc::new(items.iter().map(convert).collect()))
        }
        (Value::Map(fields), _) if depth > 0 => {
            value::map(fields.map.iter().map(|(key, field)| (key.clone(), convert(field))))
        }
        (_, Some(object)) if !object.is_patch() => object.selectable.clone(),
        _ => one.clone(),
    }
}
