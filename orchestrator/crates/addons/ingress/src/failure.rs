//! Why a request got no response from its backend, or only a part of one. Pure.

use std::borrow::Cow;
use std::error::Error;
use std::net::SocketAddr;

use http::StatusCode;

/// A backend chooses some of the text, such as the debug data of a GOAWAY.
pub(super) const CAUSE_BYTES_MAX: usize = 256;

pub(super) type AnyError = Box<dyn Error + Send + Sync>;

pub(super) struct Failure {
    /// The client's answer, unless the response has begun. 4xx blames the client.
    pub(super) status: StatusCode,
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) cause: Cow<'static, str>,
}

impl Failure {
    pub(super) const TOO_LARGE: Self =
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "the request body is too large");
    pub(super) const BROKEN_UPLOAD: Self =
        Self::new(StatusCode::BAD_REQUEST, "the request body is malformed or incomplete");
    pub(super) const SLOW_UPLOAD: Self =
        Self::new(StatusCode::REQUEST_TIMEOUT, "timed out waiting for the request body");
    pub(super) const SLOW_RESPONSE: Self =
        Self::new(StatusCode::GATEWAY_TIMEOUT, "timed out waiting for the response");
    pub(super) const NO_GRPC: Self =
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "a gRPC call to a backend without HTTP/2");
    pub(super) const SHED: Self =
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "closed because the proxy is at its budget");

    pub(super) const fn new(status: StatusCode, cause: &'static str) -> Self {
        Self { status, endpoint: None, cause: Cow::Borrowed(cause) }
    }

    /// A 502 whose cause is `step`, followed by the error and its sources.
    pub(super) fn bad_gateway(step: &str, error: &(dyn Error + 'static)) -> Self {
        let mut cause = step.to_owned();
        for error in std::iter::successors(Some(error), |error| (*error).source()) {
            cause += &format!(": {error}");
        }
        cause.truncate(cause.floor_char_boundary(CAUSE_BYTES_MAX));
        Self { status: StatusCode::BAD_GATEWAY, endpoint: None, cause: cause.into() }
    }

    pub(super) fn at(self, endpoint: SocketAddr) -> Self {
        Self { endpoint: Some(endpoint), ..self }
    }
}
