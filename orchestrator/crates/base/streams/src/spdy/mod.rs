//! The server's side of a SPDY/3.1 connection, bare or tunnelled in a WebSocket.
//!
//! Only clients open streams. Kubernetes' clients do not implement flow control, so a stream that
//! is not read blocks its connection, and nothing is buffered for it.

pub mod client;
mod frame;
pub mod remote_command;

use std::io;
use std::pin::Pin;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Sink, SinkExt as _, StreamExt as _, TryStreamExt as _, future};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::io::ReaderStream;

use self::frame::Encoder;
pub use self::frame::{Decoder, Frame, Reply, StreamId};
use super::upgrade::WebSocket;

/// Frames that wait to be written.
const QUEUED_MAX: usize = 8;
/// Bytes per read from a bare connection.
const READ_BYTES: usize = 32 << 10;

/// The bytes of a connection, both ways.
pub struct Transport {
    incoming: BoxStream<'static, io::Result<Bytes>>,
    outgoing: Pin<Box<dyn Sink<Bytes, Error = io::Error> + Send>>,
}

impl Transport {
    pub(crate) fn bare(connection: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (reader, writer) = tokio::io::split(connection);
        let outgoing = futures_util::sink::unfold(writer, |mut writer, bytes: Bytes| async move {
            writer.write_all(&bytes).await?;
            writer.flush().await.map(|()| writer)
        });
        let incoming = ReaderStream::with_capacity(reader, READ_BYTES).boxed();
        Self { incoming, outgoing: Box::pin(outgoing) }
    }

    /// SPDY inside a WebSocket: the binary messages form one byte stream, split at any point.
    pub fn tunnelled(socket: WebSocket) -> Self {
        let (sink, stream) = socket.split();
        let binary = stream.try_filter(|message| future::ready(message.is_binary()));
        let incoming = binary.map_ok(Message::into_data).map_err(io::Error::other).boxed();
        let outgoing =
            sink.sink_map_err(io::Error::other).with(|bytes| future::ok(Message::Binary(bytes)));
        Self { incoming, outgoing: Box::pin(outgoing) }
    }

    /// Runs `session` and writes its replies, until it has ended or the client is gone.
    pub async fn serve<F: Future<Output = ()>>(self, session: impl FnOnce(Connection) -> F) {
        let Self { incoming, mut outgoing } = self;
        let (replies, mut queued) = mpsc::channel(QUEUED_MAX);
        let session = session(Connection { incoming, decoder: Decoder::new(), replies });
        let writing = async {
            let mut encoder = Encoder::new();
            while let Some(reply) = queued.recv().await {
                outgoing.send(encoder.encode(&reply)).await?;
            }
            outgoing.close().await
        };
        tokio::select! {
            () = session => {}
            _ = writing => {}
        }
    }
}

/// A session's end of the connection: incoming frames and the queue of replies.
pub struct Connection {
    incoming: BoxStream<'static, io::Result<Bytes>>,
    decoder: Decoder,
    pub replies: mpsc::Sender<Reply>,
}

impl Connection {
    /// The next frame, with pings answered; `None` when the connection has ended.
    pub async fn next(&mut self) -> Option<Frame> {
        loop {
            let decoded = self.decoder.next_frame();
            match decoded.inspect_err(|error| logging::debug!(%error, "closed connection")).ok()? {
                // Even ids are the server's own pings, echoed by the client.
                Some(Frame::Ping(number)) if number % 2 == 1 => {
                    self.replies.send(Reply::Ping(number)).await.ok()?;
                }
                Some(frame) => return Some(frame),
                None => self.decoder.push(&self.incoming.next().await?.ok()?),
            }
        }
    }
}
