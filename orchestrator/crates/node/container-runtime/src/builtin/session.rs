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

/// `None` when the client has left.
pub(super) async fn serve(shim: &Shim, id: &str, client: &mut StreamSession) -> Option<End> {
    let StreamOptions { command, stdin, stdout, stderr, tty, .. } = client.options.clone();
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
    let Session { stdin, stdout, stderr, terminal, mut exit } = session;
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
    let stdin = stdin.filter(|_| options.stdin);
    // Reading a container's terminal here would take that output away from its log.
    let stdout = stdout.filter(|_| options.stdout || !attached);
    let stream = &mut client.stream;
    let detaches = attached && stdin.is_some() && terminal.is_none() && !options.stdin_once;
    let left = async {
        let end = copy_input(protocol, stream, stdin, terminal, early, detaches).await;
        if options.stdin && !options.tty && !attached {
            tokio::time::sleep(GRACE).await;
        }
        end
    };
    tokio::select! {
        end = copy_output(protocol, options, &mut client.sink, [stdout, stderr], code) => end,
        end = left => end,
    }
}

fn window(size: Size) -> WindowSize {
    WindowSize { columns: size.width, rows: size.height }
}

/// From the program to the client, until the program ends. `None` when the client has left.
async fn copy_output(
    protocol: Protocol,
    options: &StreamOptions,
    sink: &mut MessageSink,
    [mut stdout, mut stderr]: [Option<Pipe>; 2],
    code: impl Future<Output = End>,
) -> Option<End> {
    let mut chunks = (vec![0; CHUNK], vec![0; CHUNK]);
    let mut alive = interval_at(Instant::now() + KEEPALIVE_INTERVAL, KEEPALIVE_INTERVAL);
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
            length = read(&mut stdout, &mut chunks.0) => (Output::Stdout, &chunks.0[..length]),
            length = read(&mut stderr, &mut chunks.1) => (Output::Stderr, &chunks.1[..length]),
            _ = alive.tick() => {
                if gone {
                    return None;
                }
                gone = sink.send(Message::Pong(bytes::Bytes::new())).await.is_err();
                continue;
            }
        };
        if !bytes.is_empty() && options.wants(channel) && !gone {
            gone = sink.send(protocol.output(channel, bytes)).await.is_err();
            alive.reset();
        }
    };
    if gone {
        return None;
    }
    // Drain the output written before the exit. Background processes may hold the pipes open for
    // ever.
    for (channel, pipe) in [(Output::Stdout, stdout), (Output::Stderr, stderr)] {
        let Some(mut pipe) = pipe.filter(|_| options.wants(channel)) else { continue };
        while let Some(length) = pipe.leftover(&mut chunks.0) {
            sink.send(protocol.output(channel, &chunks.0[..length])).await.ok()?;
        }
    }
    Some(end)
}

/// From the client to the program, until the client leaves, which gives `None`, or `detaches` at
/// the end of its input.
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
                // It may have ended just now.
                let _ = terminal.as_ref().map(|terminal| terminal.resize(window(size)));
            }
            Some(Input::Other) | None => {}
        }
        match stream.next().await {
            Some(Ok(message)) => next = Some(protocol.input(message)),
            Some(Err(_)) | None => return None,
        }
    }
}
