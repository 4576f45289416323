//! Objects and lists in the form a client asked for.

use std::sync::Arc;

use http::{Response, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::dispatch::{AuthorizedRequest, negotiated};
use super::negotiate::{Form, YAML};
use super::respond::{self, Body, Encoding};
use api::table::{self, Include};
use api::{Kind, Object, Status};
use registry::protobuf::{encode, unset};
use registry::{Item, ListEnd, Subresource, WireFormat};

/// The form and encoding of a response, and how much of each object a table carries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResponseFormat {
    pub(crate) encoding: Encoding,
    form: Form,
    include: Include,
    /// Of `meta.k8s.io`, the client knows only `v1beta1`.
    beta: bool,
    /// The time to which a table counts ages, if not now.
    at: Option<Timestamp>,
}

impl ResponseFormat {
    /// Negotiates the format among `forms`.
    pub(crate) fn of(request: &AuthorizedRequest, forms: &[Form]) -> Result<Self, Status> {
        let (form, encoding) = request.form(forms)?;
        let include = match request.query.get("includeObject") {
            None | Some("Metadata") => Include::Metadata,
            Some("Object") => Include::Object,
            Some("None") => Include::None,
            Some(other) => {
                let message = format!("unrecognized includeObject value: {other:?}");
                return Err(Status::bad_request(message));
            }
        };
        let beta = matches!(form, Form::Table | Form::Partial)
            && negotiated(&request.headers, forms)?.beta;
        Ok(Self { encoding, form, include, beta, at: None })
    }

    /// The same format for objects as they were at a time.
    pub(crate) fn at(self, time: Timestamp) -> Self {
        Self { at: Some(time), ..self }
    }

    fn now(&self) -> Timestamp {
        self.at.unwrap_or_else(Timestamp::now)
    }

    /// Gives a Table, one of its rows or metadata the version that was asked for.
    fn set_version(&self, value: &mut Value) {
        if !self.beta {
            return;
        }
        for pointer in ["/apiVersion", "/object/apiVersion", "/rows/0/object/apiVersion"] {
            if let Some(version) =
                value.pointer_mut(pointer).filter(|own| **own == "meta.k8s.io/v1")
            {
                *version = "meta.k8s.io/v1beta1".into();
            }
        }
    }

    /// Negotiates the format for an object, a sub-resource or a collection.
    pub(crate) fn of_subresource(
        request: &AuthorizedRequest,
        kind: &Kind,
        subresource: Subresource,
    ) -> Result<Self, Status> {
        let all = [Form::Protobuf, Form::Object, Form::Table, Form::Partial, Form::PartialProtobuf];
        let forms = if subresource == Subresource::Scale { &all[..3] } else { &all };
        Self::of(request, if encode::knows(kind) { forms } else { &forms[1..] })
    }

    pub(crate) fn is_protobuf(&self) -> bool {
        matches!(self.form, Form::Protobuf | Form::PartialProtobuf)
    }

    /// An item of a list in protobuf.
    pub(crate) fn protobuf_item(&self, item: &Item) -> Arc<Vec<u8>> {
        match self.form {
            Form::PartialProtobuf => encode::bare(&partial(item.clone().into_partial())).into(),
            _ => item.protobuf(),
        }
    }

    /// A list in protobuf up to its items, which take `bytes`.
    pub(crate) fn protobuf_head(&self, kind: &Kind, end: &ListEnd, bytes: usize) -> Vec<u8> {
        match self.form {
            Form::PartialProtobuf => encode::partial_list_head(&list_metadata(end), bytes),
            _ => encode::list_head(kind, &list_metadata(end), bytes),
        }
    }

    /// The object of one event of a watch in protobuf.
    pub(crate) fn protobuf_event(&self, kind: &Kind, item: Item) -> Vec<u8> {
        match self.form {
            Form::PartialProtobuf => {
                encode::object(&partial(item.into_partial())).unwrap_or_default()
            }
            _ => encode::enveloped(&kind.api_version(), &kind.kind, &item.protobuf()),
        }
    }

    /// The format of the response, if stored text can be transcoded to it.
    pub(crate) fn wire_format(&self) -> Option<WireFormat> {
        match self.form {
            Form::Protobuf => Some(WireFormat::Protobuf),
            Form::Object if self.encoding == Encoding::JSON => Some(WireFormat::Json),
            _ => None,
        }
    }

