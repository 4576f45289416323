//! Unary calls: one message each way.
//!
//! tonic treats every call as two streams: bodies and codecs on the heap, a buffer into which the
//! request is copied before it is decoded and one in which the response grows, state machines
//! around both. A unary call needs none of it. Here the request's frame is decoded where it lies,
//! so that keys and values are slices of what came from the socket; the response is one piece of
//! bytes of the right size, and after it the trailers.
//!
//! As in grpc-go, a response is compressed only if its request names gzip.

use std::io::Read as _;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes, BytesMut};
use flate2::Compression;
use flate2::bufread::{GzDecoder, GzEncoder};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt as _;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use super::router::BoxError;
use super::status;

/// The bytes in front of each gRPC message: one for the compressed flag, four for the length.
pub(super) const PREFIX: usize = 5;

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// An encoded response with its length prefix.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Framed(Bytes);

impl Framed {
    pub(super) fn of(message: &impl Message) -> Result<Self, Status> {
        let mut frame = Vec::with_capacity(PREFIX + message.encoded_len());
        frame.resize(PREFIX, 0);
        message.encode(&mut frame).expect("a vector grows");
        Self::finish(frame)
    }

    /// Fills in the prefix of an encoded message. The buffer must begin with room for it.
    pub(super) fn finish(mut frame: Vec<u8>) -> Result<Self, Status> {
        // HTTP/2 counts what may be sent at once with 31 bits.
        if i32::try_from(frame.len()).is_err() {
            return Err(status::response_too_large());
        }
        let length = u32::try_from(frame.len() - PREFIX).expect("31 bits");
        frame[1..PREFIX].copy_from_slice(&length.to_be_bytes());
        Ok(Self(frame.into()))
    }

    /// Decodes the message again, for a caller in this process.
    pub(super) fn decode<A: Message + Default>(&self) -> Result<A, Status> {
        A::decode(self.message()).map_err(|error| status::undecodable(&error))
    }

    pub(super) fn message(&self) -> Bytes {
        self.0.slice(PREFIX..)
    }

    fn compress(self) -> Result<Self, Status> {
        let mut frame = vec![1, 0, 0, 0, 0];
        let mut gzip = GzEncoder::new(&self.0[PREFIX..], Compression::default());
        gzip.read_to_end(&mut frame).expect("a vector grows");
        Self::finish(frame)
    }
}

/// Reads the request's message, calls the handler with it, and builds the response.
pub(super) fn serve<B, F>(
    request: Request<B>,
    bytes_max: usize,
    handler: impl FnOnce(tonic::Request<Bytes>) -> F,
) -> impl Future<Output = Result<Response<Bytes>, Status>>
where
    B: http_body::Body,
    B::Error: Into<BoxError>,
    F: Future<Output = Result<tonic::Response<Framed>, Status>>,
{
    // The future holds only the parts that the handler gets.
    let (http::request::Parts { headers, extensions, .. }, body) = request.into_parts();
    async move {
        let is_gzip = is_gzip(&headers)?;
        let message = read(body, bytes_max, is_gzip).await?;
        let metadata = MetadataMap::from_headers(headers);
        let response = handler(tonic::Request::from_parts(metadata, extensions, message)).await?;
        respond(response, is_gzip)
    }
}

/// Decodes a request for its handler.
pub(super) fn decode<Q: Message + Default>(
    request: tonic::Request<Bytes>,
) -> Result<tonic::Request<Q>, Status> {
    let (metadata, extensions, message) = request.into_parts();
    let message = Q::decode(message).map_err(|error| status::undecodable(&error))?;
    Ok(tonic::Request::from_parts(metadata, extensions, message))
}

/// Encodes a handler's response.
pub(super) fn encode(
    response: tonic::Response<impl Message>,
) -> Result<tonic::Response<Framed>, Status> {
    let (metadata, message, extensions) = response.into_parts();
    Ok(tonic::Response::from_parts(metadata, Framed::of(&message)?, extensions))
}

/// A length-prefixed message and the trailers, as an HTTP body.
pub(super) fn body(message: Bytes) -> Body {
    Body::new(UnaryBody::Message(message))
}

