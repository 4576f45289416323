//! Splits the body of a response into lines, as a watch sends its events.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Body;

#[derive(Debug, thiserror::Error)]
pub enum LinesError<E> {
    #[error("a watch event is too large")]
    TooLong,
    #[error("{0}")]
    Broken(E),
}

/// The lines of a body, each without its line feed.
#[derive(Debug)]
pub struct Lines<B> {
    /// `None` once it has ended.
    body: Option<B>,
    line_bytes_max: usize,
    buffer: BytesMut,
    /// So many bytes are known to have no line feed.
    searched: usize,
}

impl<B: Body<Data = Bytes> + Unpin> Lines<B> {
    pub fn new(body: B, line_bytes_max: usize) -> Self {
        Self { body: Some(body), line_bytes_max, buffer: BytesMut::new(), searched: 0 }
    }

    /// The next complete line, or `None` at the end. Cancelling it loses nothing.
    pub async fn next(&mut self) -> Result<Option<BytesMut>, LinesError<B::Error>> {
        loop {
            if let Some(line) = self.buffered() {
                return Ok(Some(line));
            }
            if self.buffer.len() > self.line_bytes_max {
                return Err(LinesError::TooLong);
            }
            let Some(body) = &mut self.body else { return Ok(None) };
            match body.frame().await.transpose().map_err(LinesError::Broken)? {
                Some(frame) => {
                    self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default())
                }
                None => self.body = None,
            }
        }
    }

    /// The next line, if it has arrived.
    pub fn buffered(&mut self) -> Option<BytesMut> {
        let Some(offset) = memchr::memchr(b'\n', &self.buffer[self.searched..]) else {
            self.searched = self.buffer.len();
            return None;
        };
        let end = self.searched + offset;
        self.searched = 0;
        let mut line = self.buffer.split_to(end + 1);
        line.truncate(end);
        if self.buffer.is_empty() {
            // An idle watch keeps no memory.
            self.buffer = BytesMut::new();
        }
        Some(line)
    }

    /// After the end, takes what followed the last line feed.
    pub fn take_rest(&mut self) -> Option<BytesMut> {
        self.searched = 0;
        Some(self.buffer.split()).filter(|rest| !rest.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};
    use http_body_util::{Full, StreamBody};
    use hyper::body::Frame;

    use super::*;

    #[test]
    fn lines_are_the_same_however_the_stream_is_cut() {
        for size in 1..12 {
            let chunks = b"one\ntwo\nthree\nfo".chunks(size);
            let frames = chunks.map(|chunk| Ok::<_, ()>(Frame::data(Bytes::from(chunk))));
            let mut lines = Lines::new(StreamBody::new(stream::iter(frames)), 5);
            let read = std::iter::from_fn(|| lines.next().now_or_never()?.expect("short lines"));
            assert_eq!(Vec::from_iter(read), ["one", "two", "three"]);
            assert_eq!(lines.take_rest(), Some("fo".into()));
            assert_eq!(lines.take_rest(), None);
        }
    }

    #[test]
    fn a_line_is_bounded() {
        let mut lines = Lines::new(Full::new(Bytes::from("endless")), 5);
        assert!(matches!(lines.next().now_or_never(), Some(Err(LinesError::TooLong))));
    }
}