    /// Answers a get whose stored text was not transcoded.
    pub(crate) fn respond(&self, kind: &Kind, item: Item) -> Response<Body> {
        respond::value(StatusCode::OK, &self.one(kind, item.into_object()), self.encoding)
    }

    /// Whether a response is the whole object, without indentation.
    pub(crate) fn is_compact_object(&self) -> bool {
        matches!(self.form, Form::Object | Form::Protobuf) && !self.encoding.pretty
    }

    /// Answers a write with its result.
    pub(crate) fn respond_written(
        &self,
        code: StatusCode,
        kind: &Kind,
        object: Object,
    ) -> Response<Body> {
        match self.wire_format().and_then(|wire| registry::written_response(kind, &object, wire)) {
            Some(body) => respond::bytes(code, self.encoding.media, body),
            None => respond::value(code, &self.one(kind, object), self.encoding),
        }
    }

    /// One object.
    pub(crate) fn one(&self, kind: &Kind, object: Object) -> Value {
        self.event(kind, object, true)
    }

    /// One object in a watch. A table has its column definitions only if `columns` is set.
    pub(crate) fn event(&self, kind: &Kind, object: Object, columns: bool) -> Value {
        let mut value = match self.form {
            Form::Table => {
                let version = object.resource_version();
                let objects = [object];
                let mut table = table::render(kind, &objects, self.include, columns, self.now());
                table["metadata"] = version_only(version);
                self.fill_row(kind, &mut table["rows"][0]);
                table
            }
            Form::Partial | Form::PartialProtobuf => partial(object),
            Form::Object | Form::Discovery => whole(kind, object),
            Form::Protobuf => object.into_value(),
        };
        self.set_version(&mut value);
        value
    }

    /// Makes the object in a table's row [`whole`].
    fn fill_row(&self, kind: &Kind, row: &mut Value) {
        if self.include == Include::Object
            && let Some(object) = Object::from_value(row["object"].take())
        {
            row["object"] = whole(kind, object);
        }
    }

    /// Answers the get of `name`, or a list, with objects that are not stored.
    pub(crate) fn computed(
        &self,
        kind: &Kind,
        name: Option<&str>,
        mut found: impl Iterator<Item = Object>,
    ) -> Result<Response<Body>, Status> {
        if let Some(name) = name {
            let one = found.next().ok_or_else(|| Status::not_found(kind, name))?;
            return Ok(respond::value(StatusCode::OK, &self.one(kind, one), self.encoding));
        }
        let mut body = Vec::new();
        self.begin_list(kind, &mut body);
        for (nth, one) in found.enumerate() {
            self.element(kind, Item::Decoded(one), nth == 0, &mut body);
        }
        self.end_list(kind, &ListEnd::default(), &mut body);
        Ok(respond::bytes(StatusCode::OK, self.encoding.media, body))
    }

    /// Writes a list up to its first element.
    pub(crate) fn begin_list(&self, kind: &Kind, to: &mut Vec<u8>) {
        let (elements, mut around) = match self.form {
            Form::Table => ("rows", table::render(kind, &[], self.include, true, self.now())),
            Form::Partial | Form::PartialProtobuf => (
                "items",
                json!({"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1"}),
            ),
            Form::Object | Form::Protobuf | Form::Discovery => {
                ("items", json!({"kind": kind.list_kind, "apiVersion": kind.api_version()}))
            }
        };
        let fields = around.as_object_mut().expect("made as an object");
        fields.remove(elements);
        fields.remove("metadata");
        self.set_version(&mut around);
        if self.encoding.media == YAML {
            return to.extend([respond::yaml(&around), format!("{elements}:").into()].concat());
        }
        self.write_json(&around, 0, to);
        to.truncate(to.len() - if self.encoding.pretty { "\n}".len() } else { "}".len() });
        let before = if self.encoding.pretty { ",\n  " } else { "," };
        to.extend_from_slice(format!("{before}\"{elements}\":[").as_bytes());
    }

    /// Writes the object of one event of a watch.
    pub(crate) fn write_event(&self, kind: &Kind, item: Item, columns: bool, to: &mut Vec<u8>) {
        match item {
            Item::Encoded(encoded) if self.form == Form::Object => encoded.write_json(true, to),
            item => serde_json::to_writer(to, &self.event(kind, item.into_object(), columns))
                .expect("a JSON value serialises into memory"),
        }
    }

