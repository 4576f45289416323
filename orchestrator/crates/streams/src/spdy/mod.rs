//! The server's side of a SPDY/3.1 connection, bare or tunnelled in a WebSocket.
//!
//! Only clients open streams. Kubernetes' clients know no flow control, so a stream that is not read
//! holds up its connection, and nothing is buffered for it.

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
/// What is read from a bare connection at once.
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

    /// The binary messages are one stream of bytes, cut anywhere.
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

/// What a session reads from and replies to.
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
                // Even numbers are the server's, and come back as answers.
                Some(Frame::Ping(number)) if number % 2 == 1 => {
                    self.replies.send(Reply::Ping(number)).await.ok()?;
                }
                Some(frame) => return Some(frame),
                None => self.decoder.push(&self.incoming.next().await?.ok()?),
            }
        }
    }
}
