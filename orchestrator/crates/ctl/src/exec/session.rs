//! Copies the standard streams to and from a command's WebSocket.
//!
//! The first byte of a message is its channel. The two directions run side by side: a command such as
//! `cat` reads on only while its output is taken.

use std::convert::Infallible;
use std::os::fd::AsFd;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::{Sink, SinkExt as _, Stream, StreamExt as _};
use serde_json::{Value, json};
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::signal::unix::{SignalKind, signal};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::terminal;
use crate::print::{items, text};

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
/// Ends the channel that follows.
const CLOSE: u8 = 255;
const CHUNK_BYTES: usize = 32 << 10;
/// Keeps proxies from closing an idle session.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const LOST: &str = "the connection ended before the command did";

/// Runs until the command ends, and returns its exit code.
pub(super) async fn run(
    connection: kube::client::Connection,
    stdin: bool,
    tty: bool,
) -> Result<u8> {
    let can_close_stdin = connection.supports_stream_close();
    let (sink, stream) = connection.into_stream().split();
    tokio::select! {
        code = receive(stream) => code,
        Err(error) = send(sink, stdin, tty, can_close_stdin) => Err(error),
    }
}

async fn receive(stream: impl Stream<Item = Result<Message, Error>>) -> Result<u8> {
    let mut stream = pin!(stream);
    let (mut stdout, mut stderr) = (file(std::io::stdout())?, file(std::io::stderr())?);
    while let Some(message) = stream.next().await {
        let Message::Binary(bytes) = message.context(LOST)? else { continue };
        let (output, bytes) = match &bytes[..] {
            [STDOUT, bytes @ ..] => (&mut stdout, bytes),
            [STDERR, bytes @ ..] => (&mut stderr, bytes),
            [STATUS, status @ ..] if !status.is_empty() => {
                return exit_code(&serde_json::from_slice(status)?);
            }
            _ => continue,
        };
        output.write_all(bytes).await?;
        output.flush().await?;
    }
    bail!(LOST)
}

/// Ends only if standard input cannot be read.
async fn send(
    sink: impl Sink<Message>,
    mut has_stdin: bool,
    tty: bool,
    can_close_stdin: bool,
) -> Result<Infallible> {
    let mut sink = pin!(sink);
    let mut stdin = file(std::io::stdin())?;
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

/// A standard stream that blocks another thread, and not the runtime.
fn file(stream: impl AsFd) -> std::io::Result<File> {
    Ok(File::from_std(stream.as_fd().try_clone_to_owned()?.into()))
}

fn exit_code(status: &Value) -> Result<u8> {
    if status["status"] == "Success" {
        return Ok(0);
    }
    let cause =
        items(&status["details"]["causes"]).iter().find(|cause| cause["reason"] == "ExitCode");
    let code = cause.and_then(|cause| text(&cause["message"]).parse().ok());
    code.with_context(|| text(&status["message"]).to_owned())
}
