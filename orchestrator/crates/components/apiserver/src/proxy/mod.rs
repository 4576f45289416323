//! `pods|services|nodes/[SCHEME:]NAME[:PORT]/proxy/PATH`: any request, passed on as it is.
//!
//! The backend never sees the client's credentials. Redirects and the links of HTML pages are
//! rewritten so that they lead through the proxy again.

mod location;
mod rewrite;

use std::net::IpAddr;

use bytes::BytesMut;
use futures_util::{StreamExt as _, stream};
use http::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST,
    LOCATION,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::body::Incoming;

use self::rewrite::Rewriter;
use super::dispatch::Server;
use super::respond::{self, Body};
use super::route::{Target, is_read};
use api::Status;
use registry::Actor;
use streams::shares::Owner;
use streams::upgrade::{FROM_MASTER, Upgrade, is_from_master, remove_hop_by_hop};

/// Links are rewritten in this much of a page; the rest is passed on as it comes.
const REWRITTEN_BYTES_MAX: usize = 1 << 20;

/// Passes on a request whose path ends in `rest`.
pub(super) async fn handle(
    server: &Server,
    actor: &Actor,
    target: &Target,
    rest: &str,
    mut head: Parts,
    body: Incoming,
) -> Result<Response<Body>, Status> {
    let slot = server.limits.pools.long_running_permit(actor)?;
    let backend = location::find(server, target).await?;
    let upgrade = Upgrade::take(&mut head);
    let Parts { method, uri, mut headers, .. } = head;
    let prefix = uri.path().strip_suffix(rest).unwrap_or_default();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    if rest.is_empty() && is_read(&method) && upgrade.is_none() {
        // Relative links need the slash.
        let mut moved = respond::bytes(StatusCode::MOVED_PERMANENTLY, "text/plain", "");
        moved.headers_mut().insert(LOCATION, value(&format!("{prefix}/{query}"))?);
        return Ok(moved);
    }
    if let Some(authority) = uri.authority() {
        headers.insert(HOST, value(authority.as_str())?);
    }
    let hosts = [backend.endpoint.address.to_string(), text(&headers, HOST).to_owned()];
    let rewriter = Rewriter { prefix, hosts };
    let is_from_master = is_from_master(&headers) && actor.is_in(api::user::MASTERS);
    let mut headers = forwarded(headers);
    headers.insert("x-forwarded-uri", value(uri.path())?);
    headers.extend(upgrade.iter().flat_map(Upgrade::headers));
    if is_from_master {
        headers.append(http::header::CONNECTION, HeaderValue::from_static(FROM_MASTER));
    }
    let path = format!("/{}{query}", rest.strip_prefix('/').unwrap_or(rest));
    let body = body.map_err(std::io::Error::other).boxed_unsync();
    let request = Request::builder().method(&method).uri(path).body(body);
    let mut request = request.map_err(Status::internal)?;
    *request.headers_mut() = headers;

    let tunnel = backend.tunnel_permit(server, &Owner::of(actor))?;
    let exchange = backend.send(server, request, tunnel).await.map_err(unreachable)?;
    let (mut head, mut body) = exchange.relay(server, upgrade, Some(slot)).into_parts();
    head.version = http::Version::HTTP_11;
    let headers = &mut head.headers;
    if head.status != StatusCode::SWITCHING_PROTOCOLS {
        remove_hop_by_hop(headers);
    }
    remove_cors(headers);
    if let Some(location) = rewriter.url(text(headers, LOCATION)) {
        headers.insert(LOCATION, value(&location)?);
    } else if text(headers, CONTENT_TYPE).starts_with("text/html")
        && !headers.contains_key(CONTENT_ENCODING)
        && method != Method::HEAD
    {
        headers.remove(CONTENT_LENGTH);
        body = rewritten(&rewriter, body).await.map_err(unreachable)?;
    }
    Ok(Response::from_parts(head, body))
}

/// Adds the client to `X-Forwarded-For`, whose last address a backend may then trust.
pub(super) fn add_forwarded_for(headers: &mut HeaderMap, client: Option<IpAddr>) {
    let name = HeaderName::from_static("x-forwarded-for");
    let claimed = headers.get_all(&name).iter().filter_map(|value| value.to_str().ok());
    let all: Vec<_> = claimed.map(str::to_owned).chain(client.map(|ip| ip.to_string())).collect();
    headers.insert(name, all.join(", ").try_into().expect("made of header values"));
}

/// A backend must not open the API server's origin to the scripts of other sites.
pub(super) fn remove_cors(headers: &mut HeaderMap) {
    for what in ["credentials", "headers", "methods", "origin"] {
        headers.remove(format!("access-control-allow-{what}"));
    }
}

/// The headers that a backend gets.
pub(super) fn forwarded(mut headers: HeaderMap) -> HeaderMap {
    remove_hop_by_hop(&mut headers);
    if text(&headers, ACCEPT).contains("text/html") {
        // A compressed page could not be rewritten.
        headers.remove(ACCEPT_ENCODING);
    }
    let is_credential = |name: &HeaderName| {
        name == AUTHORIZATION
            || ["impersonate-", "x-remote-"].iter().any(|start| name.as_str().starts_with(start))
    };
    let kept = headers.iter().filter(|(name, _)| !is_credential(name));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

async fn rewritten(rewriter: &Rewriter<'_>, mut body: Body) -> std::io::Result<Body> {
    let mut page = BytesMut::new();
    while page.len() < REWRITTEN_BYTES_MAX {
        let Some(frame) = body.frame().await else {
            return Ok(respond::full(rewriter.page(&page)));
        };
        page.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    let first = stream::iter([Ok(Frame::data(rewriter.page(&page).into()))]);
    Ok(StreamBody::new(first.chain(BodyStream::new(body))).boxed_unsync())
}

pub(super) fn unreachable(why: impl std::fmt::Display) -> Status {
    unavailable(format!("error trying to reach service: {why}"))
}

/// A 503 without `Retry-After`, on which kubectl would try ten more times before it shows the error.
fn unavailable(message: String) -> Status {
    Status::new(503, "ServiceUnavailable", message)
}

fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn value(text: &str) -> Result<HeaderValue, Status> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(Status::internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backend_sees_neither_credentials_nor_what_is_about_the_connection() {
        let names =
            ["authorization", "impersonate-user", "x-remote-user", "connection", "x-hop", "cookie"];
        let header = |name| (HeaderName::from_static(name), HeaderValue::from_static("x-hop"));
        let left = forwarded(names.into_iter().map(header).collect());
        assert_eq!(left.keys().collect::<Vec<_>>(), ["cookie"]);
    }
}
