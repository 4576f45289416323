//! The WebSocket that carries a page's watches, logs and terminals.
//!
//! Messages are JSON objects, each with the `id` that the page chose for its channel.
//!
//! | `op` of the page | fields | the server sends |
//! |---|---|---|
//! | `stream` | `path`, `accept` | `lines` of that GET |
//! | `terminal` | `namespace`, `pod`, `container`, `command`, `rows`, `cols` | each new `screen` |
//! | `input`, `resize`, `scroll` | `text`; `rows`, `cols`; `lines` | |
//! | `close` | | |
//!
//! The last message of a channel has `end`, and `error` with a `Status` if it failed.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use object_model::Status;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_util::sync::{CancellationToken, DropGuard};
use user_client::{Client, Error, JSON};

use crate::routes::{User, api_path};
use crate::terminal;

const CHANNELS_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Messages that wait for the browser. When they are this many, the channels stop reading.
const OUTPUT_MAX: usize = 16;
const INPUT_MAX: usize = 256;
/// A channel sends at most one message in this time, so that a busy cluster does not flood the page.
pub(crate) const BATCH_INTERVAL: Duration = Duration::from_millis(20);
const BATCH_BYTES: usize = 256 << 10;
/// Keeps proxies from closing a quiet socket.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// Where a channel sends its messages.
#[derive(Clone)]
pub(crate) struct Output {
    id: u64,
    queue: mpsc::Sender<Message>,
}

impl Output {
    pub(crate) async fn send(&self, mut message: Value) {
        message["id"] = self.id.into();
        // If the socket has closed, the channel is being cancelled.
        let _ = self.queue.send(Message::text(message.to_string())).await;
    }

    async fn end(&self, result: Result<(), Error>) {
        let failed = |error: Error| json!({"end": true, "error": error.to_status()});
        self.send(result.map_or_else(failed, |()| json!({"end": true}))).await;
    }
}

/// Dropping it ends the channel.
struct Channel {
    input: mpsc::Sender<Value>,
    _cancel: DropGuard,
}

pub(crate) async fn serve(upgraded: Upgraded, user: &User) {
    let config = WebSocketConfig::default().max_message_size(Some(MESSAGE_BYTES_MAX));
    let socket =
        WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config));
    let (mut sink, mut source) = socket.await.split();
    let (queue, mut queued) = mpsc::channel(OUTPUT_MAX);
    let write = async {
        loop {
            let next = timeout(PING_INTERVAL, queued.recv()).await.ok().flatten();
            if sink.send(next.unwrap_or_else(|| Message::Ping(<_>::default()))).await.is_err() {
                return;
            }
        }
    };
    let read = async {
        let mut channels = HashMap::new();
        while let Some(Ok(message)) = source.next().await {
            let Message::Text(text) = message else { continue };
            let message: Value = serde_json::from_str(&text).unwrap_or_default();
            let Some(id) = message["id"].as_u64() else { return };
            let output = Output { id, queue: queue.clone() };
            if let Err(status) = receive(message, &output, &mut channels, user) {
                channels.remove(&id);
                output.end(Err(status.into())).await;
            }
        }
    };
    tokio::select! {
        () = write => {}
        () = read => {}
    }
}

fn receive(
    message: Value,
    output: &Output,
    channels: &mut HashMap<u64, Channel>,
    user: &User,
) -> Result<(), Status> {
    let busy = |why: &str| Status::new(429, "TooManyRequests", why);
    channels.retain(|_, channel| !channel.input.is_closed());
    match message["op"].as_str().unwrap_or_default() {
        "stream" | "terminal" if channels.len() >= CHANNELS_MAX => {
            return Err(busy("this page has too many watches, logs and terminals"));
        }
        "stream" | "terminal" => {
            _ = channels.insert(output.id, open(message, output.clone(), user))
        }
        "close" => _ = channels.remove(&output.id),
        "input" | "resize" | "scroll" => {
            if let Some(channel) = channels.get(&output.id) {
                channel.input.try_send(message).map_err(|_| busy("the program reads no input"))?;
            }
        }
        op => return Err(Status::bad_request(format!("unknown operation {op:?}"))),
    }
    Ok(())
}

fn open(request: Value, output: Output, user: &User) -> Channel {
    let link = user.link();
    let cancel = CancellationToken::new();
    let (input, mut inputs) = mpsc::channel(INPUT_MAX);
    let channel = Channel { input, _cancel: cancel.clone().drop_guard() };
    user.tasks().spawn_transient(Box::pin(async move {
        let work = link.unless_lost(async {
            match request["op"].as_str() {
                Some("terminal") => {
                    terminal::run(&link.client, &request, &mut inputs, &output).await
                }
                _ => stream(&link.client, &request, &output).await,
            }
        });
        let result = cancel.run_until_cancelled(Box::pin(work)).await;
        drop(inputs);
        output.end(result.unwrap_or(Ok(()))).await;
    }));
    channel
}

async fn stream(client: &Client, request: &Value, output: &Output) -> Result<(), Error> {
    let path = api_path(request["path"].as_str().unwrap_or_default())?.to_string();
    let mut lines = client.lines(&path, request["accept"].as_str().unwrap_or(JSON)).await?;
    let mut due = Instant::now();
    while let Some(first) = lines.next().await? {
        let mut bytes = first.len();
        let mut batch = vec![first];
        let mut failure = Ok(());
        while bytes < BATCH_BYTES {
            match timeout_at(due, lines.next()).await {
                Ok(Ok(Some(line))) => {
                    bytes += line.len() + 1;
                    batch.push(line);
                }
                other => {
                    failure = other.map_or(Ok(()), |end| end.map(drop));
                    break;
                }
            }
        }
        output.send(json!({"lines": batch})).await;
        failure?;
        due = Instant::now() + BATCH_INTERVAL;
    }
    Ok(())
}
