//! Reads and writes the frames of a link.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::{Buf as _, BufMut as _, BytesMut};
use parking_lot::Mutex;
use prost::Message as _;
use proto::peer::{Frame, frame::Body};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;

use super::super::MESSAGE_BYTES_MAX;

/// The length in front of each frame.
const HEADER_BYTES: usize = 4;

/// The size that the buffers return to after a large frame.
const BUFFER_BYTES: usize = 64 << 10;

/// A link with more unwritten bytes is closed. Flow control keeps a working one far below.
const UNWRITTEN_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// Frames that may wait for an urgent one.
pub(super) const DEFERRED_MAX: usize = 8;

pub(super) fn encode(id: u64, body: Body, into: &mut Vec<u8>) {
    let frame = Frame { id, body: Some(body) };
    let length = frame.encoded_len();
    into.reserve(HEADER_BYTES + length);
    into.put_u32(u32::try_from(length).expect("an entry has some megabytes at most"));
    frame.encode(into).expect("a vector grows");
}

/// The incoming frames.
#[derive(Default)]
pub(super) struct FrameReader {
    buffer: BytesMut,
    /// Bytes that were read since this was last reset.
    pub(super) received: u64,
}

impl FrameReader {
    /// Reads the next frame. Cancelling it loses nothing.
    pub(super) async fn next(&mut self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
        loop {
            if let Some(frame) = self.decode()? {
                return Ok(frame);
            }
            self.buffer.reserve(BUFFER_BYTES);
            match from.read_buf(&mut self.buffer).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes => self.received += bytes as u64,
            }
        }
    }

    /// Decodes the first frame, if it is complete. Entries are copied out of the buffer, which they
    /// would otherwise keep alive.
    fn decode(&mut self) -> io::Result<Option<Frame>> {
        let Some((header, rest)) = self.buffer.split_first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes(*header) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!("a frame of {length} bytes is too large")));
        }

        let Some(encoded) = rest.get(..length) else { return Ok(None) };
        let frame = Frame::decode(encoded)?;
        self.buffer.advance(HEADER_BYTES + length);

        // Free a buffer that a large frame has grown.
        if self.buffer.is_empty() && self.buffer.try_reclaim(4 * BUFFER_BYTES) {
            self.buffer = BytesMut::new();
        }
        Ok(Some(frame))
    }
}

/// When a frame is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flush {
    /// In the next turn of the link's task.
    Now,
    /// With the next urgent frame, a keepalive at the latest: nobody waits for it.
    Deferred,
}

/// The outgoing frames.
#[derive(Default)]
pub(super) struct FrameWriter {
    unwritten: Mutex<Unwritten>,
    flush: Notify,
    overflow: Notify,
}

#[derive(Default)]
struct Unwritten {
    bytes: Vec<u8>,
    frames: usize,
    is_urgent: bool,
}

impl FrameWriter {
    /// Queues a frame, and wakes the writer if the frame is urgent or too many are deferred.
    pub(super) fn send(&self, id: u64, body: Body, flush: Flush) {
        let mut unwritten = self.unwritten.lock();
        encode(id, body, &mut unwritten.bytes);
        unwritten.frames += 1;

        if unwritten.bytes.len() > UNWRITTEN_BYTES_MAX {
            self.overflow.notify_one();
        }
        if !unwritten.is_urgent && (flush == Flush::Now || unwritten.frames > DEFERRED_MAX) {
            unwritten.is_urgent = true;
            self.flush.notify_one();
        }
    }

    /// Writes frames, and adds their bytes to `sent`, until the connection fails.
    pub(super) async fn run(&self, mut to: impl AsyncWrite + Unpin, sent: &AtomicU64) -> io::Error {
        let mut bytes = Vec::new();
        loop {
            self.flush.notified().await;
            let empty = Unwritten { bytes, ..Unwritten::default() };
            bytes = std::mem::replace(&mut *self.unwritten.lock(), empty).bytes;

            let write = async {
                to.write_all(&bytes).await?;
                to.flush().await
            };
            tokio::select! {
                biased;
                written = write => if let Err(error) = written {
                    return error;
                },
                () = self.overflow.notified() => {
                    return io::Error::other("the peer stopped reading");
                }
            }

            sent.fetch_add(bytes.len() as u64, Relaxed);
            bytes.clear();
            bytes.shrink_to(4 * BUFFER_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proto::peer::{LinkRequest, ProposeRequest, link_request::Call};

    use super::*;

    fn proposal(bytes: usize) -> Body {
        let call = Call::Propose(ProposeRequest { term: 1, body: vec![7; bytes].into() });
        Body::Request(LinkRequest { call: Some(call) })
    }

    #[tokio::test]
    async fn frames_survive_any_cut_and_a_large_one_leaves_no_buffer() {
        for (sizes, cuts) in [([0, 30], 0..50), ([3, 1 << 20], 70_000..70_001)] {
            let mut bytes = Vec::new();
            sizes.iter().for_each(|size| encode(9, proposal(*size), &mut bytes));
            for cut in cuts {
                let mut from = tokio::io::AsyncReadExt::chain(&bytes[..cut], &bytes[cut..]);
                let mut reader = FrameReader::default();
                for size in sizes {
                    let frame = reader.next(&mut from).await.unwrap();
                    assert_eq!(frame, Frame { id: 9, body: Some(proposal(size)) });
                }
                assert!(!reader.buffer.try_reclaim(4 * BUFFER_BYTES));
            }
        }
    }

    #[tokio::test]
    async fn what_is_no_frame_is_an_error() {
        for (mut bytes, error) in [
            (&b"HTTP/1.1 400"[..], "too large"),
            (b"\0\0\0\x01\xff", "failed to decode"),
            (b"\0\0\0\x05ab", "end of file"),
        ] {
            let found = FrameReader::default().next(&mut bytes).await.unwrap_err().to_string();
            assert!(found.contains(error), "{found}");
        }
    }

    #[tokio::test]
    async fn deferred_frames_wait_for_an_urgent_one_or_for_their_limit() {
        let (writer, sent) = (FrameWriter::default(), AtomicU64::new(0));
        let mut run = std::pin::pin!(writer.run(tokio::io::sink(), &sent));
        let mut written = |flush| {
            writer.send(1, proposal(1), flush);
            assert!(run.as_mut().now_or_never().is_none());
            sent.swap(0, Relaxed)
        };
        let frame = written(Flush::Now);
        assert_eq!([Flush::Deferred, Flush::Now].map(&mut written), [0, 2 * frame]);
        assert_eq!([Flush::Deferred; DEFERRED_MAX].map(&mut written), [0; DEFERRED_MAX]);
        assert!(written(Flush::Deferred) > frame * DEFERRED_MAX as u64);
    }
}
