//! The schema of every kind: which fields there are, of what type, and how lists are merged.
//!
//! The definitions are data (`definitions.json.gz`, made by `make.py`), read at first use; only
//! those that the served kinds refer to stay in memory. The descriptions (`published.json.gz`) are
//! unpacked only when a client asks for OpenAPI documents. The schema drives the check of incoming
//! objects ([`check()`]), semantic equality ([`semantic_eq()`]), the strategic merge ([`field`]) and the
//! published OpenAPI.

mod check;
mod published;
mod same;

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::OnceLock;

use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::check::{
    check, check_changed, decoding_error, salvage, typed, unknown_field, unknown_fields,
    unknown_fields_of,
};
pub use self::published::Published;
pub(crate) use self::same::semantic_eq_as;
pub use self::same::{semantic_eq, semantic_eq_field};

static DATA: &[u8] = include_bytes!("definitions.json.gz");

/// The definition of the metadata of every object.
pub const METADATA: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
/// The definition of the `scale` sub-resource's body.
pub const SCALE: &str = "io.k8s.api.autoscaling.v1.Scale";
/// The definition of the body of a deletion.
pub const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";

/// Definitions that no kind refers to, but requests and responses carry.
const ROOTS: [&str; 16] = [
    SCALE,
    "io.k8s.api.core.v1.Binding",
    "io.k8s.api.policy.v1.Eviction",
    "io.k8s.api.authentication.v1.TokenRequest",
    "io.k8s.api.authentication.v1.SelfSubjectReview",
    "io.k8s.api.authentication.v1.TokenReview",
    "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
    "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
    "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
    "io.k8s.api.authorization.v1.SubjectAccessReview",
    "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions",
    "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta",
    METADATA,
    "io.k8s.apimachinery.pkg.apis.meta.v1.Patch",
    "io.k8s.apimachinery.pkg.apis.meta.v1.Status",
    "io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent",
];

/// The `fieldValidation` parameter: what happens to unknown fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FieldValidation {
    /// They are dropped.
    Ignore,
    /// They are dropped with a warning.
    #[default]
    Warn,
    /// They are an error.
    Strict,
}

/// The type of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shape {
    /// Text.
    Text,
    /// A whole number of 32 bits.
    Int32,
    /// A whole number of 64 bits.
    Int64,
    /// Any number.
    Number,
    /// True or false.
    Boolean,
    /// An amount such as `100m`: text or a number.
    Quantity,
    /// A number or text, such as a port by number or name.
    IntOrText,
    /// A time in seconds.
    Time,
    /// A time in microseconds.
    MicroTime,
    /// Bytes as base64.
    Bytes,
    /// A value of another definition.
    Ref(String),
    /// A list.
    List(Box<Self>),
    /// A map from text.
    Map(Box<Self>),
    /// Anything.
    Any,
}

/// One field of a definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    /// Its type.
    pub shape: Shape,
    /// How a strategic merge treats it: `merge`, `replace`, `retainKeys`, or two of them.
    pub patch_strategy: Option<String>,
    /// The key that identifies the list's items in a strategic merge.
    pub patch_merge_key: Option<String>,
    /// `atomic`, `set` or `map`.
    pub list_type: Option<String>,
    /// The keys that identify the items of a `map` list.
    pub list_map_keys: Vec<String>,
    /// `atomic` or `granular`.
    pub map_type: Option<String>,
}

/// One type of object.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Definition {
    /// Its fields; empty if it is `opaque`.
    pub fields: BTreeMap<String, Field>,
    /// Fields that must be there.
    pub required: Vec<String>,
    /// `atomic` when it is replaced whole.
    pub map_type: Option<String>,
    /// Group, version and kind of the objects it defines.
    pub kinds: Vec<[String; 3]>,
    /// Its content is not described.
    pub opaque: bool,
}

/// A definition by name, such as `io.k8s.api.core.v1.Pod`.
pub fn get(name: &str) -> Option<&'static Definition> {
    // The names begin alike, so a search by their ends compares far less.
    static BY_END: OnceLock<Vec<(u64, &str, &Definition)>> = OnceLock::new();
    let end = |name: &str| {
        name.as_bytes().last_chunk().map_or(0, |end| u64::from_le_bytes(*end)) ^ name.len() as u64
    };
    let all = BY_END.get_or_init(|| {
        let mut all =
            Vec::from_iter(definitions().iter().map(|(name, one)| (end(name), &**name, one)));
        all.sort_unstable_by_key(|(end, name, _)| (*end, *name));
        all
    });
    let nth = all.binary_search_by_key(&(end(name), name), |(end, name, _)| (*end, *name)).ok()?;
    Some(all[nth].2)
}

/// One field of a definition.
pub fn field(definition_name: &str, field: &str) -> Option<&'static Field> {
    get(definition_name)?.fields.get(field)
}

/// All definitions that the kinds of this server reach, by name.
pub fn definitions() -> &'static BTreeMap<String, Definition> {
    static DEFINITIONS: OnceLock<BTreeMap<String, Definition>> = OnceLock::new();
    DEFINITIONS.get_or_init(|| reachable(&unpack(DATA)))
}

