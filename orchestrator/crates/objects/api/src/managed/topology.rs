//! The merge topology of values: which are atomic, and which keys identify the items of a list.
//!
//! [`Type`] is one view over the schema of the built-in kinds and the OpenAPI schemas of custom
//! resources.

use serde_json::{Map, Value, json};

use super::fields_v1::{write_key, write_string};
use super::set;
use crate::Kind;
use crate::schema::{self, Definition, Field, METADATA, Shape};

/// The type of a value.
#[derive(Debug, Clone, Copy)]
pub enum Type<'a> {
    /// A built-in struct.
    Struct { definition: &'a Definition, atomic: bool },
    /// Any other built-in type, with the field whose marks apply to it.
    BuiltIn(&'a Shape, Option<&'a Field>),
    /// Part of a custom resource. A `resource` has `apiVersion`, `kind` and `metadata`; an `open`
    /// one keeps unknown fields.
    Custom { schema: &'a Value, resource: bool, open: bool },
    /// No schema: maps are granular, lists atomic.
    Deduced,
    /// No schema, and atomic.
    Opaque,
}

/// A part of a value that can be owned by itself.
pub(super) struct Child<'a, 'v> {
    pub(super) element: String,
    pub(super) of: Type<'a>,
    /// It is a field that the schema names, not a key of a map or an item of a list.
    pub(super) named: bool,
    pub(super) value: &'v Value,
}

impl<'a> Type<'a> {
    /// The type of the objects of a kind.
    pub fn of(kind: &'a Kind) -> Self {
        match kind.scheme().custom_resource() {
            Some(custom) => Self::custom(custom.schema(), true, false),
            None => Self::definition(&kind.definition),
        }
    }

    /// A built-in type by the name of its definition.
    pub fn definition(name: &str) -> Self {
        Self::marked(name, None)
    }

    fn marked(name: &str, map_type: Option<&str>) -> Self {
        match schema::get(name) {
            Some(definition) if definition.opaque => Self::Opaque,
            Some(definition) => {
                let map_type = map_type.or(definition.map_type.as_deref());
                Self::Struct { definition, atomic: map_type == Some("atomic") }
            }
            None => Self::Deduced,
        }
    }

    fn built_in(shape: &'a Shape, field: Option<&'a Field>) -> Self {
        match shape {
            Shape::Ref(name) => {
                Self::marked(name, field.and_then(|field| field.map_type.as_deref()))
            }
            Shape::Any => Self::Deduced,
            _ => Self::BuiltIn(shape, field),
        }
    }

    fn custom(schema: &'a Value, root: bool, open: bool) -> Self {
        Self::Custom {
            schema,
            resource: root || schema["x-kubernetes-embedded-resource"] == true,
            open: open || schema["x-kubernetes-preserve-unknown-fields"] == true,
        }
    }

    /// The type of a field and whether the schema names it; `None` where there is no such field.
    pub(super) fn declared(self, name: &str) -> Option<(Self, bool)> {
        match self {
            Self::Struct { definition, .. } => {
                let field = definition.fields.get(name)?;
                Some((Self::built_in(&field.shape, Some(field)), true))
            }
            Self::BuiltIn(Shape::Map(items), _) => Some((Self::built_in(items, None), false)),
            Self::BuiltIn(..) => None,
            Self::Custom { resource: true, .. } if name == "metadata" => {
                Some((Self::definition(METADATA), true))
            }
            Self::Custom { resource: true, .. } if matches!(name, "apiVersion" | "kind") => {
                Some((Self::BuiltIn(&Shape::Text, None), true))
            }
            Self::Custom { schema, open, .. } => {
                let named = &schema["properties"];
                let others = &schema["additionalProperties"];
                match named.get(name) {
                    Some(schema) => Some((Self::custom(schema, false, open), true)),
                    None if others.is_object() => Some((Self::custom(others, false, open), false)),
                    None => (open || others == true || named.is_null())
                        .then_some((Self::Deduced, false)),
                }
            }
            Self::Deduced | Self::Opaque => Some((self, false)),
        }
    }

    /// [`Self::declared`] for a field that exists, even if the current schema lacks it.
    pub(super) fn field(self, name: &str) -> (Self, bool) {
        self.declared(name).unwrap_or((Self::Deduced, false))
    }

    /// The type of the items of a list.
    pub(super) fn item(self) -> Self {
        match self {
            Self::BuiltIn(Shape::List(items), _) => Self::built_in(items, None),
            Self::Custom { schema, open, .. } => Self::custom(&schema["items"], false, open),
            _ => Self::Opaque,
        }
    }

    /// The type behind a path element, and whether that is a named field.
    pub(super) fn at(self, element: &str) -> (Self, bool) {
        element.strip_prefix("f:").map_or_else(|| (self.item(), false), |name| self.field(name))
    }

    /// The expected JSON type, as the error message names it; `None` for any.
    pub(super) fn expected(self) -> Option<&'static str> {
        const NUMERIC: &str = "numeric (int or float)";
        Some(match self {
            Self::Struct { .. } | Self::BuiltIn(Shape::Map(_), _) => "map",
            Self::BuiltIn(Shape::List(_), _) => "list",
            Self::BuiltIn(Shape::Text | Shape::Bytes, _) => "string",
            Self::BuiltIn(Shape::Int32 | Shape::Int64 | Shape::Number, _) => NUMERIC,
            Self::BuiltIn(Shape::Boolean, _) => "boolean",
            Self::Custom { schema, .. } => match schema["type"].as_str()? {
                "object" => "map",
                "array" => "list",
                "integer" | "number" => NUMERIC,
                "boolean" => "boolean",
                _ => "string",
            },
            Self::BuiltIn(..) | Self::Deduced | Self::Opaque => return None,
        })
    }

    /// Whether the fields of a map are owned one by one.
    pub(super) fn is_granular(self) -> bool {
        match self {
            Self::Struct { atomic, .. } => !atomic,
            Self::BuiltIn(_, field) => {
                field.is_none_or(|field| field.map_type.as_deref() != Some("atomic"))
            }
            Self::Custom { schema, .. } => schema["x-kubernetes-map-type"] != "atomic",
            Self::Deduced => true,
            Self::Opaque => false,
        }
    }

    /// The key fields of a list's items: empty for a set, `None` for an atomic list.
    pub(super) fn keys(self) -> Option<Vec<&'a str>> {
        match self {
            Self::BuiltIn(Shape::List(_), Some(field)) => match field.list_type.as_deref() {
                Some("atomic") => None,
                Some(_) => Some(field.list_map_keys.iter().map(String::as_str).collect()),
                None => (field.patch_strategy.as_deref()?.starts_with("merge"))
                    .then(|| field.patch_merge_key.as_deref().into_iter().collect()),
            },
            Self::Custom { schema, .. } => {
                let keys = schema["x-kubernetes-list-map-keys"].as_array().into_iter().flatten();
                matches!(schema["x-kubernetes-list-type"].as_str()?, "set" | "map")
                    .then(|| keys.filter_map(Value::as_str).collect())
            }
            _ => None,
        }
    }

    /// The path element of an item of this type in a list with these keys.
    pub(super) fn element(self, keys: &[&str], item: &Value) -> String {
        if keys.is_empty() {
            return format!("v:{item}");
        }
        if let [name] = keys
            && let Some(Value::String(value)) = item.get(name)
        {
            let mut element = String::with_capacity(name.len() + value.len() + 16) + "k:{";
            write_key("", name, &mut element);
            write_string("", value, &mut element);
            return element + "}";
        }
        let key = |name: &&str| {
            let value = item.get(name).cloned().or_else(|| self.default_key(name))?;
            Some(((*name).to_owned(), value))
        };
        format!("k:{}", Value::Object(keys.iter().filter_map(key).collect::<Map<_, _>>()))
    }

    /// The value assumed for a key field that an item omits.
    fn default_key(self, name: &str) -> Option<Value> {
        match (self.field(name).0, name) {
            (Self::Custom { schema, .. }, _) => schema.get("default").cloned(),
            // Built-in keys are Go's zero values but for these two, of ports and of devices.
            (Self::BuiltIn(..), "protocol") => Some(json!("TCP")),
            (Self::BuiltIn(..), "shareID") => None,
            (Self::BuiltIn(Shape::Text, _), _) => Some(json!("")),
            (Self::BuiltIn(..), _) => Some(json!(0)),
            _ => None,
        }
    }

    /// The parts of a value; `None` where it is owned as a whole.
    pub(super) fn children<'v>(self, value: &'v Value) -> Option<Vec<Child<'a, 'v>>> {
        match value {
            Value::Object(fields) if self.is_granular() => {
                let child = |(name, value): (&String, &'v Value)| {
                    let (of, named) = self.field(name);
                    Child { element: set::field(name), of, named, value }
                };
                Some(fields.iter().map(child).collect())
            }
            Value::Array(items) => {
                let keys = self.keys()?;
                let of = self.item();
                let child =
                    |value| Child { element: of.element(&keys, value), of, named: false, value };
                Some(items.iter().map(child).collect())
            }
            _ => None,
        }
    }
}
