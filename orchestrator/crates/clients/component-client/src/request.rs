//! Builds requests.

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request};

pub const JSON: &str = "application/json";

/// A request that asks for JSON. `token` is a bearer token, and `body` a media type with its text.
pub fn request(
    method: Method,
    path: &str,
    token: Option<&str>,
    body: Option<(&str, String)>,
) -> http::Result<Request<Bytes>> {
    let mut head = Request::builder().method(method).uri(path).header(ACCEPT, JSON);
    if let Some(token) = token {
        head = head.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    match body {
        Some((media, text)) => head.header(CONTENT_TYPE, media).body(text.into()),
        None => head.body(Bytes::new()),
    }
}
