//! Server-side printing: objects as a `meta.k8s.io/v1` Table.
//!
//! The server chooses the columns and formats the cells, so that every client shows the same.
//! Columns of priority 0 are always shown, the others on request (`-o wide`); the cells of both are
//! always sent. Ages are formatted here too, which is why the current time is an argument.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::Object;
use object_model::kind::Kind;
pub use object_model::table::*;

/// The `includeObject` parameter: how much of each object goes with its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Include {
    /// Nothing.
    None,
    /// Its metadata.
    #[default]
    Metadata,
    /// All of it.
    Object,
}

/// The `meta.k8s.io/v1` Table of some objects, without list metadata. Without `columns` the
/// definitions of the columns are left out, as in all events of a watch but the first.
pub fn render(
    kind: &Kind,
    objects: &[Object],
    include: Include,
    columns: bool,
    now: Timestamp,
) -> Value {
    let rows: Vec<Value> = objects.iter().map(|object| row(kind, object, include, now)).collect();
    json!({
        "kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": {},
        "columnDefinitions": columns.then(|| definitions(kind)),
        "rows": rows,
    })
}

/// A kind's `columnDefinitions`, with upstream's format and description where it has none itself.
fn definitions(kind: &Kind) -> Vec<Value> {
    /// Kind, column, format and description, as `tests/suites/apidiff` has recorded them. The lines for
    /// any kind, `*`, come last.
    const DESCRIBED: &str = include_str!("columns.jsonl");
    let own = if kind.scheme().custom_resource().is_some() { "*" } else { &kind.kind };
    let described: Vec<[String; 4]> = DESCRIBED
        .lines()
        .filter(|line| line.split('"').nth(1).is_some_and(|of| of == own || of == "*"))
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    let mut all = kind.table_convertor().column_definitions();
    for column in all.iter_mut().filter(|column| column["description"] == "") {
        if let Some([.., format, text]) = described.iter().find(|line| column["name"] == line[1]) {
            column["format"] = format.as_str().into();
            column["description"] = text.as_str().into();
        }
    }
    all
}

fn row(kind: &Kind, object: &Object, include: Include, now: Timestamp) -> Value {
    let mut row = json!({"cells": kind.table_convertor().cells(object, now)});
    match include {
        Include::None => {}
        Include::Metadata => row["object"] = partial(object),
        Include::Object => row["object"] = object.as_value().clone(),
    }
    if let Some(reason) = kind.scheme().terminal_phase(object) {
        row["conditions"] = json!([{
            "type": "Completed", "status": "True", "reason": reason,
            "message": "The pod has ended and will not run again.",
        }]);
    }
    row
}

/// An object as `PartialObjectMetadata`.
pub fn partial(object: &Object) -> Value {
    let metadata = object.get("/metadata").cloned().unwrap_or_else(|| json!({}));
    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata})
}

/// The cells of an object that was made five minutes ago and is called `x`.
#[cfg(test)]
pub(crate) fn shown(kind: &Kind, value: Value) -> Value {
    shown_with_names(kind, value)
        .as_array()
        .expect("a list")
        .iter()
        .map(|pair| pair[1].clone())
        .collect()
}

/// Like [`shown`], with each cell's column name.
#[cfg(test)]
pub(crate) fn shown_with_names(kind: &Kind, mut value: Value) -> Value {
    value["metadata"]["name"] = json!("x");
    value["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
    let object = Object::from_value(value).expect("an object");
    let now = crate::time::parse("2026-01-01T00:05:00Z").expect("a time");
    let table = render(kind, &[object], Include::None, true, now);
    let columns = table["columnDefinitions"].as_array().expect("a list").iter();
    let names = columns.map(|column| column["name"].clone());
    let cells = table["rows"][0]["cells"].as_array().expect("a list").clone();
    names.zip(cells).map(|(name, cell)| json!([name, cell])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, kinds};

    #[test]
    fn every_kind_has_a_table() {
        for kind in kinds::built_in() {
            let key = if kind.namespaced { Key::namespaced("a", "b") } else { Key::cluster("b") };
            let object = Object::new(kind, &key);
            let table = render(kind, &[object], Include::Metadata, true, Timestamp::UNIX_EPOCH);
            let columns = table["columnDefinitions"].as_array().expect("a list").len();
            assert_eq!(table["rows"][0]["cells"].as_array().map(Vec::len), Some(columns));
            assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
        }
    }
}
