//! Follows the `Object{…}` literals of a mutation through its type check.
//!
//! Upstream fails at run time if a nested type name is not the path of its field, or if an `Object`
//! is read as a map. We refuse a new expression for either, so that a stored one keeps running.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Type;
use super::object::OBJECT;

const NOT_A_MAP: &str = "an Object cannot be read as a map; write a map such as {'a': 1}";
const NOT_COMPARABLE: &str =
    "Objects whose fields may not be scalars cannot be compared; compare their fields";
const SCALARS: [&str; 7] = ["bool", "bytes", "double", "int", "null", "string", "uint"];

/// The `Object` literals that a value may be, or may hold in lists, maps and patches.
#[derive(Debug, Clone, Default)]
pub(super) struct Objects {
    /// Bit `n` is set if an object may be `n` levels down. Optionals are not levels.
    depths: u64,
    has_fields: bool,
    /// A field may hold a value that upstream compares by how Go stores it.
    has_non_scalars: bool,
    /// The type names that must match the field that gets this value. Two are enough to find a
    /// wrong one.
    names: BTreeSet<Arc<str>>,
    /// The error for a wrong type name within the objects. It counts only in the result.
    pub(super) mismatch: Option<Arc<str>>,
}

impl Objects {
    /// The literal `type_name{}`.
    pub(super) fn literal(type_name: &str) -> Self {
        let names = BTreeSet::from([Arc::from(type_name)]);
        Self { depths: 1, names, ..Self::default() }
    }

    /// Adds a field to a [`Self::literal`].
    pub(super) fn add_field(&mut self, field: &str, of: &Type, value: Self) {
        let is_comparable = SCALARS.contains(&of.name) || of.name.starts_with(OBJECT);
        self.has_non_scalars |= !is_comparable || value.has_non_scalars;
        self.has_fields = true;
        let (Some(owner), None) = (self.names.first(), &self.mismatch) else { return };

        let expected = format!("{owner}.{field}");
        self.mismatch = match value.names.iter().find(|name| ***name != *expected) {
            Some(name) => Some(Arc::from(format!(
                "type mismatch: unexpected type name {name:?}, expected {expected:?}, \
                 which matches field name path from root Object type"
            ))),
            None => value.mismatch,
        };
    }

    /// A `JSONPatch` with this `value`. Upstream checks the names within it only if it is an object.
    pub(super) fn in_patch(self) -> Self {
        let mismatch = if self.may_be_object() { self.mismatch.clone() } else { None };
        Self { names: BTreeSet::new(), mismatch, ..self.in_collection() }
    }

    /// A list or a map of such values.
    pub(super) fn in_collection(self) -> Self {
        Self { depths: self.depths << 1, ..self }
    }

    /// An item or a field of this value. The objects in the field of an object are read as maps.
    pub(super) fn part(&self) -> Self {
        match self.depths >> 1 {
            0 => Self::default(),
            depths => Self { depths, ..self.clone() },
        }
    }

    pub(super) fn union(self, other: &Self) -> Self {
        Self {
            depths: self.depths | other.depths,
            has_fields: self.has_fields || other.has_fields,
            has_non_scalars: self.has_non_scalars || other.has_non_scalars,
            names: self.names.union(&other.names).take(2).cloned().collect(),
            mismatch: self.mismatch.or_else(|| other.mismatch.clone()),
        }
    }

    /// Refuses to read an object as a map. A presence test of an empty object is false upstream too.
    pub(super) fn read_as_map(&self, is_presence_test: bool) -> Result<(), String> {
        if self.may_be_object() && (self.has_fields || !is_presence_test) {
            return Err(NOT_A_MAP.into());
        }
        Ok(())
    }

    /// The objects in the result of a call.
    pub(super) fn of_call(name: &str, args: &[&Self]) -> Result<Self, String> {
        let all = args.iter().copied().fold(Self::default(), Self::union);
        match (name, args) {
            ("size", [map]) | ("@in", [_, map]) | ("_[_]" | "_[?_]", [map, _]) => {
                map.read_as_map(name == "_[?_]")?;
            }
            ("_==_" | "_!=_", [a, b]) if a.has_non_scalars && b.has_non_scalars => {
                return Err(NOT_COMPARABLE.into());
            }
            ("format", _) if all.depths != 0 => return Err(NOT_A_MAP.into()),
            _ => {}
        }

        Ok(match name {
            "_[_]" | "_[?_]" | "first" | "last" => all.part(),
            "flatten" if all.depths >> 2 != 0 => all.part(),
            // Upstream checks no names in a joined list, unless it is a list of patches.
            "_+_" if !all.names.is_empty() => {
                Self { names: BTreeSet::new(), mismatch: None, ..all }
            }
            "_+_" | "_?_:_" | "dyn" | "slice" | "reverse" | "distinct" | "flatten" | "value"
            | "or" | "orValue" | "unwrapOpt" => all,
            _ if name.starts_with("optional.") => all,
            _ => Self::default(),
        })
    }

    fn may_be_object(&self) -> bool {
        self.depths & 1 == 1
    }
}