    /// Writes one element of a list. Only custom resources repeat `apiVersion` and `kind`.
    pub(crate) fn element(&self, kind: &Kind, one: Item, first: bool, to: &mut Vec<u8>) {
        let yaml = self.encoding.media == YAML;
        match (yaml, first) {
            (true, true) => to.push(b'\n'),
            (false, false) => to.push(b','),
            _ => {}
        }
        if self.encoding.pretty && !yaml {
            to.extend_from_slice(b"\n    ");
        }
        let typed = kind.scheme().custom_resource().is_some();
        let mut element = match (self.form, one) {
            (Form::Object, Item::Encoded(encoded)) if !self.encoding.pretty && !yaml => {
                return encoded.write_json(typed, to);
            }
            (Form::Table, one) => {
                let objects = [one.into_object()];
                let now = self.now();
                let mut table = table::render(kind, &objects, self.include, false, now);
                self.fill_row(kind, &mut table["rows"][0]);
                table["rows"][0].take()
            }
            (Form::Partial | Form::PartialProtobuf, one) => partial(one.into_partial()),
            (Form::Object | Form::Protobuf | Form::Discovery, one) if typed => {
                one.into_object().into_value()
            }
            (Form::Object | Form::Protobuf | Form::Discovery, one) => item(kind, one.into_object()),
        };
        self.set_version(&mut element);
        if yaml {
            return to.extend(respond::yaml(&Value::Array(vec![element])));
        }
        self.write_json(&element, 2, to);
    }

    /// Writes the end of a list, with its metadata.
    pub(crate) fn end_list(&self, kind: &Kind, end: &ListEnd, to: &mut Vec<u8>) {
        let mut metadata = list_metadata(end);
        if self.form == Form::Object && kind.scheme().custom_resource().is_some() {
            // Untyped clients read the field without looking whether it is there.
            metadata["continue"] = end.continue_token.as_deref().unwrap_or("").into();
        }
        if self.encoding.media == YAML {
            // The head is never sent alone, so that of an empty list is still here.
            if to.ends_with(b":") {
                to.extend_from_slice(b" []\n");
            }
            return to.extend(respond::yaml(&json!({"metadata": metadata})));
        }
        let pretty = self.encoding.pretty;
        let (before, after) = if pretty { ("\n  ],\n  ", "\n}") } else { ("],", "}") };
        to.extend_from_slice(format!("{before}\"metadata\":").as_bytes());
        self.write_json(&metadata, 1, to);
        to.extend_from_slice(after.as_bytes());
    }

    /// Writes a value, indented for the given nesting level.
    fn write_json(&self, value: &Value, level: usize, to: &mut Vec<u8>) {
        if !self.encoding.pretty {
            return serde_json::to_writer(to, value).expect("a JSON value serialises into memory");
        }
        let text = serde_json::to_string_pretty(value).expect("a JSON value serialises");
        // No string of JSON holds a line break.
        to.extend_from_slice(text.replace('\n', &format!("\n{}", "  ".repeat(level))).as_bytes());
    }

