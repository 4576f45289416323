//! Streaming sessions for `exec` and `attach`.
//!
//! The client's end is here: its protocol, and the exit code as the last message. The runtime moves
//! the bytes between, both ways at once and only as fast as the slower side takes them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, Response};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use crate::PodRuntime;
use api::limits::LINGER;
use base::text::query_decode_lenient;
use streams::channels::{End, Output, Protocol, SPDY_PROTOCOLS};
use streams::spdy::remote_command;
use streams::upgrade::{self, MessageSink, MessageStream, Messages, Upgrade};

/// Interval of keepalives to the client, whose pings cannot be answered while its input is blocked.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// How long a program may keep processing input after its client disconnected: before protocol v5,
/// disconnecting is the only way to close stdin.
pub(crate) const GRACE: Duration = Duration::from_secs(15);

/// The options of an `exec` or `attach` request, in the query parameters of upstream's kubelet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StreamOptions {
    /// The program of an `exec` with its arguments; empty for an `attach`.
    pub command: Vec<String>,
    /// The container has `stdinOnce`: its input ends with that of the client.
    pub stdin_once: bool,
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    pub(crate) tty: bool,
}

impl StreamOptions {
    pub(crate) fn wants(&self, channel: Output) -> bool {
        match channel {
            Output::Stdout => self.stdout,
            Output::Stderr => self.stderr,
        }
    }

    /// Parses a URL query string.
    pub fn parse(query: &str) -> Result<Self, String> {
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
pub struct StreamSession {
    pub(crate) protocol: Protocol,
    pub(crate) options: StreamOptions,
    pub(crate) sink: MessageSink,
    pub(crate) stream: MessageStream,
}

/// Accepts a session over WebSocket or SPDY.
pub fn accept(
    runtime: Arc<dyn PodRuntime>,
    container: String,
    options: StreamOptions,
    headers: &HeaderMap,
    upgrade: Upgrade,
) -> Result<Response<()>, String> {
    if upgrade.is_websocket() {
        let protocol =
            Protocol::negotiate(upgrade::offered(headers)).ok_or(upgrade::NO_PROTOCOL)?;
        let session =
            move |socket| serve(runtime, container, options, protocol, Messages::from(socket));
        return Ok(upgrade.accept(headers, protocol.name, session)?);
    }

    upgrade.accept_spdy(headers, &SPDY_PROTOCOLS, |name, connection| async move {
        let protocol = Protocol::of_spdy(name);
        let requested =
            [options.stdin, options.stdout, options.stderr, options.tty && protocol.resizes()];
        // The error stream is always there.
        let streams = 1 + requested.into_iter().filter(|requested| *requested).count();
        if let Some(messages) = remote_command::accept(connection, streams).await {
            serve(runtime, container, options, protocol, messages).await;
        }
    })
}

/// Serves a client until its program or the client is gone.
async fn serve(
    runtime: Arc<dyn PodRuntime>,
    container: String,
    options: StreamOptions,
    protocol: Protocol,
    messages: Messages,
) {
    let Messages { sink, stream } = messages;
    let mut client = StreamSession { protocol, options, sink, stream };
    let first =
        [Output::Stdout, Output::Stderr].into_iter().find(|output| client.options.wants(*output));
    if !client.send(protocol.begin(first)).await {
        return;
    }

    if let Some(end) = runtime.stream(&container, &mut client).await {
        client.finish(&end).await;
    }
}

impl StreamSession {
    /// Sends a message; false if the client has disconnected.
    async fn send(&mut self, message: Message) -> bool {
        self.sink.send(message).await.is_ok()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_from_the_query() {
        let options =
            StreamOptions::parse("command=sh&command=-c&command=a%26b+c&output=1&error=1");
        let options = options.expect("is valid");
        assert_eq!(options.command, ["sh", "-c", "a&b c"]);
        assert!(options.stdout && options.stderr && !options.stdin && !options.tty);
        let terminal = StreamOptions::parse("input=1&output=1&error=1&tty=1").expect("is valid");
        assert!(!terminal.stderr, "a terminal has one output");
        assert!(StreamOptions::parse("command=x").is_err_and(|why| why.contains("at least 1 of")));
        assert!(StreamOptions::parse("colour=1&output=1").is_err());
    }
}
