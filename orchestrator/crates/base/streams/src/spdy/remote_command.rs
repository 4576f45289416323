//! `exec` and `attach` over SPDY, translated into the [channels](super::super::channels) of a
//! WebSocket: the client opens one stream for each channel, and names it in a header.

use std::time::Duration;

use futures_util::{StreamExt as _, sink, stream};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::{Connection, Frame, Reply, StreamId};
use crate::channels::{CLOSE, STDIN};
use crate::upgrade::Messages;

/// The values of the header `streamType`, by channel.
const STREAM_TYPES: [&str; 5] = ["stdin", "stdout", "stderr", "error", "resize"];
/// How long a client may take to open its streams.
const CREATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The stream of each channel.
type Streams = [Option<StreamId>; STREAM_TYPES.len()];

/// Waits for the client's `count` streams. `None` if they do not come.
pub async fn accept(mut connection: Connection, count: usize) -> Option<Messages> {
    let streams =
        tokio::time::timeout(CREATION_TIMEOUT, open(&mut connection, count)).await.ok()??;
    let sink = sink::unfold(connection.replies.clone(), move |queue, message| async move {
        for reply in replies(&streams, message) {
            queue.send(reply).await.map_err(|_| Error::ConnectionClosed)?;
        }
        Ok(queue)
    });
    let frames = stream::unfold(connection, |mut connection| async {
        Some((connection.next().await?, connection))
    });
    let stream = frames.flat_map(move |frame| stream::iter(messages(&streams, frame))).map(Ok);
    Some(Messages { sink: Box::pin(sink), stream: stream.fuse().boxed() })
}

async fn open(connection: &mut Connection, count: usize) -> Option<Streams> {
    let mut streams = Streams::default();
    while streams.iter().flatten().count() < count {
        if let Frame::Open { id, headers } = connection.next().await? {
            let named = headers.get("streamtype")?;
            streams[STREAM_TYPES.iter().position(|known| known == named)?] = Some(id);
            connection.replies.send(Reply::Accept(id)).await.ok()?;
        }
    }
    Some(streams)
}

fn replies(streams: &Streams, message: Message) -> Vec<Reply> {
    match message {
        Message::Binary(bytes) if bytes.len() > 1 => {
            let id = streams[usize::from(bytes[0])];
            id.map(|id| Reply::Data(id, bytes.slice(1..))).into_iter().collect()
        }
        Message::Close(_) => streams.iter().flatten().map(|id| Reply::Fin(*id)).collect(),
        // A keep-alive, which detects a client that has disconnected.
        Message::Pong(_) => vec![Reply::Ping(2)],
        _ => Vec::new(),
    }
}

fn messages(streams: &Streams, frame: Frame) -> Vec<Message> {
    let (id, bytes, fin) = match frame {
        Frame::Data { id, bytes, fin } => (id, bytes, fin),
        Frame::Reset(id) => (id, bytes::Bytes::new(), true),
        Frame::Open { .. } | Frame::Ping(_) => return Vec::new(),
    };
    let Some((channel, _)) = (0..).zip(streams).find(|(_, stream)| **stream == Some(id)) else {
        return Vec::new();
    };
    let data = (!bytes.is_empty()).then(|| [&[channel], &bytes[..]].concat());
    let end = (fin && channel == STDIN).then(|| vec![CLOSE, STDIN]);
    data.into_iter().chain(end).map(Message::binary).collect()
}
