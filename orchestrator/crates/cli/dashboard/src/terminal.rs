//! Connects a program in a container to a [`Screen`], and that to the page.

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;
use user_client::{Client, Error, escape, with_query};

use crate::screen::{Screen, Size};
use crate::socket::{BATCH_INTERVAL, Output};

// The first byte of each message of `exec` names its channel.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;

/// Messages that wait for the program to read them.
const UNSENT_MAX: usize = 256;

/// Runs until the program ends. An exit code other than 0 is an error with the API's `Status`.
pub(crate) async fn run(
    client: &Client,
    request: &Value,
    inputs: &mut mpsc::Receiver<Value>,
    output: &Output,
) -> Result<(), Error> {
    let (mut sink, mut source) = client.websocket(&path(request)).await?.into_stream().split();
    // Written apart from reading: a program that echoes a long paste reads no more until we do.
    let (unsent, mut to_send) = mpsc::channel(UNSENT_MAX);
    let write = async {
        while let Some(message) = to_send.recv().await {
            let _ = sink.send(message).await;
        }
    };
    let send = |channel: u8, bytes: &[u8]| {
        _ = unsent.try_send(Message::binary([&[channel], bytes].concat()));
    };
    let mut screen = Screen::new(Size::of(request));
    send(RESIZE, Size::of(request).to_json().as_bytes());
    let emulate = async {
        let mut due = Instant::now();
        let mut has_changed = true;
        loop {
            tokio::select! {
                biased;
                () = sleep_until(due), if has_changed => {
                    output.send(json!({"screen": screen.changes()})).await;
                    (due, has_changed) = (Instant::now() + BATCH_INTERVAL, false);
                    continue;
                }
                Some(input) = inputs.recv(), if unsent.capacity() > 0 => match input["op"].as_str() {
                    Some("resize") => {
                        screen.resize(Size::of(&input));
                        send(RESIZE, Size::of(&input).to_json().as_bytes());
                    }
                    Some("scroll") => screen.scroll(input["lines"].as_u64().unwrap_or(0)),
                    _ => {
                        screen.scroll(0);
                        send(STDIN, input["text"].as_str().unwrap_or_default().as_bytes());
                    }
                },
                message = source.next() => match message {
                    Some(Ok(Message::Binary(bytes))) => match bytes.split_first() {
                        Some((&STDOUT, bytes)) => {
                            screen.write(bytes).inspect(|reply| send(STDIN, reply.as_bytes()));
                        }
                        Some((&STATUS, status)) => return serde_json::from_slice(status).ok(),
                        _ => {}
                    },
                    Some(Ok(_)) => {}
                    _ => return None,
                },
            }
            has_changed = true;
        }
    };
    let status: Option<Value> = tokio::select! {
        status = emulate => status,
        () = write => None,
    };
    output.send(json!({"screen": screen.changes()})).await;
    match status {
        Some(status) if status["status"] == "Success" => Ok(()),
        Some(status) => Err(Error::Status(Box::new(status))),
        None => Err(Error::Other("the connection to the container was lost".to_owned())),
    }
}

fn path(request: &Value) -> String {
    let text = |name| request[name].as_str().unwrap_or_default();
    let namespace = escape(text("namespace"));
    let pod = escape(text("pod"));
    let path =
        format!("/api/v1/namespaces/{namespace}/pods/{pod}/exec?stdin=true&stdout=true&tty=true");
    let words = request["command"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let command = String::from_iter(words.map(|word| format!("&command={}", escape(word))));
    with_query(&(path + &command), &[("container", text("container"))])
}
