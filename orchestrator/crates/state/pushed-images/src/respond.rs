//! Responses and errors, in the form of the distribution specification.

use std::fmt::Display;
use std::io;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use serde_json::{Value, json};

use api::Status;
use store_client::StoreError;
use streams::shares::Refusal;

/// The body of a response.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
/// Docker looks for it, to tell this API from its predecessor.
const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");

/// A response under construction.
pub(crate) struct Reply(Response<()>);

impl Reply {
    pub(crate) fn new(status: StatusCode) -> Self {
        let mut response = Response::new(());
        *response.status_mut() = status;
        Self(response).header(API_VERSION, "registry/2.0").header(X_CONTENT_TYPE_OPTIONS, "nosniff")
    }

    pub(crate) fn header(mut self, name: HeaderName, value: impl Display) -> Self {
        let value = HeaderValue::from_bytes(value.to_string().as_bytes())
            .expect("names are checked on entry");
        self.0.headers_mut().insert(name, value);
        self
    }

    pub(crate) fn body(self, body: Body) -> Response<Body> {
        self.0.map(|()| body)
    }

    pub(crate) fn empty(self) -> Response<Body> {
        self.body(Body::default())
    }

    pub(crate) fn json(self, media: &str, value: &Value) -> Response<Body> {
        let body = Full::new(Bytes::from(value.to_string())).map_err(|never| match never {});
        self.header(CONTENT_TYPE, media).body(body.boxed_unsync())
    }
}

/// The body of another server's response, to be passed on.
pub(crate) fn relayed(body: Incoming) -> Body {
    body.map_err(io::Error::other).boxed_unsync()
}

/// The same response, which owns `guard` until its body has ended.
pub(crate) fn holding(response: Response<Body>, guard: impl Send + 'static) -> Response<Body> {
    let owning = move |error| {
        let _owned = &guard;
        error
    };
    response.map(|body| body.map_err(owning).boxed_unsync())
}

/// A refusal of the API server, as a client of registries understands it.
pub fn refusal(status: Status) -> Response<Body> {
    Error::from(status).into_response()
}

/// Why a request has failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    pub(crate) status: StatusCode,
    /// One of the specification's, where it has one.
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into() }
    }

    pub(crate) fn invalid(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    pub(crate) fn not_found(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, code, message)
    }

    pub(crate) fn denied(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "DENIED", message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE", message)
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN", message)
    }

    pub(crate) fn no_such_method() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", "this path has no such method")
    }

    pub(crate) fn unknown_upload() -> Self {
        Self::not_found("BLOB_UPLOAD_UNKNOWN", "there is no such upload; start it again")
    }

    pub(crate) fn contended() -> Self {
        Self::new(StatusCode::CONFLICT, "UNKNOWN", "others keep changing the repository; try again")
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let reply = Reply::new(self.status);
        let reply = match self.status {
            StatusCode::UNAUTHORIZED => reply.header(WWW_AUTHENTICATE, "Basic realm=\"cluster\""),
            StatusCode::TOO_MANY_REQUESTS => reply.header(RETRY_AFTER, 1),
            _ => reply,
        };
        let errors = json!({"errors": [{"code": self.code, "message": self.message}]});
        reply.json("application/json", &errors)
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let (code, message) = match status.code {
            401 => {
                ("UNAUTHORIZED", "log in with a token of the cluster as the password".to_owned())
            }
            403 => ("DENIED", status.message),
            429 => ("TOOMANYREQUESTS", status.message),
            501 => ("UNSUPPORTED", status.message),
            _ => ("UNKNOWN", status.message),
        };
        let status = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self { status, code, message }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS", refusal.to_string())
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        registry::codec::store_error(&error).into()
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        let status = match error.kind() {
            io::ErrorKind::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, "UNKNOWN", format!("the master's disk: {error}"))
    }
}
