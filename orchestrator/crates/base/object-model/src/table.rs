//! The columns and cells of a kind's table. `api::table` renders them.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::{Object, time};

/// One column.
#[derive(Debug, Clone, Copy)]
pub struct Column {
    name: &'static str,
    /// `string`, `integer`, `boolean` or `date`; `name` marks the column that names the object.
    form: &'static str,
    /// 0 is always shown.
    priority: u8,
}

impl Column {
    /// The column's entry in `columnDefinitions`.
    pub fn definition(&self) -> Value {
        let format = if self.name == "Name" { "name" } else { "" };
        json!({
            "name": self.name, "type": self.form, "format": format, "description": "",
            "priority": self.priority,
        })
    }
}

/// A string column.
pub const fn column(name: &'static str) -> Column {
    Column { name, form: "string", priority: 0 }
}

/// An integer column.
pub const fn number(name: &'static str) -> Column {
    Column { name, form: "integer", priority: 0 }
}

/// A boolean column.
pub const fn flag(name: &'static str) -> Column {
    Column { name, form: "boolean", priority: 0 }
}

/// A string column that only `-o wide` shows.
pub const fn wide(name: &'static str) -> Column {
    Column { name, form: "string", priority: 1 }
}

/// The columns of a kind and how an object fills them.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// The columns.
    pub columns: &'static [Column],
    /// Computes an object's cells at a given time.
    pub cells: fn(&Object, Timestamp) -> Vec<Value>,
}

/// The default layout: name and age.
pub const PLAIN: Layout = Layout {
    columns: &[column("Name"), column("Age")],
    cells: |object, now| vec![name(object), age(object, now)],
};

/// Upstream's layout for kinds without columns of their own: name and creation time.
pub const CREATED: Layout = Layout {
    columns: &[column("Name"), Column { name: "Created At", form: "date", priority: 0 }],
    cells: |object, _| {
        let created = object.text("/metadata/creationTimestamp").unwrap_or("");
        vec![name(object), created.into()]
    },
};

// ---- cells that many kinds share ----

/// The `Name` cell.
pub fn name(object: &Object) -> Value {
    object.name().into()
}

/// The `Age` cell.
pub fn age(object: &Object, now: Timestamp) -> Value {
    match object.creation_timestamp() {
        Some(since) => time::age(since, now).into(),
        None => "<unknown>".into(),
    }
}

/// The text, or `<none>`.
pub fn or_none(text: Option<&str>) -> Value {
    text.filter(|text| !text.is_empty()).unwrap_or("<none>").into()
}

/// The parts joined by commas, or `empty` if there are none.
pub fn joined(parts: &[String], empty: &str) -> Value {
    if parts.is_empty() { empty.into() } else { parts.join(",").into() }
}

/// The strings among some values.
pub fn texts(items: &[Value]) -> Vec<String> {
    items.iter().filter_map(|item| Some(item.as_str()?.to_owned())).collect()
}
