//! Static types, and how they follow from schemas.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde_json::{Value as Json, json};

use super::escape;
use crate::schema::{self, Shape};
use crate::validate::error::{entries, list, text};

/// The largest request, which bounds any value that its schema does not.
const REQUEST_BYTES: u64 = 3 << 20;
/// A type of more parts counts as `dyn`: an expression can double its type with each step.
const PARTS_MAX: usize = 32;

/// The type of an expression.
#[derive(Debug, Clone)]
pub struct Type {
    pub(super) name: &'static str,
    /// The type parameters of a list, a map or an optional.
    pub(super) params: Vec<Self>,
    /// The fields of an object.
    pub(super) fields: Option<Arc<BTreeMap<String, Self>>>,
    /// The most items or bytes that the schema allows.
    pub(super) size_max: u64,
    /// The length of the shortest value in JSON.
    bytes_min: u64,
    identity: Identity,
}

/// Tells apart types of one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Identity {
    None,
    /// The number of a type variable. Its name is `dyn`.
    Variable(usize),
    /// The full name of a mutation's type, such as `Object.spec`.
    Path(Arc<str>),
}

impl Type {
    /// Known at run time only.
    pub(crate) const DYN: Self = Self::plain("dyn");

    pub(crate) const fn plain(name: &'static str) -> Self {
        Self {
            name,
            params: Vec::new(),
            fields: None,
            size_max: 0,
            bytes_min: 2,
            identity: Identity::None,
        }
    }

    pub(super) fn with_identity(self, identity: Identity) -> Self {
        Self { identity, ..self }
    }

    pub(super) fn variable(&self) -> Option<usize> {
        if let Identity::Variable(id) = self.identity { Some(id) } else { None }
    }

    /// As upstream, each object of a schema is a type of its own, whatever its fields are.
    pub(super) fn has_same_name(&self, other: &Self) -> bool {
        self.name == other.name
            && self.identity == other.identity
            && self.fields.as_ref().map(Arc::as_ptr) == other.fields.as_ref().map(Arc::as_ptr)
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.has_same_name(other)
            && self.params.len() == other.params.len()
            && self.params.iter().zip(&other.params).all(|(a, b)| a.is_same(b))
    }

    /// Whether this type or a parameter at any depth has that name.
    pub(super) fn mentions(&self, name: &str) -> bool {
        self.name == name || self.params.iter().any(|param| param.mentions(name))
    }

    pub(super) fn map_params(&self, change: impl FnMut(&Self) -> Self) -> Self {
        if self.params.is_empty() {
            return self.clone();
        }
        let changed = Self::generic(self.name, self.params.iter().map(change).collect());
        Self { size_max: self.size_max, bytes_min: self.bytes_min, ..changed }
    }

    pub(crate) fn generic(name: &'static str, params: Vec<Self>) -> Self {
        Some(Self { params, ..Self::plain(name) })
            .filter(|generic| generic.parts() <= PARTS_MAX)
            .unwrap_or(Self::DYN)
    }

    fn parts(&self) -> usize {
        1 + self.params.iter().map(Self::parts).sum::<usize>()
    }

    /// An object type with these fields.
    pub fn object(fields: BTreeMap<String, Self>) -> Self {
        Self { fields: Some(Arc::new(fields)), ..Self::plain("object") }
    }

    /// Adds a field to the object `variables` of a policy.
    pub(crate) fn add_variable(&mut self, name: &str, of: &Self) {
        Arc::make_mut(self.fields.get_or_insert_default())
            .insert(name.to_owned(), of.as_variable());
    }

    /// As upstream, a variable keeps only the types of scalars, lists and maps.
    fn as_variable(&self) -> Self {
        match self.name {
            "bool" | "bytes" | "double" | "duration" | "int" | "string" | "timestamp" | "uint"
            | "null" | "list" | "map" => {
                Self::generic(self.name, self.params.iter().map(Self::as_variable).collect())
            }
            _ => Self::DYN,
        }
    }

    /// The optional of this type.
    pub fn optional(self) -> Self {
        Self::generic("optional_type", vec![self])
    }

    /// The content of an optional; any other type is itself.
    pub(super) fn content(&self) -> &Self {
        if self.name == "optional_type" { &self.params[0] } else { self }
    }

    /// Whether this is exactly the named type, as upstream demands of an expression's result.
    pub(crate) fn is(&self, name: &str) -> bool {
        self.to_string() == name
    }

    /// How many values of it fit into a request.
    pub(crate) fn count_max(&self) -> u64 {
        REQUEST_BYTES / (self.bytes_min + 1)
    }

