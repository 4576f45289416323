//! Lists and Tables that arrive in pages, from the present or from the server's history.

use jiff::Timestamp;
use serde_json::Value;

use crate::{Client, Error, with_query};

/// The path at which the server has an ordinary path's objects at a time, or else now.
pub fn path_at(path: &str, at: Option<Timestamp>) -> String {
    at.map_or_else(|| path.to_owned(), |at| format!("/orchestrator/v1/at/{at}{path}"))
}

/// The parameter that lets a server answer for a time from a backup: from the one at `location`, or
/// else from its own, if its history lacks that time.
pub(crate) fn backup_parameter(location: Option<&str>) -> (&'static str, &str) {
    location.map_or(("backups", "true"), |url| ("from", url))
}

/// A list or Table, with its pages joined. A `page_size` of 0 asks for all at once.
#[tasks::boxed]
pub async fn read(
    client: &Client,
    path: &str,
    accept: &str,
    page_size: u32,
) -> Result<Value, Error> {
    let limit = if page_size == 0 { String::new() } else { page_size.to_string() };
    let path = with_query(path, &[("limit", &limit)]);
    let mut all = client.get(&path, accept).await?;
    let mut token = text(&all["metadata"]["continue"]).to_owned();
    let field = if is_table(&all) { "rows" } else { "items" };
    while !token.is_empty() {
        let page = client.get(&with_query(&path, &[("continue", &token)]), accept).await?;
        text(&page["metadata"]["continue"]).clone_into(&mut token);
        append(&mut all, page, field);
    }
    Ok(all)
}

/// Whether the server answered with a Table, and not with objects, whose kind may be `Table` too.
pub fn is_table(answer: &Value) -> bool {
    answer["kind"] == "Table" && text(&answer["apiVersion"]).starts_with("meta.k8s.io/")
}

/// The items of a list, each with its `apiVersion` and `kind`, which the server leaves out.
pub fn items(mut list: Value) -> Vec<Value> {
    let mut items = take_array(&mut list, "items");
    for item in items.iter_mut().filter_map(Value::as_object_mut) {
        let kind = text(&list["kind"]);
        item.entry("kind").or_insert_with(|| kind.strip_suffix("List").unwrap_or(kind).into());
        item.entry("apiVersion").or_insert_with(|| list["apiVersion"].clone());
    }
    items
}

/// Moves the `items` or `rows` of `more` to the end of those of `all`.
pub fn append(all: &mut Value, mut more: Value, field: &str) {
    let mut joined = take_array(all, field);
    joined.append(&mut take_array(&mut more, field));
    all[field] = joined.into();
}

fn take_array(value: &mut Value, field: &str) -> Vec<Value> {
    value.get_mut(field).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