    /// The object of a bookmark, which has only a revision. The bookmark after a watch's initial
    /// objects is annotated as their end.
    pub(crate) fn bookmark(&self, kind: &Kind, revision: i64, complete: bool) -> Value {
        let mut metadata = version_only(Some(revision));
        if complete {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let object =
            json!({"kind": kind.kind, "apiVersion": kind.api_version(), "metadata": metadata});
        self.event(kind, Object::from_value(object).expect("made as one"), false)
    }
}

fn list_metadata(end: &ListEnd) -> Value {
    let mut metadata = version_only(Some(end.resource_version));
    if let Some(token) = &end.continue_token {
        metadata["continue"] = json!(token);
    }
    if let Some(remaining) = end.remaining {
        metadata["remainingItemCount"] = json!(remaining);
    }
    metadata
}

fn version_only(revision: Option<i64>) -> Value {
    match revision {
        Some(revision @ 1..) => json!({"resourceVersion": revision.to_string()}),
        _ => json!({}),
    }
}

/// An object with the unset fields that Go writes.
pub(crate) fn whole(kind: &Kind, mut object: Object) -> Value {
    unset::fill(kind, &mut object);
    object.into_value()
}

/// An item of a list, without `apiVersion` and `kind`.
fn item(kind: &Kind, object: Object) -> Value {
    let mut value = whole(kind, object);
    if let Some(fields) = value.as_object_mut() {
        fields.remove("kind");
        fields.remove("apiVersion");
    }
    value
}

fn partial(mut object: Object) -> Value {
    let metadata = object.fields_mut().remove("metadata").unwrap_or_else(|| json!({}));
    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata})
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::{Key, kinds};

    fn format(form: Form) -> ResponseFormat {
        ResponseFormat {
            encoding: Encoding::JSON,
            form,
            include: Include::Metadata,
            beta: false,
            at: None,
        }
    }

    fn pod() -> Object {
        let mut pod = Object::new(&kinds::POD, &Key::namespaced("a", "p"));
        pod.set_resource_version(7);
        pod.set("/spec/nodeName", "n1");
        pod.set(
            "/spec/args",
            ["no", "0644", " a:\n\n", "\u{85}\0", "", "a  b ".repeat(40).as_str()],
        );
        pod
    }

    fn list(format: ResponseFormat, count: usize, end: &ListEnd) -> String {
        let mut text = Vec::new();
        format.begin_list(&kinds::POD, &mut text);
        for nth in 0..count {
            format.element(&kinds::POD, Item::Decoded(pod()), nth == 0, &mut text);
        }
        format.end_list(&kinds::POD, end, &mut text);
        String::from_utf8(text).expect("UTF-8")
    }

    #[test]
    fn metadata_alone() {
        let value = format(Form::Partial).one(&kinds::POD, pod());
        assert_eq!(value["kind"], "PartialObjectMetadata");
        assert_eq!(value["metadata"]["name"], "p");
        assert_eq!(value.get("spec"), None);
    }

    #[test]
    fn metadata_alone_in_protobuf() {
        let (format, item) = (format(Form::PartialProtobuf), Item::Decoded(pod()));
        let decode = |bytes: &[u8]| registry::protobuf::decode(bytes).expect("protobuf");
        let mut items = Vec::new();
        encode::list_item(&format.protobuf_item(&item), &mut items);
        let head = format.protobuf_head(&kinds::POD, &ListEnd::default(), items.len());
        let list = decode(&[head, items].concat());
        assert_eq!(list["kind"], "PartialObjectMetadataList");
        assert_eq!(list["items"], json!([{"metadata": pod().get("/metadata")}]));
        assert_eq!(decode(&format.protobuf_event(&kinds::POD, item)), partial(pod()));
    }

    #[test]
    fn a_list_says_once_what_its_items_are() {
        let end =
            ListEnd { resource_version: 9, continue_token: Some("t".into()), remaining: Some(3) };
        let text = list(format(Form::Object), 2, &end);
        let value: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!((&value["kind"], &value["apiVersion"]), (&json!("PodList"), &json!("v1")));
        assert_eq!(
            value["metadata"],
            json!({"resourceVersion": "9", "continue": "t", "remainingItemCount": 3})
        );
        assert_eq!(value["items"][0].get("kind"), None);
        assert_eq!(value["items"][1]["spec"]["nodeName"], "n1");

        let mut pretty = format(Form::Object);
        pretty.encoding.pretty = true;
        let text = list(pretty, 2, &end);
        assert_eq!(serde_json::from_str::<Value>(&text).expect("JSON"), value);
        assert!(text.contains("\n    {\n      \"metadata\": {\n"), "{text}");
    }

    #[test]
    fn a_list_says_the_same_in_yaml() {
        for (form, count) in [(Form::Object, 0), (Form::Object, 2), (Form::Table, 1)] {
            let [json, yaml] = [Encoding::JSON.media, YAML].map(|media| {
                let encoding = Encoding { media, pretty: true };
                let text =
                    list(ResponseFormat { encoding, ..format(form) }, count, &ListEnd::default());
                assert_eq!(text.starts_with("apiVersion: "), media == YAML, "{text}");
                crate::body::decode(media, text.as_bytes()).expect(&text).0
            });
            assert_eq!(json, yaml);
        }
    }

    #[test]
    fn a_table_of_nothing_still_has_columns() {
        let text = list(format(Form::Table), 0, &ListEnd::default());
        let value: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(value["columnDefinitions"][0]["name"], "Name");
        assert_eq!((&value["rows"], &value["kind"]), (&json!([]), &json!("Table")));
    }
}
