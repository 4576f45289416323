//! Reads responses, and the `metav1.Status` of a refusal.

use std::io;

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body, Incoming};
use serde_json::Value;

use super::RESPONSE_TIMEOUT;
use object_model::Status;
use object_model::status::{Cause, Details, known_reason};

/// The largest response that is read whole. Lists come in pages.
const BODY_MAX: usize = 256 << 20;

/// The whole of a body. A longer one than `bytes_max` is an error.
pub async fn read_body<B>(body: B, bytes_max: usize) -> io::Result<Bytes>
where
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static>,
{
    Ok(Limited::new(body, bytes_max).collect().await.map_err(io::Error::other)?.to_bytes())
}

/// The JSON of a response, or its error.
#[tasks::boxed]
pub async fn read_json(response: Response<Incoming>) -> Result<Value, Status> {
    read_json_of_any_body(response).await
}

pub(crate) async fn read_json_of_any_body(
    response: Response<impl Body<Data = Bytes, Error = hyper::Error>>,
) -> Result<Value, Status> {
    let code = response.status();
    let body = read_body(response.into_body(), BODY_MAX);
    let body = tokio::time::timeout(RESPONSE_TIMEOUT, body).await;
    let body = body.unwrap_or_else(|late| Err(io::Error::other(late)));
    let body = body.map_err(|why| Status::unavailable(format!("the response broke off: {why}")))?;
    match serde_json::from_slice(&body) {
        Ok(value) if code.is_success() => Ok(value),
        Ok(value) => Err(Status { code: code.as_u16(), ..refusal(&value) }),
        Err(why) if code.is_success() => Err(Status::internal(why)),
        Err(_) => Err(Status::new(code.as_u16(), "", String::from_utf8_lossy(&body).trim())),
    }
}

/// The error in a `metav1.Status`, such as that of a watch's `ERROR` event.
pub fn refusal(status: &Value) -> Status {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let code = status["code"].as_u64().and_then(|code| code.try_into().ok()).unwrap_or(500);
    let error = Status::new(code, known_reason(status), text(&status["message"]));
    let Some(details) = status.get("details").filter(|details| details.is_object()) else {
        return error;
    };
    let causes = details["causes"].as_array().into_iter().flatten().map(|cause| Cause {
        reason: known_reason(cause),
        message: text(&cause["message"]),
        field: text(&cause["field"]),
    });
    error.with(Details {
        name: text(&details["name"]),
        group: text(&details["group"]),
        kind: text(&details["kind"]),
        uid: text(&details["uid"]),
        causes: causes.collect(),
        retry_after_seconds: details["retryAfterSeconds"].as_u64().and_then(|s| s.try_into().ok()),
    })
}

#[cfg(test)]
mod tests {
    use api::kinds::POD;

    use super::*;

    #[test]
    fn errors_read_back_as_the_server_made_them() {
        for error in [
            Status::not_found(&POD, "web"),
            Status::modified(&POD, "web"),
            Status::expired("too old"),
            Status::too_large_revision(9, 7),
            Status::too_many_requests("later", 3),
        ] {
            assert_eq!(refusal(&error.to_value()), error);
        }
    }
}
