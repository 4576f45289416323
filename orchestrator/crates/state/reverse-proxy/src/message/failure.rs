//! Why a request got no response from its backend, or only a part of one. Pure.

use std::borrow::Cow;
use std::error::Error;
use std::io;
use std::net::SocketAddr;

use api::observed::FailureReason;
use http::StatusCode;

/// A backend chooses some of the text, such as the debug data of a GOAWAY.
pub(crate) const CAUSE_BYTES_MAX: usize = 256;
/// Begins the cause of every failure to connect but a timeout.
const CANNOT_CONNECT: &str = "cannot connect";

pub(crate) type AnyError = Box<dyn Error + Send + Sync>;

pub(crate) struct Failure {
    /// The client's answer, unless the response has begun. 4xx blames the client.
    pub(crate) status: StatusCode,
    pub(crate) endpoint: Option<SocketAddr>,
    pub(crate) cause: Cow<'static, str>,
}

impl Failure {
    pub(crate) const TOO_LARGE: Self =
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "the request body is too large");
    pub(crate) const BROKEN_UPLOAD: Self =
        Self::new(StatusCode::BAD_REQUEST, "the request body is malformed or incomplete");
    pub(crate) const SLOW_UPLOAD: Self =
        Self::new(StatusCode::REQUEST_TIMEOUT, "timed out waiting for the request body");
    pub(crate) const SLOW_RESPONSE: Self =
        Self::new(StatusCode::GATEWAY_TIMEOUT, "timed out waiting for the response");
    pub(crate) const NO_GRPC: Self =
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "a gRPC call to a backend without HTTP/2");
    pub(crate) const NO_ENDPOINT: Self =
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "no endpoint is ready");
    const SLOW_CONNECT: Self = Self::new(StatusCode::GATEWAY_TIMEOUT, "timed out connecting");
    pub(crate) const SHED: Self =
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "closed because the proxy is at its budget");

    pub(crate) const fn new(status: StatusCode, cause: &'static str) -> Self {
        Self { status, endpoint: None, cause: Cow::Borrowed(cause) }
    }

    /// A 502 whose cause is `step`, followed by the error and its sources.
    pub(crate) fn bad_gateway(step: &str, error: &(dyn Error + 'static)) -> Self {
        let mut cause = step.to_owned();
        for error in std::iter::successors(Some(error), |error| (*error).source()) {
            cause += &format!(": {error}");
        }
        cause.truncate(cause.floor_char_boundary(CAUSE_BYTES_MAX));
        Self { status: StatusCode::BAD_GATEWAY, endpoint: None, cause: cause.into() }
    }

    /// The failure to connect to an endpoint.
    pub(crate) fn of_connect(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::TimedOut => Self::SLOW_CONNECT,
            _ => Self::bad_gateway(CANNOT_CONNECT, error),
        }
    }

    /// The step that has failed on the way to a backend.
    pub(crate) fn reason(&self) -> FailureReason {
        match self.status.as_u16() {
            400..500 => FailureReason::BadRequest,
            502 if self.cause.starts_with(CANNOT_CONNECT) => FailureReason::ConnectFailed,
            503 if self.cause == Self::NO_ENDPOINT.cause => FailureReason::NoEndpoint,
            503 => FailureReason::Overloaded,
            504 if self.cause == Self::SLOW_CONNECT.cause => FailureReason::ConnectTimeout,
            504 => FailureReason::ResponseTimeout,
            _ => FailureReason::BadResponse,
        }
    }

    pub(crate) fn at(self, endpoint: SocketAddr) -> Self {
        Self { endpoint: Some(endpoint), ..self }
    }
}
