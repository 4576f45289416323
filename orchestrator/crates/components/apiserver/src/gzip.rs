//! Compresses large responses for clients that accept gzip, with upstream's threshold and level.
//!
//! A body is deflated in independent chunks, which together are one gzip stream. So a response
//! holds no compressor while its client is slow, and other tasks run between the chunks.

use std::io;

use bytes::Bytes;
use flate2::{Compress, Compression, Crc, FlushCompress};
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, VARY};
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

use super::respond::Body;

/// Only a longer body is compressed.
pub(crate) const THRESHOLD_BYTES: usize = 128 << 10;
/// Bytes that are deflated at once, in about a millisecond.
const CHUNK_BYTES: usize = 192 << 10;
/// RFC 1952: deflate at the fastest level, with no name, time or operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 4, 0xff];
/// An empty block that ends a deflate stream.
const LAST_BLOCK: [u8; 2] = [3, 0];

/// Marks a response of this server that exceeds [`THRESHOLD_BYTES`]. Watches, logs and proxied
/// responses never have it.
#[derive(Clone)]
pub(crate) struct Large;

/// Whether a request accepts gzip. As upstream, an entry with a weight does not count.
pub(crate) fn is_accepted(headers: &HeaderMap) -> bool {
    let Some(list) = headers.get(ACCEPT_ENCODING) else { return false };
    list.as_bytes().split(|byte| *byte == b',').any(|coding| coding.trim_ascii() == b"gzip")
}

/// Compresses a [`Large`] response, unless it is compressed already.
pub(crate) fn compress(mut response: Response<Body>) -> Response<Body> {
    let is_large = response.extensions().get::<Large>().is_some();
    let headers = response.headers_mut();
    if !is_large || headers.contains_key(CONTENT_ENCODING) {
        return response;
    }
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    response.map(|body| {
        let input = Bytes::new();
        let output = HEADER.to_vec();
        let encoder = Encoder { body: Some(body), input, output, checksum: Crc::new() };
        StreamBody::new(futures_util::stream::try_unfold(encoder, Encoder::next)).boxed_unsync()
    })
}

struct Encoder {
    /// `None` after its end.
    body: Option<Body>,
    /// The rest of the body's current frame.
    input: Bytes,
    output: Vec<u8>,
    checksum: Crc,
}

impl Encoder {
    async fn next(mut self) -> io::Result<Option<(Frame<Bytes>, Self)>> {
        while self.input.is_empty() {
            let Some(body) = &mut self.body else { return Ok(None) };
            let Some(frame) = body.frame().await else { break };
            self.input = frame?.into_data().unwrap_or_default();
        }
        if self.input.is_empty() {
            self.body = None;
            self.output.extend(LAST_BLOCK);
            self.output.extend(self.checksum.sum().to_le_bytes());
            self.output.extend(self.checksum.amount().to_le_bytes());
        } else {
            tokio::task::yield_now().await;
            self.deflate_chunk()?;
        }
        Ok(Some((Frame::data(std::mem::take(&mut self.output).into()), self)))
    }

    fn deflate_chunk(&mut self) -> io::Result<()> {
        let chunk = self.input.split_to(self.input.len().min(CHUNK_BYTES));
        self.checksum.update(&chunk);
        // A byte takes nine bits at worst, so one call deflates all.
        let mut deflated = Vec::with_capacity(chunk.len() + chunk.len() / 4 + 1024);
        let mut deflater = Compress::new(Compression::fast(), false);
        deflater.compress_vec(&chunk, &mut deflated, FlushCompress::Sync)?;
        assert_eq!(deflater.total_in(), chunk.len() as u64);
        self.output.extend(deflated);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use http::StatusCode;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::respond;

    fn response(body: Vec<u8>) -> Response<Body> {
        respond::bytes(StatusCode::OK, "text/plain", body)
    }

    #[tokio::test]
    async fn chunks_make_one_gzip_stream() {
        let mut random = StdRng::seed_from_u64(1);
        let mut sent = Vec::from_iter((0..CHUNK_BYTES).map(|_| random.random::<u8>()));
        sent.extend(b"pod".repeat(CHUNK_BYTES + 1));
        let (head, body) = compress(response(sent.clone())).into_parts();
        assert_eq!(head.headers[CONTENT_ENCODING], "gzip");
        let (body, mut read) = (body.collect().await.expect("whole").to_bytes(), Vec::new());
        flate2::read::GzDecoder::new(&body[..]).read_to_end(&mut read).expect("valid");
        assert!(read == sent && body.len() < sent.len() / 3);
    }

    #[test]
    fn small_responses_and_those_to_head_stay_as_they_are() {
        let head = respond::without_body(response(vec![0; THRESHOLD_BYTES + 1]));
        for plain in [response(vec![0; THRESHOLD_BYTES]), head] {
            assert_eq!(compress(plain).headers().get(CONTENT_ENCODING), None);
        }
    }

    #[test]
    fn gzip_must_be_named() {
        let accepts = |list| {
            is_accepted(&HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(list))]))
        };
        assert_eq!(["br, gzip", "gzip;q=0", "*"].map(accepts), [true, false, false]);
    }
}