    /// The type of an OpenAPI schema's values. A `resource` also has a kind and a name.
    pub(crate) fn of_schema(schema: &Json, resource: bool) -> Self {
        let length = schema["maxLength"].as_u64();
        let of_enum = list(&schema["enum"]).iter().filter_map(Json::as_str).map(str::len).max();
        let letters = length.map(|letters| letters.saturating_mul(4));
        let text_max = letters.or_else(|| Some(of_enum? as u64)).unwrap_or(REQUEST_BYTES - 2);
        let collection = |name, mut params: Vec<Self>, each: &str, bound: &str, separators: u64| {
            let each = Self::of_schema(&schema[each], false);
            let fitting = (REQUEST_BYTES - 2) / (each.bytes_min + separators);
            params.push(each);
            Self {
                size_max: schema[bound].as_u64().unwrap_or(fitting),
                ..Self::generic(name, params)
            }
        };
        let (name, bytes_min, size_max) = match (text(schema, "type"), text(schema, "format")) {
            _ if schema["x-kubernetes-int-or-string"] == true => ("dyn", 1, text_max),
            ("array", _) => return collection("list", Vec::new(), "items", "maxItems", 1),
            ("object", _) if schema["additionalProperties"].is_object() => {
                let key = vec![Self::plain("string")];
                return collection("map", key, "additionalProperties", "maxProperties", 6);
            }
            ("object", _) => return Self::of_properties(schema, resource),
            ("string", "byte") => ("bytes", 2, length.unwrap_or(text_max)),
            ("string", "duration") => ("duration", 3, 32),
            ("string", "date") => ("timestamp", 12, 12),
            ("string", "date-time") => ("timestamp", 21, 32),
            ("string", _) => ("string", 2, text_max),
            ("boolean", _) => ("bool", 4, 0),
            ("number", _) => ("double", 1, 0),
            ("integer", _) => ("int", 1, 0),
            _ => return Self::DYN,
        };
        Self { bytes_min, size_max, ..Self::plain(name) }
    }

    fn of_properties(schema: &Json, resource: bool) -> Self {
        let mut fields = BTreeMap::new();
        let mut bytes_min = 2;
        for (name, property) in entries(schema, "properties").filter(|(_, one)| has_type(one)) {
            let field = Self::of_schema(property, false);
            if list(&schema["required"]).iter().any(|required| required == name)
                && property["default"].is_null()
            {
                bytes_min += name.len() as u64 + field.bytes_min + 4;
            }
            fields.extend(escape::encode(name).map(|name| (name, field)));
        }
        if resource || schema["x-kubernetes-embedded-resource"] == true {
            let strings = |names: [&str; 2], to: &mut BTreeMap<String, Self>| {
                for name in names {
                    to.entry(name.into())
                        .or_insert_with(|| Self::of_schema(&json!({"type": "string"}), false));
                }
            };
            let declared = fields.remove("metadata").and_then(|metadata| metadata.fields);
            let mut metadata = Arc::unwrap_or_clone(declared.unwrap_or_default());
            strings(["name", "generateName"], &mut metadata);
            strings(["apiVersion", "kind"], &mut fields);
            fields.insert("metadata".into(), Self::object(metadata));
        }
        Self { bytes_min, ..Self::object(fields) }
    }

    /// The type of a kind's objects, with all their metadata.
    pub(crate) fn of_kind(kind: &crate::Kind) -> Self {
        let Some(custom) = kind.scheme().custom_resource() else {
            return Self::of_definition(&kind.definition, &[]);
        };
        let own = Self::of_properties(custom.schema(), true).fields.unwrap_or_default();
        let mut fields = Arc::unwrap_or_clone(own);
        fields.insert("metadata".into(), Self::of_definition(schema::METADATA, &[]));
        Self::object(fields)
    }

    /// `outer` lists the enclosing definitions, to cut off recursive ones.
    fn of_definition(name: &str, outer: &[&str]) -> Self {
        let definition =
            schema::get(name).filter(|definition| !definition.opaque && !outer.contains(&name));
        let Some(definition) = definition else { return Self::DYN };
        let outer = [outer, &[name]].concat();
        let fields = definition.fields.iter();
        Self::object(
            fields
                .filter_map(|(name, one)| {
                    Some((escape::encode(name)?, Self::of_shape(&one.shape, &outer)))
                })
                .collect(),
        )
    }

    fn of_shape(shape: &Shape, outer: &[&str]) -> Self {
        match shape {
            Shape::Text => Self::plain("string"),
            Shape::Int32 | Shape::Int64 => Self::plain("int"),
            Shape::Number => Self::plain("double"),
            Shape::Boolean => Self::plain("bool"),
            Shape::Time | Shape::MicroTime => Self::plain("timestamp"),
            Shape::Bytes => Self::plain("bytes"),
            Shape::Quantity | Shape::IntOrText | Shape::Any => Self::DYN,
            Shape::Ref(name) => Self::of_definition(name, outer),
            Shape::List(each) => Self::generic("list", vec![Self::of_shape(each, outer)]),
            Shape::Map(each) => {
                Self::generic("map", vec![Self::plain("string"), Self::of_shape(each, outer)])
            }
        }
    }
}

/// As upstream, an expression cannot name a property that lacks a type, or whose items do.
fn has_type(schema: &Json) -> bool {
    let each = [&schema["items"], &schema["additionalProperties"]];
    schema["x-kubernetes-int-or-string"] == true
        || (schema["type"].is_string() && each.iter().all(|one| !one.is_object() || has_type(one)))
}

impl fmt::Display for Type {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Identity::Path(path) = &self.identity {
            return formatter.write_str(path);
        }
        let params: Vec<String> = self.params.iter().map(Self::to_string).collect();
        match params.as_slice() {
            [] => formatter.write_str(self.name),
            _ => write!(formatter, "{}({})", self.name, params.join(", ")),
        }
    }
}
