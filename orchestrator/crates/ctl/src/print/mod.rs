//! kubectl's output formats. Apart from [`out`], everything here only turns values into text.

mod tabs;
mod go;
pub(crate) mod table;
pub(crate) mod jsonpath;
pub(crate) mod columns;
pub(crate) mod sort;

use std::borrow::Cow;
use std::io::{self, Write};

use serde_json::Value;

pub(crate) use self::go::{compact_json, json, plain};
pub(crate) use self::tabs::TabWriter;

/// Writes to standard output at once. Unlike `print!`, it does not panic on a closed pipe.
pub(crate) fn out(text: &(impl AsRef<[u8]> + ?Sized)) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_ref())?;
    stdout.flush()
}

/// Makes the characters visible with which a text could overwrite what the terminal shows.
pub(crate) fn escape(text: &str) -> Cow<'_, str> {
    if text.contains(['\x1b', '\r']) {
        text.replace('\x1b', "^[").replace('\r', "\\r").into()
    } else {
        text.into()
    }
}

/// An object as `-o name` shows it: `pod/web`, `deployment.apps/web`.
pub(crate) fn name(object: &Value) -> String {
    let kind = text(&object["kind"]).to_lowercase();
    let name = object["metadata"]["name"].as_str().unwrap_or("<unknown>");
    match text(&object["apiVersion"]).split_once('/') {
        Some((group, _)) => format!("{kind}.{group}/{name}"),
        None => format!("{kind}/{name}"),
    }
}

/// A map as `a=b,c=d`, or `<none>`.
pub(crate) fn labels(map: &Value) -> String {
    let pairs: Vec<String> = pairs(map).collect();
    if pairs.is_empty() { "<none>".into() } else { pairs.join(",") }
}

/// The entries of a map as `key=value`, sorted by key.
pub(crate) fn pairs(map: &Value) -> impl Iterator<Item = String> {
    entries(map).map(|(key, value)| format!("{key}={}", text(value)))
}

/// A string; empty for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("")
}

/// The items of an array; none for any other value.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The entries of a map, sorted by key; none for any other value.
pub(crate) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
