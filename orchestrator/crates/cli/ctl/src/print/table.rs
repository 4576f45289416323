//! Prints the `meta.k8s.io/v1` Tables of the server, with the columns that flags add to them.

use jiff::Timestamp;
use serde_json::{Value, json};
pub(crate) use user_client::pages::is_table;

use super::{TabWriter, items, labels, plain, text};

/// Which columns a table shows.
#[derive(Clone, Default)]
pub(crate) struct Layout {
    pub(crate) no_headers: bool,
    /// Also the columns of a priority above 0.
    pub(crate) wide: bool,
    pub(crate) namespace: bool,
    /// Goes before each name, as in `deployment.apps/web`.
    pub(crate) kind: Option<String>,
    /// Labels that get a column each.
    pub(crate) label_columns: Vec<String>,
    /// A last column with all labels.
    pub(crate) show_labels: bool,
}

/// Prints the tables of one resource under one line of headers.
pub(crate) struct TablePrinter {
    layout: Layout,
    writer: TabWriter,
    /// The latest definitions: a watch sends them only with its first event.
    columns: Vec<Value>,
    /// Whether a row with these columns was printed.
    started: bool,
}

impl TablePrinter {
    pub(crate) fn new(layout: Layout) -> Self {
        Self { layout, writer: TabWriter::table(), columns: Vec::new(), started: false }
    }

    /// The lines of a table. `event` is the type of a watch event, for a column of its own.
    pub(crate) fn print(&mut self, table: &Value, event: Option<&str>) -> String {
        self.define_columns(table);
        for row in items(&table["rows"]) {
            let is_first = !std::mem::replace(&mut self.started, true);
            if is_first && !self.layout.no_headers {
                self.writer.row(self.headers(event));
            }
            let cells = self.cells(row, event);
            // kubectl pads its first line for the cells below, measured in bytes and uncut.
            if !(is_first && self.layout.no_headers) {
                for (column, cell) in cells.iter().enumerate() {
                    self.writer.reserve(column, cell.len());
                }
            }
            self.writer.row(cells);
        }
        self.writer.flush()
    }

    /// Adopts the columns of a table that defines any. Other columns than before get new headers.
    pub(crate) fn define_columns(&mut self, table: &Value) {
        let columns = items(&table["columnDefinitions"]);
        if !columns.is_empty() && columns != self.columns {
            (self.columns, self.started) = (columns.to_vec(), false);
        }
    }

    fn headers(&self, event: Option<&str>) -> Vec<String> {
        let mut names = Vec::from_iter(event.map(|_| "Event"));
        names.extend(self.layout.namespace.then_some("Namespace"));
        names.extend(self.shown().map(|(_, column)| text(&column["name"])));
        names.extend(self.layout.label_columns.iter().filter_map(|key| key.rsplit('/').next()));
        names.extend(self.layout.show_labels.then_some("Labels"));
        names.into_iter().map(str::to_uppercase).collect()
    }

    fn cells(&self, row: &Value, event: Option<&str>) -> Vec<String> {
        let metadata = &row["object"]["metadata"];
        // As wide as `MODIFIED`, so that later rows need not move.
        let mut cells = Vec::from_iter(event.map(|event| format!("{event:8}")));
        cells.extend(self.layout.namespace.then(|| text(&metadata["namespace"]).to_owned()));
        let mut kind = self.layout.kind.as_ref();
        for (index, column) in self.shown() {
            let value = &row["cells"][index];
            let cell = if value.is_null() { String::new() } else { plain(value) };
            cells.push(match kind.take_if(|_| column["format"] == "name") {
                Some(kind) => format!("{kind}/{cell}"),
                None if column["name"] == "Message" => advice::with_missing_flags(&cell),
                None => cell,
            });
        }
        let label = |key: &String| text(&metadata["labels"][key]).to_owned();
        cells.extend(self.layout.label_columns.iter().map(label));
        cells.extend(self.layout.show_labels.then(|| labels(&metadata["labels"])));
        cells
    }

    fn shown(&self) -> impl Iterator<Item = (usize, &Value)> {
        let is_standard = |column: &Value| column["priority"].as_i64().unwrap_or(0) == 0;
        let columns = self.columns.iter().enumerate();
        columns.filter(move |(_, column)| self.layout.wide || is_standard(column))
    }
}

/// A table of names and ages, for a server that makes no tables.
pub(crate) fn of_objects(objects: Vec<Value>, now: Timestamp) -> Value {
    let row = |object: Value| {
        let created = api::time::parse(text(&object["metadata"]["creationTimestamp"]));
        let age = created.map_or_else(|| "<unknown>".into(), |since| api::time::age(since, now));
        json!({"cells": [object["metadata"]["name"], age], "object": object})
    };
    json!({
        "columnDefinitions": [{"name": "Name", "format": "name"}, {"name": "Age"}],
        "rows": Value::from_iter(objects.into_iter().map(row)),
    })
}
