//! Copies one TCP connection to and from the WebSocket of a pod's port.
//!
//! The first byte of a message is its channel: 0 for data, 1 for an error. The first message of each
//! channel only repeats the port. The protocol cannot pass on that the client has stopped sending, and
//! such a client may still wait for an answer. So the connection ends when the pod then falls silent.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;

/// The most bytes in one message to a container.
pub const CHUNK_BYTES: usize = 32 << 10;
/// Keeps proxies from closing an idle WebSocket.
pub const PING_INTERVAL: Duration = Duration::from_secs(20);
const DATA: u8 = 0;
const ERROR: u8 = 1;
/// The silence that ends a connection whose client has sent its last bytes after the pod's.
const SILENCE_BEFORE_ANSWER: Duration = Duration::from_secs(10);
/// The same for a client that has had an answer, and most likely has closed both directions.
const SILENCE_AFTER_ANSWER: Duration = Duration::from_secs(1);

/// Runs until either side closes. An error is that of the node, such as a refused connection.
#[tasks::boxed]
pub async fn relay(mut local: TcpStream, connection: kube::client::Connection) -> Result<()> {
    local.set_nodelay(true)?;
    let (mut reader, mut writer) = local.split();
    let (mut sink, mut stream) = connection.into_stream().split();
    let is_answered = AtomicBool::new(false);
    let silence_max = SetOnce::new();
    let inward = async {
        let mut buffer = vec![DATA; 1 + CHUNK_BYTES];
        loop {
            let message = match timeout(PING_INTERVAL, reader.read(&mut buffer[1..])).await {
                Err(_) => Message::Ping(bytes::Bytes::new()),
                Ok(Ok(count @ 1..)) => {
                    is_answered.store(false, Ordering::Relaxed);
                    Message::binary(buffer[..=count].to_vec())
                }
                Ok(_) => break,
            };
            if sink.send(message).await.is_err() {
                break;
            }
        }
        let is_answered = is_answered.load(Ordering::Relaxed);
        let _ =
            silence_max.set(if is_answered { SILENCE_AFTER_ANSWER } else { SILENCE_BEFORE_ANSWER });
        pending().await
    };
    let outward = async {
        let mut has_begun = [false; 2];
        loop {
            let message = tokio::select! {
                message = stream.next() => message,
                () = async { sleep(*silence_max.wait().await).await } => None,
            };
            let Some(Ok(message)) = message else { return Ok(()) };
            let Message::Binary(bytes) = message else { continue };
            match &bytes[..] {
                [channel @ (DATA | ERROR), ..] if !has_begun[usize::from(*channel)] => {
                    has_begun[usize::from(*channel)] = true;
                }
                [DATA, bytes @ ..] => {
                    is_answered.store(true, Ordering::Relaxed);
                    if writer.write_all(bytes).await.is_err() {
                        return Ok(());
                    }
                }
                [ERROR, why @ ..] => bail!("{}", String::from_utf8_lossy(why)),
                _ => {}
            }
        }
    };
    let ended = tokio::select! {
        ended = inward => ended,
        ended = outward => ended,
    };
    drop(local);
    let _ = timeout(SILENCE_AFTER_ANSWER, sink.close()).await;
    ended
}
