//! kubectl's output formats, and the ways to print them: [`show`], [`data`] and [`note`] keep what
//! a user or a pod wrote from commanding the terminal.

mod go;
pub(crate) mod table;
pub(crate) mod jsonpath;
pub(crate) mod columns;
pub(crate) mod sort;

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write};

use base::text::printable_lines;
use serde_json::Value;

pub(crate) use self::go::{compact_json, json, plain};
pub(crate) use base::table::TabWriter;

/// Writes to standard output at once, unescaped. Unlike `print!`, it does not panic on a closed pipe.
pub(crate) fn out(text: &(impl AsRef<[u8]> + ?Sized)) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_ref())?;
    stdout.flush()
}

/// Prints text for people, escaped.
pub(crate) fn show(text: &str) -> io::Result<()> {
    out(&*escape(text))
}

/// Prints what a script may read: escaped on a terminal, and otherwise byte for byte.
pub(crate) fn data(bytes: &(impl AsRef<[u8]> + ?Sized)) -> io::Result<()> {
    if io::stdout().is_terminal() {
        show(&String::from_utf8_lossy(bytes.as_ref()))
    } else {
        out(bytes)
    }
}

/// Prints a line to standard error, escaped.
pub(crate) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", escape(text));
}

/// Makes the characters visible that would command a terminal. ESC is written as kubectl does.
pub(crate) fn escape(text: &str) -> Cow<'_, str> {
    if text.contains('\x1b') {
        printable_lines(&text.replace('\x1b', "^[")).into_owned().into()
    } else {
        printable_lines(text)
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
