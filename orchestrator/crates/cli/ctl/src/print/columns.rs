//! `-o custom-columns`: a table whose cells are the values at JSONPaths.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::plain;
use api::jsonpath::Path;

/// The header and the path of each column.
pub(crate) struct Columns(Vec<(String, Path)>);

impl Columns {
    /// Parses `HEADER:PATH,HEADER:PATH`.
    pub(crate) fn parse(spec: &str) -> Result<Self> {
        let column = |part: &str| {
            let (header, path) = part.split_once(':').with_context(|| {
                format!(
                    "unexpected custom-columns spec: {part}, expected <header>:<json-path-expr>"
                )
            })?;
            Ok((header.to_owned(), Path::parse(path)?))
        };
        spec.split(',').map(column).collect::<Result<_>>().map(Self)
    }

    /// Parses a line of headers and a line of paths.
    pub(crate) fn parse_file(text: &str) -> Result<Self> {
        let mut lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        let mut line = |name: &str| {
            lines.next().with_context(|| {
                format!(
                    "invalid template, missing {name} line. Expected format is one line of space \
                     separated headers, one line of space separated column specs."
                )
            })
        };
        let headers = line("header")?;
        let paths = line("spec")?;
        ensure!(
            headers.len() == paths.len(),
            "number of headers ({}) and field specifications ({}) don't match",
            headers.len(),
            paths.len()
        );
        let column = |(header, path): (&str, &str)| Ok((header.to_owned(), Path::parse(path)?));
        headers.into_iter().zip(paths).map(column).collect::<Result<_>>().map(Self)
    }

    /// The line of headers, with tabs between them.
    pub(crate) fn headers(&self) -> String {
        Vec::from_iter(self.0.iter().map(|(header, _)| header.as_str())).join("\t") + "\n"
    }

    /// An object's line, with tabs between the cells.
    pub(crate) fn row(&self, object: &Value) -> Result<String> {
        let cell = |(_, path): &(String, Path)| {
            let values = Vec::from_iter(path.find(object)?.into_iter().map(plain));
            Ok(if values.is_empty() { "<none>".to_owned() } else { values.join(",") })
        };
        Ok(self.0.iter().map(cell).collect::<Result<Vec<_>>>()?.join("\t") + "\n")
    }
}
