//! A call with one message each way, without tonic's bodies, streams and copies of metadata.
//!
//! Transactions take this path: they are nearly all calls. The format is in
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

use std::future::poll_fn;

use bytes::{Buf as _, BufMut as _, Bytes};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};
use prost::Message;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

use super::{Call, interrupted};
use crate::MESSAGE_BYTES_MAX;

/// Before each message: a flag for compression, and the length in four bytes.
const PREFIX_BYTES: usize = 5;
/// A smaller response is copied: as a slice, it would keep the connection's whole buffer alive.
const SLICE_BYTES_MIN: usize = 8 << 10;

/// The head of each request to the method at `uri`.
pub(super) fn head(uri: Uri) -> Request<()> {
    let mut head = Request::new(());
    *head.method_mut() = Method::POST;
    *head.uri_mut() = uri;
    head.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
    head.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    head
}

/// The body of a request.
pub(super) fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    if length > MESSAGE_BYTES_MAX {
        return Err(Status::out_of_range("the request is too large"));
    }

    let mut body = Vec::<u8>::with_capacity(PREFIX_BYTES + length);
    body.put_u8(0);
    body.put_u32(u32::try_from(length).expect("it is within the limit"));
    message.encode(&mut body).expect("a vector grows");
    Ok(body.into())
}

/// Sends `body`, and decodes the response into `empty`.
pub(super) async fn exchange<T: Message>(call: Call, body: Bytes, empty: T) -> Result<T, Status> {
    let Call { link, mut request, response } = call;
    // When the server has closed the stream, its response tells why.
    let _ = request.send_data(body, true);
    let (head, mut stream) = response.await.map_err(interrupted)?.into_parts();
    if head.status != StatusCode::OK || head.headers.contains_key(Status::GRPC_STATUS) {
        return Err(failure(head.status, &head.headers));
    }

    let mut received = Bytes::new();
    while let Some(chunk) =
        poll_fn(|context| link.poll_data(&mut stream, context)).await.map_err(interrupted)?
    {
        received = append(received, chunk)?;
    }

    let trailers = stream.trailers().await.map_err(interrupted)?.unwrap_or_default();
    if trailers.get(Status::GRPC_STATUS).is_none_or(|code| code != "0") {
        return Err(failure(head.status, &trailers));
    }
    decode(received, empty)
}

/// The size of a whole body, once its prefix has arrived.
fn announced_size(body: &[u8]) -> Option<usize> {
    let mut length = body.get(1..PREFIX_BYTES)?;
    Some(PREFIX_BYTES.saturating_add(length.get_u32() as usize))
}

fn append(body: Bytes, chunk: Bytes) -> Result<Bytes, Status> {
    if body.is_empty() && announced_size(&chunk) == Some(chunk.len()) {
        let is_small = chunk.len() < SLICE_BYTES_MIN;
        return Ok(if is_small { Bytes::copy_from_slice(&chunk) } else { chunk });
    }

    let mut body = Vec::from(body);
    body.extend_from_slice(&chunk);
    let size = announced_size(&body).unwrap_or(0).max(body.len());
    if size > PREFIX_BYTES + MESSAGE_BYTES_MAX {
        return Err(Status::out_of_range(format!(
            "message length too large: found {size} bytes, the limit is {MESSAGE_BYTES_MAX}"
        )));
    }
    body.reserve_exact(size - body.len());
    Ok(body.into())
}

fn decode<T: Message>(mut body: Bytes, mut message: T) -> Result<T, Status> {
    if announced_size(&body) != Some(body.len()) || body[0] != 0 {
        return Err(Status::internal("the response is not one uncompressed message"));
    }
    body.advance(PREFIX_BYTES);
    message.merge(body).map_err(|error| Status::internal(error.to_string()))?;
    Ok(message)
}

/// The error in a response's headers or trailers. A proxy may answer with an HTTP status alone.
fn failure(http_status: StatusCode, headers: &HeaderMap) -> Status {
    if let Some(status) = Status::from_header_map(headers)
        && status.code() != Code::Ok
    {
        return status;
    }

    let code = match http_status {
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::Unimplemented,
        _ => Code::Unknown,
    };
    Status::new(code, format!("incomplete gRPC response with HTTP status {http_status}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_response_in_one_frame_is_not_copied() {
        for (length, frame_bytes, is_copied) in
            [(100, 20_000, true), (10_000, 20_000, false), (10_000, 9_000, true), (100, 3, true)]
        {
            let body = encode(&"x".repeat(length)).expect("within the limit");
            let mut frames = body.chunks(frame_bytes).map(|frame| body.slice_ref(frame));
            let received = frames.try_fold(Bytes::new(), append).expect("within the limit");
            assert_eq!(received, body);
            assert_eq!(received.as_ptr() != body.as_ptr(), is_copied, "{length} {frame_bytes}");
        }
    }
}
