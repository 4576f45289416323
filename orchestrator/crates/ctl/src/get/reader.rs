//! Fetches objects and tables: in pages, and from the present or from the server's history.

use jiff::Timestamp;
use serde_json::{Value, json};
use user_client::{Client, Error, JSON, TABLE, escape, with_query};

use crate::print::table::{is_table, of_objects};
use crate::print::text;
use crate::select::Target;

/// Objects in a page, unless a flag says otherwise.
pub(super) const CHUNK_SIZE: u32 = 500;

/// What to ask the server for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Form {
    /// A list of objects, even for a single one.
    Objects,
    /// A Table whose rows have the metadata of their objects.
    Table,
    /// A Table whose rows have their whole objects.
    TableWithObjects,
    /// A Table of names and ages that is made here.
    LocalTable,
}

/// All reads of one command see the same time.
pub(crate) struct Reader {
    client: Client,
    /// `None` for the present.
    at: Option<Timestamp>,
    /// Objects in a page; 0 for no limit.
    chunk_size: u32,
}

impl Form {
    pub(super) fn accept(self) -> &'static str {
        if matches!(self, Self::Table | Self::TableWithObjects) { TABLE } else { JSON }
    }
}

impl Reader {
    pub(crate) fn new(client: Client, at: Option<Timestamp>, chunk_size: u32) -> Self {
        Self { client, at, chunk_size }
    }

    /// For a command without `--at` and `--chunk-size`.
    pub(crate) fn of_present(client: &Client) -> Self {
        Self::new(client.clone(), None, CHUNK_SIZE)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The time up to which ages count.
    pub(crate) fn now(&self) -> Timestamp {
        self.at.unwrap_or_else(Timestamp::now)
    }

    /// The path at which the server has an ordinary path's objects for our time.
    pub(super) fn locate(&self, path: &str) -> String {
        self.at.map_or_else(|| path.to_owned(), |at| format!("/orchestrator/v1/at/{at}{path}"))
    }

    pub(crate) async fn object(&self, path: &str) -> Result<Value, Error> {
        self.client.get(&self.locate(path), JSON).await
    }

    pub(crate) async fn list(&self, path: &str) -> Result<Vec<Value>, Error> {
        self.pages(path, JSON).await.map(items)
    }

    /// A target's objects or Table.
    pub(crate) async fn fetch(
        &self,
        target: &Target,
        subresource: Option<&str>,
        form: Form,
    ) -> Result<Value, Error> {
        let mut path = target.path();
        path.extend(subresource.map(|name| format!("/{}", escape(name))));
        if form == Form::TableWithObjects {
            path = with_query(&path, &[("includeObject", "Object")]);
        }
        if target.name.is_none() {
            let list = self.pages(&path, form.accept()).await;
            return Ok(self.in_form(list.map_err(|error| name_list(error, target))?, form));
        }
        match self.client.get(&self.locate(&path), form.accept()).await {
            Ok(answer) => Ok(self.one_in_form(answer, form)),
            Err(error) => Err(self.missing_namespace(&error, target).await.unwrap_or(error)),
        }
    }

    /// The answer about one object, in a form.
    pub(super) fn one_in_form(&self, answer: Value, form: Form) -> Value {
        if is_table(&answer) { answer } else { self.in_form(json!({"items": [answer]}), form) }
    }

    fn in_form(&self, mut list: Value, form: Form) -> Value {
        if form == Form::Objects || is_table(&list) {
            return list;
        }
        let metadata = list["metadata"].take();
        let mut table = of_objects(items(list), self.now());
        table["metadata"] = metadata;
        table
    }

    /// A list or Table, with its pages joined.
    async fn pages(&self, path: &str, accept: &str) -> Result<Value, Error> {
        let limit = if self.chunk_size == 0 { String::new() } else { self.chunk_size.to_string() };
        let path = with_query(&self.locate(path), &[("limit", &limit)]);
        let mut all = self.client.get(&path, accept).await?;
        let mut token = text(&all["metadata"]["continue"]).to_owned();
        let field = if is_table(&all) { "rows" } else { "items" };
        while !token.is_empty() {
            let page = self.client.get(&with_query(&path, &[("continue", &token)]), accept).await?;
            text(&page["metadata"]["continue"]).clone_into(&mut token);
            append(&mut all, page, field);
        }
        Ok(all)
    }

    /// The error that says that an object is absent because its namespace is.
    async fn missing_namespace(&self, error: &Error, target: &Target) -> Option<Error> {
        let namespace = target.namespace.as_deref().filter(|_| error.code() == Some(404))?;
        let error =
            self.object(&format!("/api/v1/namespaces/{}", escape(namespace))).await.err()?;
        (namespace != "default" && error.code() == Some(404)).then_some(error)
    }
}

/// The items of a list, each with its `apiVersion` and `kind`, which the server leaves out.
pub(crate) fn items(mut list: Value) -> Vec<Value> {
    let mut items = take_array(&mut list, "items");
    for item in items.iter_mut().filter_map(Value::as_object_mut) {
        let kind = text(&list["kind"]);
        item.entry("kind").or_insert_with(|| kind.strip_suffix("List").unwrap_or(kind).into());
        item.entry("apiVersion").or_insert_with(|| list["apiVersion"].clone());
    }
    items
}

/// Escapes a value for a field selector. The names of roles may have commas, for example.
pub(crate) fn field_value(text: &str) -> String {
    text.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=")
}

/// Moves the `items` or `rows` of `more` to the end of those of `all`.
pub(super) fn append(all: &mut Value, mut more: Value, field: &str) {
    let mut joined = take_array(all, field);
    joined.append(&mut take_array(&mut more, field));
    all[field] = joined.into();
}

fn take_array(value: &mut Value, field: &str) -> Vec<Value> {
    value.get_mut(field).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
}

/// Adds the resource and the selectors to the message of a list that the server did not understand.
fn name_list(mut error: Error, target: &Target) -> Error {
    let code = error.code();
    let message = error.message();
    if let (Error::Status(status), Some(400 | 404)) = (&mut error, code) {
        let Target { resource, labels, fields, .. } = target;
        let list = format!("{}/{}, Resource={}", resource.group, resource.version, resource.plural);
        status["message"] = Value::String(match labels.is_empty() && fields.is_empty() {
            true => format!("Unable to list {list:?}: {message}"),
            false => format!(
                "Unable to find {list:?} that match label selector {labels:?}, field selector \
                 {fields:?}: {message}"
            ),
        });
    }
    error
}
