//! The paths with which the API describes itself: discovery and OpenAPI.
//!
//! Every document has an `ETag`: a client that already has it gets an empty 304.

use std::sync::Arc;

use http::header::{
    ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, ETAG, EXPIRES,
    HeaderValue, IF_NONE_MATCH, USER_AGENT, VARY,
};
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

use super::discovery;
use super::dispatch::{is_pretty, negotiated};
use super::documents::Documents;
use super::negotiate::{Form, Negotiated, accepts};
use super::openapi::{Compressed, Format};
use super::respond::{self, Body, Encoding};
use super::route::{Document, Query};
use api::Status;

/// The media types of OpenAPI v2 in protobuf: the one that clients request, and the one in the
/// response, because the first is not a valid media type.
const PROTOBUF_V2: [&str; 2] = [
    "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
    "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
];

/// Answers the `GET` of a document.
pub(crate) async fn handle(
    documents: &Arc<Documents>,
    which: &Document,
    head: &Parts,
    query: &Query,
) -> Result<Response<Body>, Status> {
    let path = head.uri.path();
    let path = path.strip_suffix('/').unwrap_or(path);
    let known = head.headers.get(IF_NONE_MATCH);
    let pretty = is_pretty(query, head.headers.get(USER_AGENT));
    match which {
        Document::CoreVersions | Document::Groups => {
            discovery(documents, path, &head.headers, pretty)
        }
        Document::Group(_) | Document::Resources { .. } => {
            let document = documents.discovery.legacy(path).ok_or_else(Status::no_such_path)?;
            let media = negotiated(&head.headers, &[Form::Object])?.media;
            Ok(respond::document_as(document, Encoding { media, pretty }, known))
        }
        Document::OpenApiIndex => {
            let media = negotiated(&head.headers, &[Form::Object])?.media;
            let remotes = Arc::clone(&documents.remotes);
            let index = documents.openapi(move |openapi| openapi.index(&remotes)).await?;
            Ok(respond::document(&index, media, known))
        }
        Document::OpenApiV3(name) => {
            let name = name.clone();
            let document = documents.openapi(move |openapi| openapi.v3(&name)).await?;
            let document = document.ok_or_else(Status::no_such_path)?;
            let media = negotiated(&head.headers, &[Form::Object])?.media;
            Ok(serve_openapi(&document, media, &head.headers, query))
        }
        Document::OpenApiV2 => {
            let accept = head.headers.get(ACCEPT).and_then(|value| value.to_str().ok());
            let (format, media) = if accepts(accept.unwrap_or_default(), &PROTOBUF_V2) {
                (Format::V2Protobuf, PROTOBUF_V2[1])
            } else {
                (Format::V2, negotiated(&head.headers, &[Form::Object])?.media)
            };
            let document = documents.openapi(move |openapi| openapi.v2(format)).await?;
            Ok(serve_openapi(&document, media, &head.headers, query))
        }
    }
}

/// `/api` and `/apis`: aggregated for clients that know it, else the legacy list.
fn discovery(
    documents: &Documents,
    path: &str,
    headers: &HeaderMap,
    pretty: bool,
) -> Result<Response<Body>, Status> {
    let Negotiated { form, media, .. } = negotiated(headers, &[Form::Object, Form::Discovery])?;
    let known = headers.get(IF_NONE_MATCH);
    let mut response = match form {
        Form::Discovery => {
            let document = documents.discovery.aggregated(path).ok_or_else(Status::no_such_path)?;
            respond::document(document, discovery::AGGREGATED, known)
        }
        Form::Object | Form::Protobuf | Form::Table | Form::Partial | Form::PartialProtobuf => {
            let document = documents.discovery.legacy(path).ok_or_else(Status::no_such_path)?;
            respond::document_as(document, Encoding { media, pretty }, known)
        }
    };
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

/// Serves one OpenAPI document. When it is requested by its content hash, it may be cached for
/// ever.
fn serve_openapi(
    document: &Compressed,
    media: &'static str,
    headers: &HeaderMap,
    query: &Query,
) -> Response<Body> {
    let tag = format!("\"{}\"", document.hash);
    let known =
        headers.get(IF_NONE_MATCH).is_some_and(|header| respond::etag_matches(header, &tag));
    let zipped = headers
        .get(ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|list| list.split(',').any(|coding| coding.trim().starts_with("gzip")));
    let mut response = match (known, zipped) {
        (true, _) => respond::bytes(StatusCode::NOT_MODIFIED, media, ""),
        (false, true) => respond::bytes(StatusCode::OK, media, document.gzip.clone()),
        (false, false) => unpacked(document, media),
    };
    let response_headers = response.headers_mut();
    if zipped && !known {
        response_headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    response_headers.insert(VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
    response_headers.insert(ETAG, HeaderValue::from_str(&tag).expect("hexadecimal in quotes"));
    if query.get("hash") == Some(document.hash.as_str()) {
        response_headers.insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
        let year = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24 * 365);
        let expires = year.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
        response_headers
            .insert(EXPIRES, HeaderValue::from_str(&expires).expect("a date is plain text"));
    }
    response
}

/// Unpacks a document while it is sent: its text can have many megabytes.
fn unpacked(document: &Compressed, media: &'static str) -> Response<Body> {
    let frames = futures_util::stream::iter(document.plain().map(|chunk| chunk.map(Frame::data)));
    let mut response = respond::bytes(StatusCode::OK, media, "");
    *response.body_mut() = StreamBody::new(frames).boxed_unsync();
    response.headers_mut().insert(CONTENT_LENGTH, document.text_bytes.into());
    response
}
