//! The headers that tell a backend who the client is. Pure.

use http::header::{HOST, TE};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::exchange::client::Exchange;
use crate::message::headers::{is_alias, items, strip};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Rewrites a client's headers for the backend. Its own forwarding headers are not trusted.
pub(crate) fn rewrite(headers: &mut HeaderMap, Exchange { remote, host, port, .. }: &Exchange<'_>) {
    let trailers = items(headers, TE, b',').any(|item| item == "trailers");
    let claimed_hops = headers.get(FORWARDED_FOR).cloned();
    strip(headers, |name| {
        // CGI turns `Proxy` into the variable HTTP_PROXY.
        matches!(name, "forwarded" | "proxy" | "proxy-authorization" | "expect")
            || name.starts_with('x') && describes_client(name)
    });

    headers.reserve(8);
    if let Some(hops) = claimed_hops {
        headers.insert("x-original-forwarded-for", hops);
    }
    if trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    headers.insert(HOST, host.clone());
    let scheme = HeaderValue::from_static(remote.scheme.name());
    let address = &remote.address_header;
    headers.insert(const { HeaderName::from_static("x-real-ip") }, address.clone());
    headers.insert(FORWARDED_FOR, address.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-host") }, host.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-port") }, port.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-proto") }, scheme.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-scheme") }, scheme.clone());
    headers.insert(const { HeaderName::from_static("x-scheme") }, scheme);
}

/// Whether backends take a header for the proxy's word on who the client is.
fn describes_client(name: &str) -> bool {
    let begins_with = |start: &str| name.get(..start.len()).is_some_and(|it| is_alias(it, start));
    begins_with("x-forwarded")
        || begins_with("x-original-forwarded")
        || is_alias(name, "x-real-ip")
        || is_alias(name, "x-scheme")
}
