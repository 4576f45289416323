//! Follows the `Object{…}` literals of a mutation through its type check, to refuse the uses for
//! which upstream's result depends on more than the values.
//!
//! Upstream compares objects by how Go holds their fields in memory. It selects a field by the
//! operand's static type, so `dyn(Object{a: 1}).a` is not found.

use super::compile::Node;

pub(super) const NOT_SELECTABLE: &str = "a field of an Object cannot be read through dyn or an \
    optional, or where Objects are mixed with dyn; work on maps such as {'a': 1}, and build the \
    Objects last";
const NOT_COMPARABLE: &str = "Objects whose fields may not be scalars cannot be compared; \
    compare their fields, or convert each as in Object{name: string(x)}";
const COMPARISONS: [&str; 5] = ["_==_", "_!=_", "@in", "indexOf", "lastIndexOf"];
/// The bit of [`Objects::depths`] that also stands for all deeper levels.
const DEEPEST: u64 = 1 << 63;

/// The `Object` literals that a value may be or hold.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Objects {
    /// Bit `n` is set if an object may be `n` levels down. Optionals are not levels.
    depths: u64,
    /// A field may hold a value that upstream compares by how Go stores it.
    has_non_scalars: bool,
}

impl Objects {
    /// A literal without fields.
    pub(super) const EMPTY_LITERAL: Self = Self { depths: 1, has_non_scalars: false };

    /// An `Object` literal with this field.
    pub(super) fn in_field(self, value: &Node) -> Self {
        // Static types are no proof: `dyn(x).orValue('')` is a string for the check.
        let is_comparable = match value {
            Node::Literal(literal) => !matches!(literal, super::Value::Opaque(_)),
            Node::Call { name, .. } if name == "@object" => self.may_be_object(),
            Node::Call { name, .. } => {
                ["bool", "double", "int", "string", "uint"].contains(&&**name)
            }
            _ => false,
        };
        // A selection turns the objects of a field's first two levels into maps.
        let has_non_scalars = self.has_non_scalars || !is_comparable;
        Self { depths: self.depths & !0b11, has_non_scalars }.in_collection()
    }

    /// A list, a map or a patch with such values.
    pub(super) fn in_collection(self) -> Self {
        Self { depths: (self.depths << 1) | (self.depths & DEEPEST), ..self }
    }

    /// An item or a field of this value.
    pub(super) fn part(self) -> Self {
        match (self.depths >> 1) | (self.depths & DEEPEST) {
            0 => Self::default(),
            depths => Self { depths, ..self },
        }
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self {
            depths: self.depths | other.depths,
            has_non_scalars: self.has_non_scalars || other.has_non_scalars,
        }
    }

    pub(super) fn may_be_object(self) -> bool {
        self.depths & 1 == 1
    }

    /// The objects in the result of a call.
    pub(super) fn of_call(name: &str, args: &[Self]) -> Result<Self, String> {
        let compares =
            COMPARISONS.contains(&name) || name == "distinct" || name.starts_with("sets.");
        if compares && args.iter().all(|arg| arg.has_non_scalars) {
            return Err(NOT_COMPARABLE.into());
        }

        let all = args.iter().copied().fold(Self::default(), Self::union);
        Ok(match name {
            "_[_]" | "_[?_]" | "first" | "last" => all.part(),
            // An object may rise to any level within the list.
            "flatten" if all.depths != 0 => {
                Self { depths: (u64::MAX >> all.depths.leading_zeros()) & !1, ..all }
            }
            "_+_" | "_?_:_" | "dyn" | "slice" | "reverse" | "distinct" | "value" | "or"
            | "orValue" | "unwrapOpt" => all,
            _ if name.starts_with("optional.") => all,
            _ => Self::default(),
        })
    }
}
