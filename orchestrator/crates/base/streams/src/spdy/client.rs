//! The client's side of `exec` and `attach`, for the streaming server of a container runtime.
//!
//! It speaks SPDY because the WebSocket of such a server may have no way to end a program's input.

use std::io;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, StatusCode, Uri};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::frame::Encoder;
use super::{Decoder, Frame, READ_BYTES, Reply, StreamId};
use crate::channels::{End, Input, Output, SPDY_PROTOCOLS};
use crate::http1;
use crate::upgrade::SPDY_PROTOCOL;

const ERROR: StreamId = 1;
const STDIN: StreamId = 3;
const STDOUT: StreamId = 5;
const STDERR: StreamId = 7;
const RESIZE: StreamId = 9;
const STATUS_BYTES_MAX: usize = 64 << 10;

/// The streams that the server was told to expect.
#[derive(Debug, Clone, Copy)]
pub struct Streams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// The way to the program.
pub struct Sender {
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    encoder: Encoder,
    streams: Streams,
}

/// The way from the program.
pub struct Receiver {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    buffer: Vec<u8>,
    decoder: Decoder,
    status: Vec<u8>,
}

/// Opens the session that waits at `url`.
pub async fn connect(url: &str, streams: Streams) -> io::Result<(Sender, Receiver)> {
    let url: Uri = url.parse().map_err(io::Error::other)?;
    let Some(server) = url.authority().filter(|_| url.scheme_str() == Some("http")) else {
        return Err(io::Error::other(
            "only http is supported; turn off TLS streaming in the container runtime",
        ));
    };
    let socket = TcpStream::connect(server.as_str()).await?;
    socket.set_nodelay(true)?;
    let request = Request::post(url.path())
        .header(HOST, server.as_str())
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "SPDY/3.1")
        .header(SPDY_PROTOCOL, SPDY_PROTOCOLS[0])
        .body(String::new())
        .map_err(io::Error::other)?;

    let mut response = http1::connect(socket).send(request).await.map_err(io::Error::other)?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(io::Error::other(format!("it answers {}", response.status())));
    }
    open(http1::upgraded(&mut response).await.map_err(io::Error::other)?, streams).await
}

/// Data may follow at once: a server takes the frames of one stream in their order.
async fn open(
    connection: impl AsyncRead + AsyncWrite + Send + 'static,
    streams: Streams,
) -> io::Result<(Sender, Receiver)> {
    let (reader, mut writer) = tokio::io::split(connection);
    let mut encoder = Encoder::new();
    for (id, name, is_wanted) in [
        (ERROR, "error", true),
        (STDIN, "stdin", streams.stdin),
        (STDOUT, "stdout", streams.stdout),
        (STDERR, "stderr", streams.stderr),
        (RESIZE, "resize", streams.tty),
    ] {
        if is_wanted {
            writer.write_all(&encoder.open(id, "streamtype", name)).await?;
        }
    }
    let receiver = Receiver {
        reader: Box::new(reader),
        buffer: vec![0; READ_BYTES],
        decoder: Decoder::new(),
        status: Vec::new(),
    };
    Ok((Sender { writer: Box::new(writer), encoder, streams }, receiver))
}

impl Sender {
    /// Input for a stream that is not open is dropped.
    pub async fn send(&mut self, input: Input) -> io::Result<()> {
        match input {
            Input::Stdin(mut bytes) if self.streams.stdin => {
                while !bytes.is_empty() {
                    let piece = bytes.split_to(bytes.len().min(READ_BYTES));
                    self.write(Reply::Data(STDIN, piece)).await?;
                }
                Ok(())
            }
            Input::End if self.streams.stdin => {
                self.streams.stdin = false;
                self.write(Reply::Fin(STDIN)).await
            }
            Input::Resize(size) if self.streams.tty => {
                let size = json!({"Width": size.width, "Height": size.height});
                self.write(Reply::Data(RESIZE, size.to_string().into())).await
            }
            _ => Ok(()),
        }
    }

    async fn write(&mut self, frame: Reply) -> io::Result<()> {
        self.writer.write_all(&self.encoder.encode(&frame)).await
    }
}

impl Receiver {
    /// The next output, until the session is over. Cancel safe.
    pub async fn output(&mut self) -> Option<(Output, Bytes)> {
        loop {
            match self.decoder.next_frame().ok()? {
                Some(Frame::Data { id: ERROR, bytes, fin }) => {
                    self.status.extend_from_slice(&bytes);
                    if fin || self.status.len() > STATUS_BYTES_MAX {
                        return None;
                    }
                }
                Some(Frame::Data { id, bytes, .. }) if !bytes.is_empty() => {
                    return Some((
                        if id == STDERR { Output::Stderr } else { Output::Stdout },
                        bytes,
                    ));
                }
                Some(Frame::Reset(ERROR)) => return None,
                Some(_) => {}
                None => {
                    let length =
                        self.reader.read(&mut self.buffer).await.ok().filter(|read| *read > 0)?;
                    self.decoder.push(&self.buffer[..length]);
                }
            }
        }
    }

    /// How a session that is over has ended.
    pub fn end(&self) -> End {
        End::of_status(&self.status)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{SinkExt as _, StreamExt as _};
    use tokio_tungstenite::tungstenite::Message;

    use super::*;
    use crate::channels::Protocol;
    use crate::spdy::{Transport, remote_command};

    #[tokio::test]
    async fn input_ends_and_the_exit_code_follows_the_output() {
        for end in [End::Exited(0), End::Exited(3), End::Failed("no such file".to_owned())] {
            let (near, far) = tokio::io::duplex(4096);
            let protocol = Protocol::of_spdy(SPDY_PROTOCOLS[0]);
            let last = protocol.end(&end).expect("a status");
            let server = Transport::bare(far).serve(move |connection| async move {
                let mut client = remote_command::accept(connection, 3).await.expect("streams");
                while let Some(Ok(message)) = client.stream.next().await
                    && let Input::Stdin(bytes) = protocol.input(message)
                {
                    client.sink.send(protocol.output(Output::Stderr, &bytes)).await.expect("sent");
                }
                client.sink.send(last).await.expect("sent");
                client.sink.send(Message::Close(None)).await.expect("sent");
                while client.stream.next().await.is_some() {}
            });
            let client = async {
                let streams = Streams { stdin: true, stdout: false, stderr: true, tty: false };
                let (mut sender, mut receiver) = open(near, streams).await.expect("opens");
                sender.send(Input::Stdin("hi".into())).await.expect("sent");
                sender.send(Input::End).await.expect("sent");
                assert_eq!(receiver.output().await, Some((Output::Stderr, "hi".into())));
                assert_eq!(receiver.output().await, None);
                receiver.end()
            };
            assert_eq!(tokio::join!(server, client).1, end);
        }
        assert!(matches!(End::of_status(b""), End::Failed(_)), "a cut stream is no success");
    }
}
