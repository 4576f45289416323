//! The headers of a gateway request: metadata, timeout and method override.

use std::time::Duration;

use http::{HeaderMap, Method, Request, header};
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::rpc::status::{self, GatewayError};

/// The headers that are passed on to the call: the token, and those marked as metadata.
pub(super) fn metadata(headers: &HeaderMap) -> MetadataMap {
    const MARK: &str = "grpc-metadata-";
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = if name == header::AUTHORIZATION {
            Some(name.clone())
        } else {
            name.as_str().strip_prefix(MARK).and_then(|name| name.parse().ok())
        };
        if let Some(name) = name {
            metadata.append(name, value.clone());
        }
    }
    MetadataMap::from_headers(metadata)
}

/// The deadline from `Grpc-Timeout`, a number and a unit. `None` without the header and for zero. A
/// bad header is refused with grpc-gateway's message.
pub(super) fn deadline(headers: &HeaderMap, now: Instant) -> Result<Option<Instant>, Status> {
    let Some(value) = headers.get("grpc-timeout").filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    let timeout = value.to_str().ok().and_then(timeout).ok_or_else(|| {
        let value = String::from_utf8_lossy(value.as_bytes());
        status::gateway(GatewayError::InvalidTimeout(&value))
    })?;
    Ok(match timeout {
        Timeout::None => None,
        Timeout::Over => Some(now),
        // A deadline that overflows the clock is no deadline.
        Timeout::After(time) => now.checked_add(time),
    })
}

/// A parsed timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timeout {
    None,
    /// A negative one has passed already.
    Over,
    After(Duration),
}

fn timeout(text: &str) -> Option<Timeout> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = super::super::deadline::unit(unit)?;
    let number: i64 = number.parse().ok()?;
    Some(match u64::try_from(number) {
        Ok(0) => Timeout::None,
        Err(_) => Timeout::Over,
        Ok(number) => {
            let nanos = u128::from(number) * unit.as_nanos();
            Timeout::After(u64::try_from(nanos).map_or(Duration::MAX, Duration::from_nanos))
        }
    })
}

/// How a request is treated, given that it may be an HTML form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FormHandling {
    /// As it is.
    AsSent,
    /// It is a form, whose body the gateway treats as empty.
    Empty,
    /// Its effective method is one that no path accepts.
    WrongMethod,
}

/// Determines the effective method. A posted form may override it with `X-HTTP-Method-Override`;
/// its body is then consumed as form fields, so nothing is left of it.
pub(super) fn form_handling<B>(request: &Request<B>) -> FormHandling {
    let headers = request.headers();
    if request.method() != Method::POST {
        return FormHandling::WrongMethod;
    }
    let is_form = headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/x-www-form-urlencoded");
    match headers.get("x-http-method-override").filter(|method| is_form && !method.is_empty()) {
        None => FormHandling::AsSent,
        Some(method) if method.as_bytes().eq_ignore_ascii_case(b"POST") => FormHandling::Empty,
        Some(_) => FormHandling::WrongMethod,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_a_number_and_a_unit() {
        let after = |nanos| Some(Timeout::After(Duration::from_nanos(nanos)));
        let cases = [
            ("1n", after(1)),
            ("7u", after(7_000)),
            ("2m", after(2_000_000)),
            ("+3S", after(3_000_000_000)),
            ("1M", after(60_000_000_000)),
            ("1H", after(3_600_000_000_000)),
            ("9223372036854775807H", Some(Timeout::After(Duration::MAX))),
            ("0S", Some(Timeout::None)),
            ("-1S", Some(Timeout::Over)),
            ("", None),
            ("S", None),
            ("5", None),
            ("5x", None),
            ("1.5S", None),
            ("9223372036854775808S", None),
            ("5µ", None),
        ];
        for (text, expected) in cases {
            assert_eq!(timeout(text), expected, "{text:?}");
        }
    }

    #[tokio::test]
    async fn a_limit_out_of_reach_is_none_and_a_past_one_is_now() {
        let now = Instant::now();
        let by = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().expect("a header"));
            deadline(&headers, now).map_err(|status| status.message().to_owned())
        };
        assert_eq!(by(""), Ok(None));
        assert_eq!(by("9223372036854775807H"), Ok(None));
        assert_eq!(by("-1S"), Ok(Some(now)));
        assert_eq!(by("1S"), Ok(Some(now + Duration::from_secs(1))));
        assert_eq!(by("1x"), Err("invalid grpc-timeout: 1x".to_owned()));
    }

    #[test]
    fn only_a_posted_form_can_be_something_else() {
        let handling = |method: &str, kind: &str, other: &str| {
            let request = Request::builder().method(method).header("content-type", kind);
            form_handling(
                &request.header("x-http-method-override", other).body(()).expect("a request"),
            )
        };
        let form = "application/x-www-form-urlencoded";
        assert_eq!(handling("POST", form, ""), FormHandling::AsSent);
        assert_eq!(handling("POST", form, "post"), FormHandling::Empty);
        assert_eq!(handling("POST", form, "GET"), FormHandling::WrongMethod);
        assert_eq!(handling("POST", "application/json", "GET"), FormHandling::AsSent);
        assert_eq!(handling("GET", "application/json", "POST"), FormHandling::WrongMethod);
    }
}