/// Whether a request names gzip. Any other compression is refused.
fn is_gzip(headers: &HeaderMap) -> Result<bool, Status> {
    match headers.get(ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"identity") => Ok(false),
        Some(b"gzip") => Ok(true),
        Some(other) => Err(status::unknown_compression(&String::from_utf8_lossy(other))),
    }
}

fn respond(response: tonic::Response<Framed>, is_gzip: bool) -> Result<Response<Bytes>, Status> {
    let (metadata, mut message, _) = response.into_parts();
    let mut headers = metadata.into_headers();
    headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    if is_gzip {
        headers.insert(ENCODING, HeaderValue::from_static("gzip"));
        message = message.compress()?;
    }

    let mut response = Response::new(message.0);
    *response.headers_mut() = headers;
    Ok(response)
}

/// Reads the one message of a request. Later frames are awaited, since a request ends with its
/// body, and ignored.
async fn read<B>(body: B, bytes_max: usize, is_gzip: bool) -> Result<Bytes, Status>
where
    B: http_body::Body,
    B::Error: Into<BoxError>,
{
    let mut body = pin!(body);
    let mut read = Bytes::new();
    let mut is_complete = false;
    while !body.is_end_stream() {
        let Some(frame) = body.frame().await else { break };
        let frame = frame.map_err(|error| Status::from_error(error.into()))?;
        let Ok(mut data) = frame.into_data() else { break };
        if is_complete {
            continue;
        }

        // A message that arrives in a single frame is not copied.
        let data = data.copy_to_bytes(data.remaining());
        read = if read.is_empty() {
            data
        } else {
            let mut joined = BytesMut::from(read);
            joined.extend_from_slice(&data);
            joined.freeze()
        };

        if let Some(length) = length(&read, bytes_max, is_gzip)?
            && read.len() >= PREFIX + length
        {
            read.truncate(PREFIX + length);
            is_complete = true;
        }
    }
    if !is_complete {
        return Err(status::incomplete(read.is_empty()));
    }

    // Each message says whether it is compressed, whatever the headers name.
    let is_compressed = read[0] == 1;
    read.advance(PREFIX);
    if is_compressed { decompress(&read, bytes_max) } else { Ok(read) }
}

/// The message length that the prefix declares; `None` until the whole prefix has arrived.
fn length(read: &[u8], bytes_max: usize, is_gzip: bool) -> Result<Option<usize>, Status> {
    let Some(prefix) = read.first_chunk::<PREFIX>() else { return Ok(None) };
    let [compressed, length @ ..] = *prefix;
    if compressed > u8::from(is_gzip) {
        return Err(status::bad_compression(compressed));
    }
    let length = u32::from_be_bytes(length);
    match usize::try_from(length) {
        Ok(length) if length <= bytes_max => Ok(Some(length)),
        _ => Err(status::message_too_large(length, bytes_max)),
    }
}

/// Stops one byte beyond the limit: gzip can inflate a thousandfold.
fn decompress(compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let mut message = Vec::new();
    let mut gzip = GzDecoder::new(compressed).take((bytes_max as u64).saturating_add(1));
    gzip.read_to_end(&mut message).map_err(|error| status::bad_gzip(&error))?;
    if message.len() > bytes_max {
        return Err(status::decompressed_too_large(bytes_max));
    }
    Ok(message.into())
}

/// The body of a response: a message, the trailers, the end.
enum UnaryBody {
    Message(Bytes),
    Trailers,
    End,
}

