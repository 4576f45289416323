//! Fetches objects and tables: in pages, and from the present or from the server's history.

use jiff::Timestamp;
use serde_json::{Value, json};
pub(crate) use user_client::pages::{append, items};
use user_client::{Client, Error, JSON, TABLE, escape, pages, with_query};

use crate::print::table::{is_table, of_objects};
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
        pages::path_at(path, self.at)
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
        pages::read(&self.client, &self.locate(path), accept, self.chunk_size).await
    }

    /// The error that says that an object is absent because its namespace is.
    async fn missing_namespace(&self, error: &Error, target: &Target) -> Option<Error> {
        let namespace = target.namespace.as_deref().filter(|_| error.code() == Some(404))?;
        let error =
            self.object(&format!("/api/v1/namespaces/{}", escape(namespace))).await.err()?;
        (namespace != "default" && error.code() == Some(404)).then_some(error)
    }
}

/// Escapes a value for a field selector. The names of roles may have commas, for example.
pub(crate) fn field_value(text: &str) -> String {
    text.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=")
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
