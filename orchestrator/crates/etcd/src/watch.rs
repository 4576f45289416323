//! Watching a range of keys.
//!
//! Each watch has a stream of its own, which is read as it comes and ends when the [`WatchStream`]
//! is dropped: a slow watcher holds up nobody but itself (see `unread.rs`). Batches come in revision
//! order and never split a revision: what the store had to send in fragments is put together here
//! first. A batch without events is a progress report: everything up to its revision has been
//! delivered.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use super::error::Effect;
use super::unread::{self, Inbox, Unread};
use super::{Entry, StoreError, entry};

/// Requests waiting to be sent on one watch: its creation and progress requests, which are worth
/// nothing when two already wait.
const REQUESTS_WAITING_MAX: usize = 2;

/// Bytes that a watcher is given at once, unless one revision has more.
const PIECE_BYTES: usize = 64 << 10;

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
    inbox: Inbox,
    requests: mpsc::Sender<pb::WatchRequest>,
    ended: bool,
    /// Reads from the store; ends with this.
    _reader: JoinSet<()>,
}

fn request(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(union) }
}

impl WatchStream {
    pub(super) async fn start(
        mut client: super::WatchClient,
        from: WatchFrom,
        unread: &Arc<Unread>,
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
        let mut call = tonic::Request::new(ReceiverStream::new(waiting));
        // A member that lost its leader ends the watch instead of keeping it silent.
        call.metadata_mut()
            .insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        let answers = client
            .watch(call)
            .await
            .map_err(|status| StoreError::from_status(&status, Effect::Read))?
            .into_inner();
        let inbox = unread.open();
        let mut reader = JoinSet::new();
        reader.spawn(read(answers, Arc::clone(unread), inbox.watch()));
        Ok(Self { inbox, requests, ended: false, _reader: reader })
    }

    /// Asks for a progress report as soon as everything so far is delivered.
    pub fn request_progress(&self) {
        // A full queue means that a request already waits, a closed one that the watch ended: in
        // both cases there is nothing to add.
        let _ = self
            .requests
            .try_send(request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})));
    }

    /// The next batch; `None` after the end. An error is the last item. Safe to drop while it waits.
    #[tasks::boxed]
    pub async fn recv(&mut self) -> Option<Result<WatchBatch, StoreError>> {
        if self.ended {
            return None;
        }
        let told = self.inbox.take().await;
        self.ended = told.is_err();
        Some(told)
    }
}

/// Reads a watch as it comes until it ends, or nobody wants it any more.
async fn read(mut answers: tonic::Streaming<pb::WatchResponse>, unread: Arc<Unread>, watch: u64) {
    let mut fragments = Vec::new();
    loop {
        let told = match answers.next().await {
            Some(Ok(answer)) => accept(&mut fragments, answer).transpose(),
            Some(Err(status)) => Some(Err(StoreError::from_status(&status, Effect::Read))),
            None => Some(Err(StoreError::Unavailable("the watch stream ended".into()))),
        };
        let wanted = match told {
            None => true,
            Some(Ok(batch)) => pieces(batch).into_iter().all(|piece| unread.put(watch, Ok(piece))),
            Some(Err(error)) => unread.put(watch, Err(error)),
        };
        if !wanted {
            return;
        }
    }
}

/// Takes one answer in; gives a batch when one is complete. `fragments` holds the events of answers
/// whose last part has not come yet.
fn accept(
    fragments: &mut Vec<WatchEvent>,
    answer: pb::WatchResponse,
) -> Result<Option<WatchBatch>, StoreError> {
    let revision = answer.header.as_ref().map_or(0, |header| header.revision);
    if answer.canceled {
        return Err(if answer.compact_revision > 0 {
            StoreError::Compacted { oldest: Some(answer.compact_revision) }
        } else {
            let status = tonic::Status::unavailable(answer.cancel_reason);
            StoreError::from_status(&status, Effect::Read)
        });
    }
    if answer.created {
        return Ok(None);
    }
    fragments.extend(answer.events.into_iter().filter_map(event));
    if answer.fragment {
        return Ok(None);
    }
    let events = std::mem::take(fragments);
    // The header tells the store's revision at sending, which may already be ahead of what a
    // watch that catches up has been given: only the last event vouches for the batch.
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

/// Splits a batch between revisions. What a watcher has taken no longer counts as waiting, however
/// long it sleeps over it: so it gets little at a time.
fn pieces(batch: WatchBatch) -> Vec<WatchBatch> {
    if batch.events.is_empty() {
        return vec![batch];
    }
    let mut pieces: Vec<WatchBatch> = Vec::new();
    let mut bytes = 0;
    for event in batch.events {
        let (revision, more) = (event.entry.mod_revision, unread::event_size(&event));
        match pieces.last_mut() {
            Some(piece) if piece.revision == revision || bytes + more <= PIECE_BYTES => {
                piece.revision = revision;
                piece.events.push(event);
                bytes += more;
            }
            _ => {
                pieces.push(WatchBatch { revision, events: vec![event] });
                bytes = more;
            }
        }
    }
    pieces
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
        let large = PIECE_BYTES / 2 + 1;
        let events =
            vec![event(3, 1), event(4, large), event(5, large), event(5, large), event(7, 1)];
        let split = pieces(WatchBatch { revision: 7, events });
        let split: Vec<_> = split.iter().map(|one| (one.revision, one.events.len())).collect();
        assert_eq!(split, [(4, 2), (5, 2), (7, 1)]);
        let report = pieces(WatchBatch { revision: 9, events: Vec::new() });
        assert_eq!((report.len(), report[0].revision), (1, 9));
    }
}