impl http_body::Body for UnaryBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let next = match *self {
            Self::Message(_) => Self::Trailers,
            Self::Trailers | Self::End => Self::End,
        };
        Poll::Ready(match std::mem::replace(&mut *self, next) {
            Self::Message(message) => Some(Ok(Frame::data(message))),
            Self::Trailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
                Some(Ok(Frame::trailers(trailers)))
            }
            Self::End => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::End)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proto::etcdserverpb as pb;
    use tonic::Code;

    use super::*;

    /// A request's body in the given pieces.
    struct Pieces(VecDeque<Bytes>);

    impl http_body::Body for Pieces {
        type Data = Bytes;
        type Error = !;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
            Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
        }
    }

    fn put() -> pb::PutRequest {
        let (key, value) = (Bytes::from_static(b"key"), Bytes::from_static(b"a value"));
        pb::PutRequest { key, value, ..Default::default() }
    }

    async fn read_pieces(pieces: &[&[u8]], max: usize) -> Result<pb::PutRequest, Code> {
        let pieces = pieces.iter().map(|piece| Bytes::copy_from_slice(piece)).collect();
        let read = read(Pieces(pieces), max, false).await;
        let request = read.and_then(|message| decode(tonic::Request::new(message)));
        request.map(tonic::Request::into_inner).map_err(|status| status.code())
    }

    /// Goal: a message is read however its frames are cut, and what follows it is ignored.
    #[tokio::test]
    async fn a_message_may_come_in_any_pieces() {
        let whole = Framed::of(&put()).expect("small").0;
        for cut in 0..=whole.len() {
            for second in cut..=whole.len() {
                let pieces = [&whole[..cut], &whole[cut..second], &whole[second..], b"more"];
                assert_eq!(read_pieces(&pieces, 100).await, Ok(put()), "{cut} {second}");
            }
        }
    }

    /// Goal: what is no message is refused with the code that grpc-go gives.
    #[tokio::test]
    async fn what_is_no_message_is_refused() {
        let whole = Framed::of(&put()).expect("small").0;
        assert_eq!(read_pieces(&[], 100).await, Err(Code::Internal));
        assert_eq!(read_pieces(&[&whole[..7]], 100).await, Err(Code::Internal));
        let large = read_pieces(&[&whole], whole.len() - PREFIX - 1).await;
        assert_eq!(large, Err(Code::ResourceExhausted));
        let mut compressed = whole.to_vec();
        compressed[0] = 1;
        assert_eq!(read_pieces(&[&compressed], 100).await, Err(Code::Internal));
        let mut garbled = whole.to_vec();
        garbled[PREFIX] = 0xff;
        assert_eq!(read_pieces(&[&garbled], 100).await, Err(Code::Internal));
    }

    async fn echo(message: Bytes, encoding: &str, max: usize) -> Result<Response<Bytes>, Status> {
        let request = Request::builder().header(ENCODING, encoding);
        let request = request.body(Pieces(VecDeque::from([message]))).expect("a request");
        let handler = |request| async move {
            encode(tonic::Response::new(decode::<pb::PutRequest>(request)?.into_inner()))
        };
        serve(request, max, handler).await
    }

    /// Goal: the limit holds for a message as it is after decompression, and to the byte.
    #[tokio::test]
    async fn a_compressed_message_is_bounded() {
        let put = pb::PutRequest { value: vec![0; 10_000].into(), ..put() };
        let plain = Framed::of(&put).expect("small").0;
        let packed = Framed(plain.clone()).compress().expect("small").0;
        let bytes = put.encoded_len();

        for message in [&plain, &packed] {
            let response = echo(message.clone(), "gzip", bytes).await.expect("it fits");
            assert_eq!(response.headers()["grpc-encoding"], "gzip");
            assert_eq!(response.body(), &packed);
        }
        let large = echo(packed.clone(), "gzip", bytes - 1).await.expect_err("it is too large");
        assert_eq!(large.code(), Code::ResourceExhausted);

        let mut garbled = packed.to_vec();
        *garbled.last_mut().expect("not empty") ^= 1;
        let garbled = echo(garbled.into(), "gzip", bytes).await.expect_err("it is damaged");
        assert_eq!(garbled.code(), Code::Internal);

        let unknown = echo(packed, "snappy", bytes).await.expect_err("it is not supported");
        assert_eq!(unknown.code(), Code::Unimplemented);
        assert_eq!(unknown.metadata().get("grpc-accept-encoding").expect("sent"), "gzip,identity");
    }

    /// Goal: a response has its content type, the message, and the status in the trailers.
    #[tokio::test]
    async fn an_answer_is_message_and_trailers() {
        let response = echo(Framed::of(&put()).expect("small").0, "identity", 100).await;
        let response = response.expect("an answer").map(body);
        assert_eq!(response.headers()["content-type"], "application/grpc");
        let body = response.into_body().collect().await.expect("never fails");
        assert_eq!(body.trailers().expect("are sent")["grpc-status"], "0");
        assert_eq!(body.to_bytes(), Framed::of(&put()).expect("small").0);
    }
}
