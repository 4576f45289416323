//! Writes the parts of a document in each format. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::paths::Paths;
use super::pieces::Piece;
use super::{Format, custom, gnostic, reference, v2};
use api::Kind;
use api::schema::Published;

/// What one kind adds to a document.
pub(super) struct Fragment {
    pub(super) paths: Piece,
    /// The schemas of a custom resource and of its list, by name.
    pub(super) definitions: BTreeMap<String, Piece>,
    /// The other definitions that it refers to.
    pub(super) references: BTreeSet<String>,
}

impl Fragment {
    pub(super) fn new(kind: &Kind, format: Format, published: &Published) -> Self {
        let Paths { mut items, definitions: mut references } = Paths::of(kind);
        if format != Format::V3 {
            items.values_mut().for_each(v2::convert_path);
        }

        let mut definitions = BTreeMap::new();
        for (name, mut schema) in custom::definitions(kind, published) {
            convert(&mut schema, &mut references);
            if format != Format::V3 && name == kind.definition {
                custom::to_v2(&mut schema, true);
            }
            let piece = definition_entries(Map::from_iter([(name.clone(), schema)]), format);
            definitions.insert(name, piece);
        }
        references.retain(|name| !definitions.contains_key(name));

        Self { paths: entries(items, format, gnostic::paths), definitions, references }
    }
}

/// Changes whenever the kind's fragments do.
pub(super) fn digest(kind: &Kind) -> [u8; 32] {
    let inputs = (Paths::of(kind).items, kind.scheme().openapi_schema(), &kind.list_kind);
    Sha256::digest(serde_json::to_vec(&inputs).expect("JSON values serialise")).into()
}

/// The `pending` built-in definitions, and all that they refer to.
pub(super) fn built_in(
    mut pending: BTreeSet<String>,
    format: Format,
    published: &Published,
) -> Piece {
    let mut done = Map::new();
    while let Some(name) = pending.pop_first() {
        if !done.contains_key(&name)
            && let Some(mut definition) = published.get(&name)
        {
            convert(&mut definition, &mut pending);
            done.insert(name, definition);
        }
    }
    definition_entries(done, format)
}

/// Puts the frame of a document around its entries.
pub(super) fn document(format: Format, paths: &[&Piece], definitions: &[&Piece]) -> Piece {
    let separator: &[u8] = if format == Format::V2Protobuf { b"" } else { b"," };
    let paths = Piece::join(paths, separator);
    let definitions = Piece::join(definitions, separator);

    let info = json!({"title": "Kubernetes", "version": crate::VERSION});
    let head = |version: &str| format!(r#"{{{version},"info":{info},"paths":{{"#).into_bytes();
    let frame = match format {
        Format::V3 => {
            [head(r#""openapi":"3.0.0""#), br#"},"components":{"schemas":{"#.into(), b"}}}".into()]
        }
        Format::V2 => [head(r#""swagger":"2.0""#), br#"},"definitions":{"#.into(), b"}}".into()],
        Format::V2Protobuf => gnostic::frame(&info, paths.text_bytes(), definitions.text_bytes()),
    };

    let [before, between, after] = frame.map(|text| Piece::new(&text));
    Piece::join(&[&before, &paths, &between, &definitions, &after], b"")
}

fn definition_entries(mut schemas: Map<String, Value>, format: Format) -> Piece {
    if format != Format::V3 {
        schemas.values_mut().for_each(v2::convert_definition);
    }
    entries(schemas, format, gnostic::definitions)
}

/// The entries of a map, without its braces.
fn entries(map: Map<String, Value>, format: Format, protobuf: fn(&Value) -> Vec<u8>) -> Piece {
    if format == Format::V2Protobuf {
        return Piece::new(&protobuf(&map.into()));
    }
    let text = serde_json::to_vec(&map).expect("JSON values serialise");
    Piece::new(&text[1..text.len() - 1])
}

/// Rewrites references to v3's location of schemas, and collects their targets in `names`. A
/// reference with siblings becomes `allOf`: v3 ignores the siblings of a `$ref`.
fn convert(value: &mut Value, names: &mut BTreeSet<String>) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(|item| convert(item, names)),
        Value::Object(map) => {
            map.values_mut().for_each(|item| convert(item, names));
            let target = map.get("$ref").and_then(Value::as_str);
            let name = target.and_then(|text| text.rsplit('/').next()).map(str::to_owned);
            if let Some(name) = name {
                let link = json!({"$ref": reference(&name)});
                names.insert(name);
                if map.len() == 1 {
                    *value = link;
                } else {
                    map.remove("$ref");
                    map.insert("allOf".to_owned(), json!([link]));
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
