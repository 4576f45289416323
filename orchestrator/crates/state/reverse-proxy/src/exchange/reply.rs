//! The responses that the proxy generates itself.

use http::header::{self, HeaderValue};
use http::{Response, StatusCode};

use crate::message::failure::Failure;
use crate::upstream::response::ResponseBody;

pub(crate) type Reply = Response<ResponseBody>;

/// A response that the proxy generates itself.
pub(crate) fn plain(status: StatusCode) -> Reply {
    let text = (status.as_u16() >= 400).then(|| format!("{status}\n").into());
    let mut response = Response::new(ResponseBody::text(text));
    *response.status_mut() = status;
    with(response, header::CONTENT_TYPE, HeaderValue::from_static("text/plain"))
}

/// The client gets only the status. The cause goes to the logs.
pub(crate) fn failed(failure: Failure) -> Reply {
    let mut response = plain(failure.status);
    response.body_mut().failure = Some(Box::new(failure));
    response
}

pub(crate) fn with(mut response: Reply, name: header::HeaderName, value: HeaderValue) -> Reply {
    response.headers_mut().insert(name, value);
    response
}
