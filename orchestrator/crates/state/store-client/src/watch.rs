//! Watching a range of keys.
//!
//! Each watch has a stream of its own, which is read eagerly and ends when the [`WatchStream`]
//! is dropped: a slow watcher delays only itself (see `buffer.rs`). Batches come in revision order
//! and never split a revision: fragmented responses are reassembled first. A batch without events
//! is a progress notification: everything up to its revision has been delivered.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::buffer::{self, BufferReceiver, WatchBuffers};
use super::connection::{Connection, WatchResponses};
use super::error::CallKind;
use super::transform::Transform;
use super::{Entry, StoreError, entry};

/// Requests waiting to be sent on one watch: its creation, and progress requests, of which a third
/// would add nothing.
const REQUESTS_WAITING_MAX: usize = 2;

/// Bytes that a watcher is given at once, unless one revision has more.
const CHUNK_BYTES: usize = 64 << 10;

/// What to watch and from where.
#[derive(Debug, Clone, Default)]
pub struct WatchFrom {
    /// First key.
    pub key: Bytes,
    /// As in [`super::Range`].
    pub range_end: Bytes,
    /// First revision wanted; 0 means from now on.
    pub start_revision: i64,
    /// Deliver the value before each event too.
    pub prev_kv: bool,
    /// Ask for progress reports while nothing happens.
    pub progress: bool,
}

/// What happened to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// Written.
    Put,
    /// Removed.
    Delete,
}

/// One change of one key.
#[derive(Debug, Clone)]
pub struct WatchEvent {
    /// What happened.
    pub kind: EventKind,
    /// The pair after the change; of a delete, only key and revision.
    pub entry: Entry,
    /// The pair before it, if asked for and not compacted.
    pub prev: Option<Entry>,
}

/// Changes up to and including `revision`; without events, a progress report.
#[derive(Debug, Clone)]
pub struct WatchBatch {
    /// Everything up to here has been delivered.
    pub revision: i64,
    /// The changes in order.
    pub events: Vec<WatchEvent>,
}

/// A running watch.
#[derive(Debug)]
pub struct WatchStream {
    receiver: BufferReceiver,
    requests: mpsc::Sender<pb::WatchRequest>,
    ended: bool,
    transform: Transform,
    /// The task that reads from the store; aborted on drop.
    _reader: JoinSet<()>,
}

fn request(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(union) }
}

impl WatchStream {
    pub(super) async fn start(
        channel: &Connection,
        from: WatchFrom,
        buffers: &Arc<WatchBuffers>,
        transform: Transform,
    ) -> Result<Self, StoreError> {
        let (requests, waiting) = mpsc::channel(REQUESTS_WAITING_MAX);
        let create = pb::WatchCreateRequest {
            key: from.key,
            range_end: from.range_end,
            start_revision: from.start_revision,
            progress_notify: from.progress,
            prev_kv: from.prev_kv,
            fragment: true,
            ..pb::WatchCreateRequest::default()
        };
        requests
            .try_send(request(RequestUnion::CreateRequest(create)))
            .expect("a fresh channel has room and its receiver is alive");
        let responses = channel
            .watch(waiting)
            .await
            .map_err(|status| StoreError::from_status(&status, CallKind::Read))?;
        let receiver = buffers.open();
        let mut reader = JoinSet::new();
        reader.spawn(read(responses, Arc::clone(buffers), receiver.watch()));
        Ok(Self { receiver, requests, ended: false, transform, _reader: reader })
    }

    /// Asks for a progress report as soon as everything so far is delivered.
    pub fn request_progress(&self) {
        // A full queue means that a request already waits, a closed one that the watch ended: in
        // both cases there is nothing to add.
        let _ = self
            .requests
            .try_send(request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})));
    }

    /// The next batch; `None` after the end. An error is the last item. Cancel-safe.
    #[tasks::boxed]
    pub async fn recv(&mut self) -> Option<Result<WatchBatch, StoreError>> {
        if self.ended {
            return None;
        }
        let item = self.receiver.take().await.and_then(|batch| self.transform.read_events(batch));
        self.ended = item.is_err();
        Some(item)
    }
}

