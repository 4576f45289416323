//! Copies the standard streams to and from a command's WebSocket.
//!
//! The first byte of a message is its channel. The two directions run side by side: a command such as
//! `cat` reads on only while its output is taken.

use std::os::fd::{AsFd as _, OwnedFd};
use std::pin::pin;

use anyhow::{Context as _, Result, bail};
use futures_util::{Sink, SinkExt as _, Stream, StreamExt as _};
use serde_json::{Value, json};
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::signal::unix::{SignalKind, signal};
use tokio_tungstenite::tungstenite::{Error, Message};
use user_client::port_forward::{CHUNK_BYTES, PING_INTERVAL};

use super::terminal;
use crate::print::{items, text};

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
/// Ends the channel that follows.
const CLOSE: u8 = 255;
const LOST: &str = "the connection ended before the command did";

/// An open WebSocket, and what it was opened with.
pub(crate) struct Session {
    pub(super) connection: kube::client::Connection,
    pub(super) stdin: bool,
    pub(super) tty: bool,
}

/// The server's message, if a session ends with neither output nor an exit code.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refused(pub(super) String);

/// Our ends of the command's streams. `input` is read only by a session with `stdin`.
pub(crate) struct Streams {
    pub(crate) input: OwnedFd,
    pub(crate) output: OwnedFd,
    pub(crate) errors: OwnedFd,
}

impl Streams {
    /// The standard streams of this process.
    pub(crate) fn standard() -> std::io::Result<Self> {
        Ok(Self {
            input: std::io::stdin().as_fd().try_clone_to_owned()?,
            output: std::io::stdout().as_fd().try_clone_to_owned()?,
            errors: std::io::stderr().as_fd().try_clone_to_owned()?,
        })
    }
}

impl Session {
    /// Runs until the command ends, and returns its exit code.
    pub(crate) async fn run(self, Streams { input, output, errors }: Streams) -> Result<u8> {
        let Self { connection, stdin, tty } = self;
        let can_close_stdin = connection.supports_stream_close();
        let (sink, stream) = connection.into_stream().split();
        let copying = Box::pin(async {
            tokio::select! {
                code = receive(stream, file(output), file(errors)) => code,
                Err(error) = send(sink, file(input), stdin, tty, can_close_stdin) => Err(error),
            }
        });
        if tty { terminal::in_raw_mode(copying).await } else { copying.await }
    }
}

async fn receive(
    stream: impl Stream<Item = Result<Message, Error>>,
    mut stdout: File,
    mut stderr: File,
) -> Result<u8> {
    let mut stream = pin!(stream);
    let mut has_output = false;
    while let Some(message) = stream.next().await {
        let Message::Binary(bytes) = message.context(LOST)? else { continue };
        let (output, bytes) = match &bytes[..] {
            [STDOUT, bytes @ ..] => (&mut stdout, bytes),
            [STDERR, bytes @ ..] => (&mut stderr, bytes),
            [STATUS, status @ ..] if !status.is_empty() => {
                let status: Value = serde_json::from_slice(status)?;
                let message = text(&status["message"]).to_owned();
                return match exit_code(&status) {
                    Some(code) => Ok(code),
                    None if has_output => bail!(message),
                    None => bail!(Refused(message)),
                };
            }
            _ => continue,
        };
        has_output |= !bytes.is_empty();
        output.write_all(bytes).await?;
        output.flush().await?;
    }
    bail!(LOST)
}

/// Ends only if standard input cannot be read.
async fn send(
    sink: impl Sink<Message>,
    mut stdin: File,
    mut has_stdin: bool,
    tty: bool,
    can_close_stdin: bool,
) -> Result<!> {
    let mut sink = pin!(sink);
    let mut resized = signal(SignalKind::window_change())?;
    let mut pings = tokio::time::interval(PING_INTERVAL);
    pings.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut next = if tty { size() } else { None };
    loop {
        if let Some(message) = next
            && sink.send(message).await.is_err()
        {
            // The command's status may still be on its way, and `receive` notices a lost connection.
            return std::future::pending().await;
        }
        next = tokio::select! {
            read = stdin.read(&mut buffer), if has_stdin => {
                let count = read.context("cannot read standard input")?;
                has_stdin = count > 0;
                Some(match count {
                    0 if can_close_stdin => frame(CLOSE, &[STDIN]),
                    0 => Message::Close(None),
                    _ => frame(STDIN, &buffer[..count]),
                })
            }
            _ = resized.recv(), if tty => size(),
            _ = pings.tick() => Some(Message::Ping(bytes::Bytes::new())),
        };
    }
}

fn size() -> Option<Message> {
    let (rows, columns) = terminal::size()?;
    Some(frame(RESIZE, json!({"Width": columns, "Height": rows}).to_string().as_bytes()))
}

fn frame(channel: u8, bytes: &[u8]) -> Message {
    Message::binary([&[channel], bytes].concat())
}

/// A stream that blocks another thread, and not the runtime.
fn file(stream: OwnedFd) -> File {
    File::from_std(stream.into())
}

fn exit_code(status: &Value) -> Option<u8> {
    if status["status"] == "Success" {
        return Some(0);
    }
    let cause =
        items(&status["details"]["causes"]).iter().find(|cause| cause["reason"] == "ExitCode");
    cause.and_then(|cause| text(&cause["message"]).parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn failure_after(output: &[u8]) -> anyhow::Error {
        let status = json!({"status": "Failure", "message": "gone"}).to_string();
        let frames = [frame(STDOUT, output), frame(STATUS, status.as_bytes())];
        let stream = futures_util::stream::iter(frames).map(Ok);
        let scratch = || File::from_std(tempfile::tempfile().unwrap());
        receive(stream, scratch(), scratch()).await.unwrap_err()
    }

    #[tokio::test]
    async fn a_failure_is_a_refusal_only_before_any_output() {
        // A server opens a session with an empty frame.
        let (early, late) = (failure_after(b"").await, failure_after(b"text").await);
        assert_eq!((early.to_string().as_str(), early.is::<Refused>()), ("gone", true));
        assert_eq!((late.to_string().as_str(), late.is::<Refused>()), ("gone", false));
    }
}
