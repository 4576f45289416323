//! Streaming sessions for `exec` and `attach`.
//!
//! A session moves bytes between the socket's channels and the program's pipes, both ways at once and
//! only as fast as the slower side takes them. It ends with the program, whose exit code is the last
//! message, or with the client, whose program is killed. An `attach` to a container whose input
//! stays open also ends with the client's input, as in containerd.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, Response};
use tokio::time::{Instant, interval_at, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use api::limits::LINGER;
use base::text::query_decode_lenient;
use shim::{ExecRequest, Pipe, Session, Shim, Terminal, WindowSize, read};
use streams::channels::{End, Input, Output, Protocol, SPDY_PROTOCOLS, Size};
use streams::spdy::remote_command;
use streams::upgrade::{self, MessageSink, MessageStream, Messages, Upgrade};

/// The size of the copy buffers.
const CHUNK: usize = 32 << 10;
/// How long to wait for the initial terminal size, which clients send at once if at all.
const FIRST_SIZE_TIMEOUT: Duration = Duration::from_millis(250);
/// Interval of keepalives to the client, whose pings cannot be answered while its input is blocked.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// How long a program may keep processing input after its client disconnected: before protocol v5,
/// disconnecting is the only way to close stdin.
const GRACE: Duration = Duration::from_secs(15);
/// How long a client that detaches by ending its input still gets the answer to that input.
const LAST_ANSWER: Duration = Duration::from_secs(1);

/// The options of an `exec` or `attach` request, in the query parameters of upstream's kubelet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct StreamOptions {
    /// Empty for an `attach`.
    pub(super) command: Vec<String>,
    /// The container has `stdinOnce`: its input ends with that of the client.
    pub(super) stdin_once: bool,
    stdin: bool,
    stdout: bool,
    stderr: bool,
    tty: bool,
}

impl StreamOptions {
    /// Parses a URL query string.
    pub(super) fn parse(query: &str) -> Result<Self, String> {
        let mut options = Self::default();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value =
                query_decode_lenient(value).ok_or_else(|| format!("{name}: badly escaped"))?;
            let on = value == "1" || value == "true";
            match name {
                "command" => options.command.push(value),
                "input" => options.stdin = on,
                "output" => options.stdout = on,
                "error" => options.stderr = on,
                "tty" => options.tty = on,
                other => return Err(format!("unknown parameter {other}")),
            }
        }
        if !(options.stdin || options.stdout || options.stderr) {
            return Err("you must specify at least 1 of stdin, stdout, stderr".to_owned());
        }
        // A terminal has one output.
        options.stderr &= !options.tty;
        Ok(options)
    }
}

/// One client's session.
struct StreamSession {
    protocol: Protocol,
    options: StreamOptions,
    sink: MessageSink,
    stream: MessageStream,
    /// A message that arrived instead of the initial terminal size.
    early: Option<Input>,
}

/// Accepts a session over WebSocket or SPDY.
pub(super) fn accept(
    shim: Shim,
    container: String,
    options: StreamOptions,
    headers: &HeaderMap,
    upgrade: Upgrade,
) -> Result<Response<()>, String> {
    if upgrade.is_websocket() {
        let protocol =
            Protocol::negotiate(upgrade::offered(headers)).ok_or(upgrade::NO_PROTOCOL)?;
        let session =
            move |socket| serve(shim, container, options, protocol, Messages::from(socket));
        return Ok(upgrade.accept(headers, protocol.name, session)?);
    }
    upgrade.accept_spdy(headers, &SPDY_PROTOCOLS, |name, connection| async move {
        let protocol = Protocol::of_spdy(name);
        let requested =
            [options.stdin, options.stdout, options.stderr, options.tty && protocol.resizes()];
        // The error stream is always there.
        let streams = 1 + requested.into_iter().filter(|requested| *requested).count();
        if let Some(messages) = remote_command::accept(connection, streams).await {
            serve(shim, container, options, protocol, messages).await;
        }
    })
}

