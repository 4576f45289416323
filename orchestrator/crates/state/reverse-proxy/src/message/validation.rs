//! Refuses the requests that guards and backends could read in different ways. Pure.

use std::borrow::Cow;

use http::header::{AUTHORIZATION, HOST, HeaderValue, TRANSFER_ENCODING};
use http::request::Parts;
use http::{Method, StatusCode, Version};

pub(crate) fn check(head: &Parts) -> Result<(), StatusCode> {
    if head.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }

    // Many frameworks read `delete` as `DELETE`, which a guard would not have recognised.
    let has_lower_case = head.method.as_str().bytes().any(|byte| byte.is_ascii_lowercase());
    let is_repeated = |name| head.headers.get_all(name).iter().nth(1).is_some();
    if has_lower_case || is_repeated(AUTHORIZATION) || is_repeated(TRANSFER_ENCODING) {
        return Err(StatusCode::BAD_REQUEST);
    }

    // The header is not passed on, so the backend could not undo any other coding.
    let coding = head.headers.get(TRANSFER_ENCODING);
    if coding.is_some_and(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked")) {
        return Err(StatusCode::NOT_IMPLEMENTED);
    }
    Ok(())
}

/// The one host that a request names, with its port.
pub(crate) fn host(head: &Parts) -> Option<HeaderValue> {
    let mut hosts = head.headers.get_all(HOST).iter();
    match (head.uri.authority(), hosts.next(), hosts.next()) {
        // RFC 9113, section 8.3.1. In HTTP/1 an absolute target overrides the header.
        (Some(authority), Some(host), None) if head.version == Version::HTTP_2 => authority
            .as_str()
            .as_bytes()
            .eq_ignore_ascii_case(host.as_bytes())
            .then(|| host.clone()),
        (Some(authority), _, None) => authority.as_str().parse().ok(),
        (None, Some(host), None) => Some(host.clone()),
        (None, None, _) if head.version == Version::HTTP_10 => Some(HeaderValue::from_static("")),
        _ => None,
    }
}

/// The host in lower case, without port and final dot.
pub(crate) fn host_name(host: &HeaderValue) -> Option<Cow<'_, str>> {
    let host = host.to_str().ok()?;
    let end = if host.starts_with('[') { Some(host.find(']')? + 1) } else { host.find(':') };
    let (name, port) = host.split_at(end.unwrap_or(host.len()));

    let has_empty_label = name.starts_with('.') || name.contains("..");
    let is_valid = !has_empty_label
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_[:]".contains(&byte))
        && port.strip_prefix(':').unwrap_or(port).bytes().all(|byte| byte.is_ascii_digit());
    if !is_valid {
        return None;
    }

    let name = name.trim_end_matches('.');
    let has_capitals = name.bytes().any(|byte| byte.is_ascii_uppercase());
    Some(if has_capitals { name.to_ascii_lowercase().into() } else { name.into() })
}
