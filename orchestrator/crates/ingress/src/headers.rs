//! The headers that the proxy removes and adds.

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::{self, Uri};
use http::{HeaderMap, HeaderName, HeaderValue, Version};

use super::filters::Exchange;
use super::upstream::Protocol;

/// The value of a cookie.
pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    items(headers, COOKIE, b';').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

pub(super) fn items(
    headers: &HeaderMap,
    name: HeaderName,
    separator: u8,
) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter();
    let items =
        values.flat_map(move |value| value.as_bytes().split(move |byte| *byte == separator));
    items.filter_map(|item| str::from_utf8(item.trim_ascii()).ok())
}

/// The protocol that the client wants to upgrade to. Never h2c, whose requests would bypass
/// routing.
pub(super) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let wanted = headers.get(UPGRADE)?;
    let requested =
        items(headers, CONNECTION, b',').any(|item| item.eq_ignore_ascii_case("upgrade"));
    (requested && !wanted.to_str().ok()?.to_ascii_lowercase().contains("h2"))
        .then(|| wanted.clone())
}

/// Whether a route may set a header. A wrong length would make the peer read a body as a message.
pub(super) fn is_end_to_end(name: &HeaderName) -> bool {
    ![CONTENT_LENGTH, TRANSFER_ENCODING, CONNECTION, UPGRADE].contains(name)
}

/// Removes the hop-by-hop headers, and those that `also` picks.
pub(super) fn strip(headers: &mut HeaderMap, also: impl Fn(&str) -> bool) {
    let mut to_remove: Vec<HeaderName> = Vec::new();
    for name in headers.keys() {
        match name.as_str() {
            "connection" => {
                let named = items(headers, CONNECTION, b',').filter(|item| *item != "keep-alive");
                to_remove.extend(named.filter_map(|item| item.parse::<HeaderName>().ok()));
            }
            "transfer-encoding" => to_remove.push(CONTENT_LENGTH),
            "keep-alive" | "proxy-connection" | "te" | "upgrade" => {}
            other if also(other) => {}
            _ => continue,
        }
        to_remove.push(name.clone());
    }
    for name in to_remove {
        headers.remove(name);
    }
}

/// Rewrites a client's headers for the backend. Its own forwarding headers are not trusted.
pub(super) fn forward(headers: &mut HeaderMap, Exchange { remote, host, port, .. }: &Exchange<'_>) {
    let trailers = items(headers, TE, b',').any(|item| item == "trailers");
    strip(headers, |name| {
        // CGI and its successors read `_` as `-`, and `Proxy` as HTTP_PROXY.
        name.starts_with("x-forwarded")
            || name.starts_with("x_forwarded")
            || matches!(name, "x_real_ip" | "x-real_ip" | "x_real-ip")
            || matches!(name, "forwarded" | "proxy" | "proxy-authorization" | "expect")
    });
    headers.reserve(6);
    if trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    headers.insert(HOST, host.clone());
    let scheme = HeaderValue::from_static(remote.scheme.name());
    let address = &remote.address_header;
    headers.insert(const { HeaderName::from_static("x-real-ip") }, address.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-for") }, address.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-host") }, host.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-port") }, port.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-proto") }, scheme);
}

/// Gives a request the form of its backend's protocol. HTTP/2 has scheme and host in the target.
pub(super) fn for_protocol(head: &mut Parts, protocol: Protocol, has_body: bool) -> Option<()> {
    if protocol.http2 {
        let mut parts = head.uri.clone().into_parts();
        parts.scheme = Some(if protocol.tls { uri::Scheme::HTTPS } else { uri::Scheme::HTTP });
        parts.authority = head.headers.remove(HOST)?.as_bytes().try_into().ok();
        (head.version, head.uri) = (Version::HTTP_2, Uri::from_parts(parts).ok()?);
    } else {
        head.version = Version::HTTP_11;
        for_http1(&mut head.headers, has_body);
    }
    Some(())
}

/// HTTP/1 has all cookies in one header, and must announce a body.
fn for_http1(headers: &mut HeaderMap, has_body: bool) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        let all: Vec<_> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        let joined = HeaderValue::from_bytes(&all.join(&b"; "[..]));
        headers.insert(COOKIE, joined.expect("made of header values"));
    }
    if has_body && !headers.contains_key(CONTENT_LENGTH) {
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
}
