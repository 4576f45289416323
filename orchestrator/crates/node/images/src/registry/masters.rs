//! The cluster's masters, as a source of pushed images and of other nodes' layers.

use std::io;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::combinators::BoxBody;
use reqwest::header::HeaderMap;
use reqwest::{Method, Response, ResponseBuilderExt as _, Url};

use super::client::RegistryError;

/// The response of a master.
pub type MasterResponse = http::Response<BoxBody<Bytes, io::Error>>;

/// A node's connection to any of its masters.
pub trait Masters: Send + Sync {
    /// Sends a request whose URI is a path with its query. An error says why no response came.
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<MasterResponse, String>>;
}

/// Sends the path and the query of `url`. Its host only appears in errors.
pub(super) async fn send(
    masters: &dyn Masters,
    method: Method,
    url: &str,
    headers: HeaderMap,
) -> Result<Response, RegistryError> {
    let unusable =
        |error: &dyn std::error::Error| RegistryError::Unusable(format!("{url}: {error}"));
    let url = Url::parse(url).map_err(|error| unusable(&error))?;
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let request = http::Request::builder().method(method).uri(format!("{}{query}", url.path()));
    let mut request = request.body(Bytes::new()).map_err(|error| unusable(&error))?;
    *request.headers_mut() = headers;
    let (head, body) =
        masters.send(request).await.map_err(RegistryError::Unreachable)?.into_parts();
    let response = http::Response::builder().status(head.status).url(url);
    let mut response =
        response.body(reqwest::Body::wrap(body)).map_err(|error| unusable(&error))?;
    *response.headers_mut() = head.headers;
    Ok(response.into())
}
