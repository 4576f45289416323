//! Reads objects from files of YAML, JSON and Jsonnet, for the command line and the manifests folder.
//!
//! ```text
//! bytes ─ text ─┬─ parse: YAML documents, JSON values ─┬─ unpack: Lists, arrays, fields ─▶ objects
//!               └─ jsonnet: imports, evaluation ───────┘
//! ```
//!
//! Every error begins with its file and, where there is one, its line.

pub mod jsonnet;
pub mod parse;
pub mod text;
mod unpack;

use std::io;

use object_model::Object;
pub use unpack::rank;

/// Of the files of a folder that declare objects. A `.libsonnet` is only imported.
pub const EXTENSIONS: [&str; 4] = ["json", "jsonnet", "yaml", "yml"];
/// Address space, mostly untouched.
const STACK_BYTES: usize = 32 << 20;

/// An object of a file. It has an `apiVersion` and a `kind`.
#[derive(Debug, Clone)]
pub struct Declared {
    /// Where its YAML document or JSON value begins. The output of Jsonnet has no lines.
    pub line: Option<usize>,
    /// The object as it was written.
    pub object: Object,
}

/// `FILE:LINE`, or `FILE`.
pub fn place(file: &str, line: Option<usize>) -> String {
    line.map_or_else(|| file.to_owned(), |line| format!("{file}:{line}"))
}

/// Whether a file's name has one of the [`EXTENSIONS`].
pub fn is_manifest(name: &str) -> bool {
    EXTENSIONS.iter().any(|extension| has_extension(name, extension))
}

/// Whether a file is evaluated, and not parsed.
pub fn is_jsonnet(name: &str) -> bool {
    has_extension(name, "jsonnet") || has_extension(name, "libsonnet")
}

fn has_extension(name: &str, extension: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, own)| own.eq_ignore_ascii_case(extension))
}

/// Runs a parser, which recurses as deep as its text is nested. Blocks.
pub fn on_a_large_stack<T: Send>(parse: impl FnOnce() -> T + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let parsing = thread.spawn_scoped(scope, parse)?;
        parsing.join().map_err(|_| io::Error::other("the parser panicked"))
    })
}