/// Reads a watch stream into its buffer until the stream ends or the watcher is gone.
async fn read(mut responses: WatchResponses, buffers: Arc<WatchBuffers>, watch: u64) {
    let mut fragments = Vec::new();
    loop {
        // An embedded store may always have a response ready.
        tokio::task::coop::consume_budget().await;
        let item = match responses.next().await {
            Some(Ok(response)) => accept(&mut fragments, response).transpose(),
            Some(Err(status)) => Some(Err(StoreError::from_status(&status, CallKind::Read))),
            None => Some(Err(StoreError::Unavailable("the watch stream ended".into()))),
        };
        let keep_reading = match item {
            None => true,
            Some(Ok(batch)) => chunks(batch).into_iter().all(|chunk| buffers.put(watch, Ok(chunk))),
            Some(Err(error)) => buffers.put(watch, Err(error)),
        };
        if !keep_reading {
            return;
        }
    }
}

/// Processes one response and returns a batch once it is complete. `fragments` holds the events of
/// a fragmented response whose last part has not arrived.
fn accept(
    fragments: &mut Vec<WatchEvent>,
    response: pb::WatchResponse,
) -> Result<Option<WatchBatch>, StoreError> {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    if response.canceled {
        return Err(if response.compact_revision > 0 {
            StoreError::Compacted { oldest: Some(response.compact_revision) }
        } else {
            let status = tonic::Status::unavailable(response.cancel_reason);
            StoreError::from_status(&status, CallKind::Read)
        });
    }
    if response.created {
        return Ok(None);
    }
    fragments.reserve_exact(response.events.len());
    fragments.extend(response.events.into_iter().filter_map(event));
    if response.fragment {
        return Ok(None);
    }
    let events = std::mem::take(fragments);
    // The header has the store's revision at sending, which may be ahead of a watch that is still
    // catching up: only the last event tells how far the batch reaches.
    let revision = events.last().map_or(revision, |last| last.entry.mod_revision);
    Ok(Some(WatchBatch { revision, events }))
}

fn event(event: proto::mvccpb::Event) -> Option<WatchEvent> {
    let kind = match event.r#type() {
        EventType::Put => EventKind::Put,
        EventType::Delete => EventKind::Delete,
    };
    Some(WatchEvent { kind, entry: entry(event.kv?), prev: event.prev_kv.map(entry) })
}

/// Splits a batch at revision boundaries. A chunk that the watcher has received no longer counts
/// against the buffer's bound, however long the watcher holds it, so chunks are small.
fn chunks(batch: WatchBatch) -> Vec<WatchBatch> {
    if batch.events.iter().map(buffer::event_size).sum::<usize>() <= CHUNK_BYTES {
        return vec![batch];
    }
    let mut chunks: Vec<WatchBatch> = Vec::new();
    let mut bytes = 0;
    for event in batch.events {
        let revision = event.entry.mod_revision;
        let more = buffer::event_size(&event);
        match chunks.last_mut() {
            Some(chunk) if chunk.revision == revision || bytes + more <= CHUNK_BYTES => {
                chunk.revision = revision;
                chunk.events.push(event);
                bytes += more;
            }
            _ => {
                chunks.push(WatchBatch { revision, events: vec![event] });
                bytes = more;
            }
        }
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_batch_is_split_between_revisions() {
        let event = |mod_revision, bytes| WatchEvent {
            kind: EventKind::Put,
            entry: Entry {
                key: "k".into(),
                value: vec![0; bytes].into(),
                create_revision: 1,
                mod_revision,
                version: 1,
                lease: 0,
            },
            prev: None,
        };
        let large = CHUNK_BYTES / 2 + 1;
        let events =
            vec![event(3, 1), event(4, large), event(5, large), event(5, large), event(7, 1)];
        let split = chunks(WatchBatch { revision: 7, events });
        let split: Vec<_> =
            split.iter().map(|batch| (batch.revision, batch.events.len())).collect();
        assert_eq!(split, [(4, 2), (5, 2), (7, 1)]);
        let report = chunks(WatchBatch { revision: 9, events: Vec::new() });
        assert_eq!((report.len(), report[0].revision), (1, 9));
    }
}
