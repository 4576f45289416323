//! Responses: bodies, errors and their headers.

use bytes::Bytes;
use http::header::{
    CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE,
};
use http::{Response, StatusCode};
use http_body::Body as _;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use serde_json::Value;

use super::discovery::Document;
use super::gzip;
use super::negotiate::{PROTOBUF, YAML};
use api::Status;
use registry::protobuf;

/// The message for a request that has passed its deadline.
pub(crate) const TIMED_OUT: &str = "Timeout: request did not complete within the allotted timeout";

/// The body of every answer: whole, or a stream that may fail half way.
pub(crate) type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// The encoding of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Encoding {
    /// The media type, see `negotiate.rs`.
    pub(crate) media: &'static str,
    /// Indented, for people.
    pub(crate) pretty: bool,
}

impl Encoding {
    /// Compact JSON.
    pub(crate) const JSON: Self = Self { media: "application/json", pretty: false };
}

/// A body that is complete in memory.
pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// An object in JSON, YAML or protobuf.
pub(crate) fn value(code: StatusCode, value: &Value, encoding: Encoding) -> Response<Body> {
    if encoding.media == PROTOBUF {
        return match protobuf::encode::object(value) {
            Some(encoded) => bytes(code, PROTOBUF, encoded),
            None => self::value(code, value, Encoding::JSON),
        };
    }
    if encoding.media == YAML {
        return bytes(code, YAML, yaml(value));
    }
    let encode = if encoding.pretty { serde_json::to_vec_pretty } else { serde_json::to_vec };
    bytes(code, encoding.media, encode(value).expect("a JSON value serialises"))
}

/// A value in block style, with a final line break.
pub(crate) fn yaml(value: &Value) -> Vec<u8> {
    // The writer recurses with large frames.
    let text = stacker::maybe_grow(1 << 20, 8 << 20, || serde_saphyr::to_string(value));
    text.expect("a JSON value serialises").into_bytes()
}

/// A body of the given media type.
pub(crate) fn bytes(
    code: StatusCode,
    media: &'static str,
    body: impl Into<Bytes>,
) -> Response<Body> {
    let body: Bytes = body.into();
    let is_large = body.len() > gzip::THRESHOLD_BYTES;
    let mut response = Response::new(full(body));
    if is_large {
        response.extensions_mut().insert(gzip::Large);
    }
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media));
    // As upstream, no intermediate cache may keep an API response.
    headers.insert(CACHE_CONTROL, const { HeaderValue::from_static("no-cache, private") });
    response
}

/// The response for an error `Status`.
pub(crate) fn error(status: &Status, encoding: Encoding) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if status.message == TIMED_OUT {
        // Upstream labels this JSON as text, so client-go reports a message of its own.
        return bytes(code, "text/plain; charset=utf-8", status.to_value().to_string());
    }

    let mut response = value(code, &status.to_value(), encoding);
    let retry = status.details.as_ref().and_then(|details| details.retry_after_seconds);
    if let Some(seconds) = retry {
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    if code == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Bearer realm=\"kubernetes\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    response
}

/// The head of an answer, as a `HEAD` request gets it, with the length the body would have had.
pub(crate) fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    head.extensions.remove::<gzip::Large>();
    if let Some(length) = body.size_hint().exact() {
        head.headers.insert(CONTENT_LENGTH, length.into());
    }
    Response::from_parts(head, full(Bytes::new()))
}

/// A document that is the same until the process ends: 304 if the client has it.
pub(crate) fn document(
    document: &Document,
    media: &'static str,
    if_none_match: Option<&HeaderValue>,
) -> Response<Body> {
    let tag = HeaderValue::from_str(&document.etag).expect("hexadecimal in quotes");
    let mut response = if if_none_match.is_some_and(|known| etag_matches(known, &document.etag)) {
        let mut response = Response::new(full(Bytes::new()));
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        bytes(StatusCode::OK, media, document.body.clone())
    };
    response.headers_mut().insert(ETAG, tag);
    response
}

/// A [`document`] in the encoding that the client asks for.
pub(crate) fn document_as(
    document: &Document,
    encoding: Encoding,
    if_none_match: Option<&HeaderValue>,
) -> Response<Body> {
    let mut response = self::document(document, encoding.media, if_none_match);
    if encoding != Encoding::JSON && response.status() == StatusCode::OK {
        let parsed = serde_json::from_slice(&document.body).expect("a document is JSON");
        *response.body_mut() = value(StatusCode::OK, &parsed, encoding).into_body();
    }
    response
}

/// Whether an `If-None-Match` header names the tag.
pub(crate) fn etag_matches(header: &HeaderValue, tag: &str) -> bool {
    header.to_str().is_ok_and(|list| list.split(',').any(|known| known.trim() == tag))
}

/// Adds `Warning` headers, which kubectl prints. Control characters are left out.
pub(crate) fn warn(response: &mut Response<Body>, warnings: &[String]) {
    for warning in warnings {
        let quoted: String = warning
            .chars()
            .filter(|letter| !letter.is_control())
            .flat_map(|letter| {
                (matches!(letter, '"' | '\\')).then_some('\\').into_iter().chain([letter])
            })
            .collect();
        if let Ok(header) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            response.headers_mut().append(http::header::WARNING, header);
        }
    }
}

/// Sets `Date`, by which `status` compares clocks. That of hyper stands still after the clock was
/// set back.
pub(super) fn dated(mut response: Response<Body>) -> Response<Body> {
    if let Ok(now) = jiff::Timestamp::now().strftime("%a, %d %b %Y %T GMT").to_string().parse() {
        response.headers_mut().insert(http::header::DATE, now);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_tells_when_to_come_back() {
        let response = error(&Status::too_many_requests("slow down", 3), Encoding::JSON);
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()[RETRY_AFTER], "3");
        assert!(
            error(&Status::unauthorized(), Encoding::JSON).headers().contains_key(WWW_AUTHENTICATE)
        );
    }

    #[test]
    fn a_known_document_is_not_sent_again() {
        let known = Document::new(&serde_json::json!({"a": 1}));
        let header = HeaderValue::from_str(&format!("\"x\", {}", known.etag)).expect("a header");
        assert_eq!(document(&known, "application/json", Some(&header)).status(), 304);
        assert_eq!(document(&known, "application/json", None).status(), 200);
    }

    #[test]
    fn warnings_are_quoted() {
        let mut response = Response::new(full(Bytes::new()));
        warn(&mut response, &["unknown field \"spec.x\"\n".to_owned()]);
        assert_eq!(
            response.headers()[http::header::WARNING],
            r#"299 - "unknown field \"spec.x\"""#
        );
    }
}
