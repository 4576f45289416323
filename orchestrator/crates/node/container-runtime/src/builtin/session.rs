//! `exec` and `attach` through a shim: bytes move between the client and the program's pipes.
//!
//! A session ends with the program, or with the client, whose program gets SIGHUP. An `attach` to a
//! container whose input stays open also ends with the client's input, as in containerd.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use tokio::time::{Instant, interval_at, timeout};
use tokio_tungstenite::tungstenite::Message;

use crate::streaming::{GRACE, KEEPALIVE_INTERVAL, StreamOptions, StreamSession};
use shim::{ExecRequest, Pipe, Session, Shim, Terminal, WindowSize, read};
use streams::channels::{End, Input, Output, Protocol, Size};
use streams::upgrade::{MessageSink, MessageStream};

/// The size of the copy buffers.
const CHUNK: usize = 32 << 10;
/// How long to wait for the initial terminal size, which clients send at once if at all.
const FIRST_SIZE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a client that detaches by ending its input still gets the answer to that input.
const LAST_ANSWER: Duration = Duration::from_secs(1);

/// Runs an `exec` or `attach`, and returns how it ended; `None` when the client has left.
pub(super) async fn serve(shim: &Shim, id: &str, client: &mut StreamSession) -> Option<End> {
    let StreamOptions { command, stdin, stdout, stderr, tty, .. } = client.options.clone();
    // A program on a terminal should start with the right size, so wait briefly for that.
    let first = if tty && !command.is_empty() { first_input(client).await } else { None };
    let (size, early) = match first {
        Some(Input::Resize(size)) => (Some(window(size)), None),
        other => (None, other),
    };

    let session = if command.is_empty() {
        shim.attach(id, stdin, stdout, stderr).await
    } else {
        shim.open_exec(ExecRequest { id: id.to_owned(), command, tty, size }).await
    };
    match session {
        Ok(session) => transfer(client, session, early).await,
        Err(error) => Some(End::Failed(error.to_string())),
    }
}

/// The client's first message, which is usually the size of its terminal.
async fn first_input(client: &mut StreamSession) -> Option<Input> {
    let message = timeout(FIRST_SIZE_TIMEOUT, client.stream.next()).await.ok()??.ok()?;
    Some(client.protocol.input(message))
}

/// Moves bytes both ways. `None` when the client has left.
async fn transfer(
    client: &mut StreamSession,
    session: Session,
    early: Option<Input>,
) -> Option<End> {
    let Session { mut stdin, mut stdout, stderr, terminal, mut exit } = session;
    let protocol = client.protocol;
    let options = &client.options;
    let attached = options.command.is_empty();
    let code = async {
        if attached {
            // An attach ends when the container's streams close.
            return std::future::pending().await;
        }
        exit.code().await.map_or_else(|error| End::Failed(error.to_string()), End::Exited)
    };

    // An unused pipe is closed at once, so that a program without input sees the end of it.
    if !options.stdin {
        drop(stdin.take());
    }
    // Reading a container's terminal here would take that output away from its log.
    if attached && !options.stdout {
        drop(stdout.take());
    }

    let stream = &mut client.stream;
    let detaches = attached && stdin.is_some() && terminal.is_none() && !options.stdin_once;
    let input = async {
        let end = copy_input(protocol, stream, stdin, terminal, early, detaches).await;
        if options.stdin && !options.tty && !attached {
            tokio::time::sleep(GRACE).await;
        }
        end
    };

    tokio::select! {
        end = copy_output(protocol, options, &mut client.sink, [stdout, stderr], code) => end,
        end = input => end,
    }
}

fn window(size: Size) -> WindowSize {
    WindowSize { columns: size.width, rows: size.height }
}

/// Copies the program's output to the client, until the program ends. Returns `None` when the
/// client has left.
async fn copy_output(
    protocol: Protocol,
    options: &StreamOptions,
    sink: &mut MessageSink,
    [mut stdout, mut stderr]: [Option<Pipe>; 2],
    code: impl Future<Output = End>,
) -> Option<End> {
    let mut out_buffer = vec![0; CHUNK];
    let mut err_buffer = vec![0; CHUNK];
    let mut keepalive = interval_at(Instant::now() + KEEPALIVE_INTERVAL, KEEPALIVE_INTERVAL);
    tokio::pin!(code);
    let follows = options.command.is_empty() && (options.stdout || options.stderr);
    // Output for a client that is gone is dropped, so that the program can finish its input.
    let mut gone = false;

    let end = loop {
        // The container may have closed its streams before the attach.
        if follows && stdout.is_none() && stderr.is_none() {
            return Some(End::Exited(0));
        }
        let (channel, bytes) = tokio::select! {
            end = &mut code => break end,
            length = read(&mut stdout, &mut out_buffer) => (Output::Stdout, &out_buffer[..length]),
            length = read(&mut stderr, &mut err_buffer) => (Output::Stderr, &err_buffer[..length]),
            _ = keepalive.tick() => {
                if gone {
                    return None;
                }
                gone = sink.send(Message::Pong(bytes::Bytes::new())).await.is_err();
                continue;
            }
        };
        if !bytes.is_empty() && options.wants(channel) && !gone {
            gone = sink.send(protocol.output(channel, bytes)).await.is_err();
            keepalive.reset();
        }
    };
    if gone {
        return None;
    }

    // Drain the output written before the exit. Background processes may hold the pipes open for
    // ever.
    for (channel, pipe) in [(Output::Stdout, stdout), (Output::Stderr, stderr)] {
        let Some(mut pipe) = pipe else { continue };
        if !options.wants(channel) {
            continue;
        }
        while let Some(length) = pipe.leftover(&mut out_buffer) {
            sink.send(protocol.output(channel, &out_buffer[..length])).await.ok()?;
        }
    }
    Some(end)
}

/// Copies the client's input to the program. Returns `None` when the client leaves. With
/// `detaches`, the end of the input ends the session too.
async fn copy_input(
    protocol: Protocol,
    stream: &mut MessageStream,
    mut stdin: Option<Pipe>,
    terminal: Option<Terminal>,
    early: Option<Input>,
    detaches: bool,
) -> Option<End> {
    let mut next = early;
    loop {
        match next.take() {
            Some(Input::Stdin(bytes)) => {
                if let Some(pipe) = &stdin
                    && pipe.write_all(&bytes).await.is_err()
                {
                    // The program closed its input; further input is dropped.
                    stdin = None;
                }
            }
            Some(Input::End) if detaches => {
                tokio::time::sleep(LAST_ANSWER).await;
                return Some(End::Exited(0));
            }
            Some(Input::End) => stdin = None,
            Some(Input::Resize(size)) => {
                if let Some(terminal) = &terminal {
                    // The program may have ended just now.
                    let _ = terminal.resize(window(size));
                }
            }
            Some(Input::Other) | None => {}
        }

        match stream.next().await {
            Some(Ok(message)) => next = Some(protocol.input(message)),
            Some(Err(_)) | None => return None,
        }
    }
}