/// Reads one of the embedded files.
fn unpack<T: DeserializeOwned>(packed: &[u8]) -> T {
    let mut text = Vec::new();
    flate2::read::GzDecoder::new(packed)
        .read_to_end(&mut text)
        .expect("the embedded schema is whole: a test reads it");
    serde_json::from_slice(&text).expect("the embedded schema is JSON: a test reads it")
}

/// Whether this is the list of a stable kind that is stored. The kinds use the schema, so it does
/// not ask them; a test compares the two.
fn is_served_list(name: &str) -> bool {
    let unserved = ["alpha", "beta", ".meta.v1.", ".ComponentStatus"];
    name.ends_with("List") && !unserved.iter().any(|word| name.contains(word))
}

fn reachable(all: &BTreeMap<String, Value>) -> BTreeMap<String, Definition> {
    let lists = all.keys().filter(|name| is_served_list(name)).cloned();
    let mut waiting: Vec<String> = ROOTS.into_iter().map(str::to_owned).chain(lists).collect();
    let mut found = BTreeMap::new();
    while let Some(name) = waiting.pop() {
        let Some(value) = all.get(&name).filter(|_| !found.contains_key(&name)) else { continue };
        let definition = read_definition(value);
        for field in definition.fields.values() {
            waiting.extend(field.shape.reference().map(str::to_owned));
        }
        found.insert(name, definition);
    }
    found
}

impl Shape {
    /// The definition that it, or its items, refer to.
    pub fn reference(&self) -> Option<&str> {
        match self {
            Self::Ref(name) => Some(name),
            Self::List(items) | Self::Map(items) => items.reference(),
            _ => None,
        }
    }

    fn read(text: &str) -> Self {
        let inner = |text: &str| Box::new(Self::read(&text[1..text.len() - 1]));
        match text {
            "s" => Self::Text,
            "i32" => Self::Int32,
            "i" => Self::Int64,
            "n" => Self::Number,
            "b" => Self::Boolean,
            "q" => Self::Quantity,
            "x" => Self::IntOrText,
            "t" => Self::Time,
            "u" => Self::MicroTime,
            "y" => Self::Bytes,
            _ if text.starts_with('@') => Self::Ref(text[1..].to_owned()),
            _ if text.starts_with('[') => Self::List(inner(text)),
            _ if text.starts_with('{') => Self::Map(inner(text)),
            _ => Self::Any,
        }
    }
}

fn texts(value: Option<&Value>) -> Vec<String> {
    let items = value.and_then(Value::as_array).into_iter().flatten();
    items.filter_map(|item| item.as_str().map(str::to_owned)).collect()
}

fn read_definition(value: &Value) -> Definition {
    let fields = value.get("f").and_then(Value::as_object);
    let read = |(name, field): (&String, &Value)| (name.clone(), read_field(field));
    let kinds = value.get("k").and_then(Value::as_array).into_iter().flatten();
    Definition {
        opaque: fields.is_none(),
        fields: fields.into_iter().flatten().map(read).collect(),
        required: texts(value.get("r")),
        map_type: value.get("mt").and_then(Value::as_str).map(str::to_owned),
        kinds: kinds.filter_map(|kind| texts(Some(kind)).try_into().ok()).collect(),
    }
}

fn read_field(value: &Value) -> Field {
    let mark = |name: &str| value.get(1).and_then(|marks| marks.get(name));
    let text = |name: &str| mark(name).and_then(Value::as_str).map(str::to_owned);
    Field {
        shape: Shape::read(value.get(0).and_then(Value::as_str).unwrap_or("*")),
        patch_strategy: text("ps"),
        patch_merge_key: text("pk"),
        list_type: text("lt"),
        list_map_keys: texts(mark("lk")),
        map_type: text("mt"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::kinds;

    #[test]
    fn the_lists_of_the_built_in_kinds_are_kept_and_no_others() {
        let kept = definitions().keys().filter(|name| is_served_list(name)).cloned();
        let served = kinds::built_in().map(|kind| format!("{}List", kind.definition));
        assert_eq!(BTreeSet::from_iter(kept), BTreeSet::from_iter(served));
    }

    #[test]
    fn every_kind_and_reference_is_defined() {
        for kind in kinds::built_in() {
            let found = get(&kind.definition).expect(&kind.definition);
            let own = [&kind.group, &kind.version, &kind.kind].map(String::clone);
            assert!(found.kinds.contains(&own), "{}", kind.definition);
        }
        for (name, definition) in definitions() {
            for (field_name, field) in &definition.fields {
                if let Some(reference) = field.shape.reference() {
                    assert!(definitions().contains_key(reference), "{name}.{field_name}");
                }
            }
        }
    }

    #[test]
    fn marks_are_kept() {
        let ports = field("io.k8s.api.core.v1.ServiceSpec", "ports").expect("a field");
        assert_eq!(ports.patch_merge_key.as_deref(), Some("port"));
        assert_eq!(ports.list_map_keys, ["port", "protocol"]);
        let volumes = field("io.k8s.api.core.v1.PodSpec", "volumes").expect("a field");
        assert_eq!(volumes.patch_strategy.as_deref(), Some("merge,retainKeys"));
    }
}