/// Serves a client until its program or the client is gone.
async fn serve(
    shim: Shim,
    container: String,
    options: StreamOptions,
    protocol: Protocol,
    messages: Messages,
) {
    let Messages { sink, stream } = messages;
    let mut client = StreamSession { protocol, options, sink, stream, early: None };
    let first =
        [Output::Stdout, Output::Stderr].into_iter().find(|output| client.options.wants(*output));
    if !client.send(protocol.begin(first)).await {
        return;
    }
    let session = if client.options.command.is_empty() {
        let StreamOptions { stdin, stdout, stderr, .. } = client.options;
        shim.attach(&container, stdin, stdout, stderr).await
    } else {
        let size = if client.options.tty { client.first_size().await } else { None };
        let StreamOptions { command, tty, .. } = client.options.clone();
        shim.open_exec(ExecRequest { id: container, command, tty, size }).await
    };
    let end = match session {
        Ok(session) => client.transfer(session).await,
        Err(error) => Some(End::Failed(error.to_string())),
    };
    if let Some(end) = end {
        client.finish(&end).await;
    }
}

impl StreamSession {
    /// Sends a message; false if the client has disconnected.
    async fn send(&mut self, message: Message) -> bool {
        self.sink.send(message).await.is_ok()
    }

    /// The terminal's size, if that is the client's first message.
    async fn first_size(&mut self) -> Option<WindowSize> {
        let message = timeout(FIRST_SIZE_TIMEOUT, self.stream.next()).await.ok()??.ok()?;
        match self.protocol.input(message) {
            Input::Resize(size) => Some(window(size)),
            other => {
                self.early = Some(other);
                None
            }
        }
    }

    /// Moves bytes both ways. `None` when the client has left.
    async fn transfer(&mut self, session: Session) -> Option<End> {
        let Session { stdin, stdout, stderr, terminal, mut exit } = session;
        let (protocol, options) = (self.protocol, &self.options);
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
        let early = self.early.take();
        let stream = &mut self.stream;
        let detaches = attached && stdin.is_some() && terminal.is_none() && !options.stdin_once;
        let left = async {
            let end = copy_input(protocol, stream, stdin, terminal, early, detaches).await;
            if options.stdin && !options.tty && !attached {
                tokio::time::sleep(GRACE).await;
            }
            end
        };
        tokio::select! {
            end = copy_output(protocol, options, &mut self.sink, [stdout, stderr], code) => end,
            end = left => end,
        }
    }

    /// Sends the exit status and closes the connection gracefully, so that no data in flight is
    /// lost.
    async fn finish(mut self, end: &End) {
        let last = self.protocol.end(end);
        let close = CloseFrame { code: CloseCode::Normal, reason: "".into() };
        for message in last.into_iter().chain([Message::Close(Some(close))]) {
            if !self.send(message).await {
                return;
            }
        }
        let rest = async { while let Some(Ok(_)) = self.stream.next().await {} };
        // A client that does not finish closing is cut off.
        let _ = timeout(LINGER, rest).await;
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

impl StreamOptions {
    fn wants(&self, channel: Output) -> bool {
        match channel {
            Output::Stdout => self.stdout,
            Output::Stderr => self.stderr,
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wish_is_read_from_the_query() {
        let options =
            StreamOptions::parse("command=sh&command=-c&command=a%26b+c&output=1&error=1");
        let options = options.expect("a wish");
        assert_eq!(options.command, ["sh", "-c", "a&b c"]);
        assert!(options.stdout && options.stderr && !options.stdin && !options.tty);
        let terminal = StreamOptions::parse("input=1&output=1&error=1&tty=1").expect("a wish");
        assert!(!terminal.stderr, "a terminal has one output");
        assert!(StreamOptions::parse("command=x").is_err_and(|why| why.contains("at least 1 of")));
        assert!(StreamOptions::parse("colour=1&output=1").is_err());
    }
}
