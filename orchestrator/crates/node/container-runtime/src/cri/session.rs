//! `exec` and `attach` through the runtime's streaming server. The kubelet translates, so a client
//! has the same protocols under every runtime.

use futures_util::{SinkExt as _, StreamExt as _};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;

use super::PATIENCE;
use super::client::Client;
use super::messages::{AttachRequest, ExecRequest, ExecResponse};
use crate::streaming::{GRACE, KEEPALIVE_INTERVAL, StreamOptions, StreamSession};
use streams::channels::{End, Input};
use streams::spdy::client::{Receiver, Sender, Streams, connect};

/// Runs an `exec` or `attach`, and returns how it ended; `None` when the client has left.
pub(super) async fn serve(runtime: &Client, id: String, client: &mut StreamSession) -> Option<End> {
    let StreamSession { protocol, options, sink, stream } = client;
    let (mut sender, mut receiver) = match Box::pin(open(runtime, id, options.clone())).await {
        Ok(halves) => halves,
        Err(why) => return Some(End::Failed(why)),
    };

    let input = async {
        // A connection that has failed shows in the output.
        while let Some(Ok(message)) = stream.next().await {
            let _ = sender.send(protocol.input(message)).await;
        }
        if options.stdin && !options.tty && !options.command.is_empty() {
            let _ = sender.send(Input::End).await;
            sleep(GRACE).await;
        }
    };

    let output = async {
        // Output for a client that is gone is dropped, so that the program can finish its input.
        loop {
            let message = match timeout(KEEPALIVE_INTERVAL, receiver.output()).await {
                Ok(Some((channel, bytes))) => protocol.output(channel, &bytes),
                Ok(None) => return Some(receiver.end()),
                Err(_) => Message::Pong(bytes::Bytes::new()),
            };
            if sink.send(message).await.is_err() {
                let _ = timeout(GRACE, async { while receiver.output().await.is_some() {} }).await;
                return None;
            }
        }
    };

    tokio::select! {
        end = output => end,
        () = input => None,
    }
}

/// Asks the runtime for the URL of a session, and connects to it.
async fn open(
    runtime: &Client,
    container_id: String,
    options: StreamOptions,
) -> Result<(Sender, Receiver), String> {
    // A runtime that hangs would keep the user waiting for minutes.
    if !runtime.is_available() {
        return Err("the node's container runtime is down".to_owned());
    }

    let StreamOptions { command: cmd, stdin, stdout, stderr, tty, .. } = options;
    let prepared: ExecResponse = if cmd.is_empty() {
        runtime.call("Attach", AttachRequest { container_id, stdin, tty, stdout, stderr }).await?
    } else {
        runtime.call("Exec", ExecRequest { container_id, cmd, tty, stdin, stdout, stderr }).await?
    };

    let connecting = Box::pin(connect(&prepared.url, Streams { stdin, stdout, stderr, tty }));
    let connected = timeout(PATIENCE, connecting).await.unwrap_or_else(|late| Err(late.into()));
    connected.map_err(|error| format!("the runtime's streaming server: {error}"))
}
