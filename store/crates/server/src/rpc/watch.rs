//! The Watch service: the shell around the hub ([`SharedHub`](super::SharedHub)).
//!
//! One call is one [`Session`], driven by its client's demand: tonic asks for the next message only
//! when HTTP/2 flow control has room for it. Then the session takes what its outbox holds, reads
//! history for lagging (unsynced) watchers, serves the client's requests, or sleeps until one of
//! these has something. A client that does not read therefore costs a full outbox and nothing more.
//!
//! Messages are encoded by a codec of our own: the events of a revision are encoded once and the
//! bytes are copied into the responses of all watchers. For a client in this process they are not
//! encoded.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use prost::Message as _;
use proto::etcdserverpb as pb;
use store_engine::command::{KeyRange, Refusal, Revision};
use store_engine::engine::Budget;
use store_engine::fault::Error;
use store_engine::limits::{
    CATCH_UP_BYTES, CATCH_UP_REVISIONS, REQUEST_BYTES_SLACK, WATCH_RESPONSE_BYTES,
};
use store_engine::machine::auth::needs::{KeyAccess, Requirement};
use store_raft::Unavailable;
use store_raft::seeded_bugs::Bug;
use tokio::sync::Notify;
use tonic::codec::{Codec, EncodeBuf, Encoder};
use tonic::{Status, Streaming};

use super::watching::FEW_EVENTS_MAX;
use super::{Credentials, Member, convert, read_error, status};
use crate::watch::{
    Create, CreateRefusal, EventSelection, Filters, Form, Group, Message, StreamId,
};

type Requests = BoxStream<'static, Result<pb::WatchRequest, Status>>;
pub(super) type Frames = BoxStream<'static, Result<Frame, Status>>;
/// The bytes that the picked events of a revision add to a response.
type Measure = fn(&Group, &EventSelection, Form) -> usize;

/// Starts a session for each Watch call.
pub(super) struct WatchCall(pub(super) Arc<Member>);

impl tonic::server::StreamingService<pb::WatchRequest> for WatchCall {
    type Response = Frame;
    type ResponseStream = Frames;
    type Future = std::future::Ready<Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<pb::WatchRequest>>) -> Self::Future {
        let credentials = Credentials::of(&request);
        let requests = request.into_inner().boxed();
        let session = Session::new(Arc::clone(&self.0), credentials, requests, wire_bytes);
        std::future::ready(Ok(tonic::Response::new(frames(session))))
    }
}

/// Starts a session for a client in this process.
pub(super) fn embedded(member: &Arc<Member>, requests: Requests) -> Frames {
    frames(Session::new(Arc::clone(member), Credentials::default(), requests, memory_bytes))
}

/// Turns a session into its stream of responses, which ends after the first error.
fn frames(session: Session) -> Frames {
    let member = Arc::clone(&session.member);
    // On the heap: it is moved for every message.
    let session = Box::new(session);
    let frames = futures_util::stream::unfold(Some(session), |session| async move {
        let mut session = session?;
        match session.next().await {
            Ok(frame) => Some((Ok(frame), Some(session))),
            Err(status) => Some((Err(status), None)),
        }
    });

    // After a crash a member may be behind the writes it has acknowledged, if other members
    // formed the quorum. A watch "from now" would receive those writes again. A learner sees to
    // that itself, within a time limit: see `Session::await_learner`.
    let frames = futures_util::stream::once(async move {
        if !member.raft.is_learner() {
            member.stopping.run_until_cancelled(member.ready.cancelled()).await;
        }
        frames
    });
    frames.flatten().boxed()
}

/// Messages taken from the outbox at a time: one lock for many.
const MESSAGES_PER_TAKE: usize = 64;

/// Frames sent between two polls of the client's requests, when the outbox is never empty.
const FRAMES_PER_REQUEST_POLL: usize = 16;

/// The most history that one catch-up step reads.
const CATCH_UP: Budget = Budget { revisions: CATCH_UP_REVISIONS, bytes: CATCH_UP_BYTES };

/// One client's Watch call.
struct Session {
    member: Arc<Member>,
    stream: StreamId,
    wake: Arc<Notify>,
    requests: Requests,
    measure: Measure,
    /// The client may still send requests.
    open: bool,
    /// Messages that were taken from the outbox and are not sent yet.
    taken: VecDeque<Message>,
    /// The client's credentials, checked for each new watcher.
    credentials: Credentials,
    /// The rest of a revision that is sent in fragments.
    fragments: VecDeque<Frame>,
    sent_since_poll: usize,
    /// The outbox was found empty and no watcher lagging, and nothing has happened since.
    idle: bool,
    /// The member is a learner, and has not caught up since this stream began.
    may_be_behind: bool,
    progress: tokio::time::Interval,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.member.watching.close(self.stream);
    }
}

impl Session {
    fn new(
        member: Arc<Member>,
        credentials: Credentials,
        requests: Requests,
        measure: Measure,
    ) -> Self {
        let (stream, wake) = member.watching.open();

        let period = jittered(member.requests.watch_progress_interval, member.random.fraction());
        let start = tokio::time::Instant::now() + period;
        let mut progress = tokio::time::interval_at(start, period);
        progress.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        Self {
            may_be_behind: member.raft.is_learner(),
            member,
            stream,
            wake,
            requests,
            measure,
            open: true,
            credentials,
            taken: VecDeque::new(),
            fragments: VecDeque::new(),
            sent_since_poll: 0,
            idle: false,
            progress,
        }
    }

    /// The next message for the client.
    async fn next(&mut self) -> Result<Frame, Status> {
        loop {
            if self.sent_since_poll >= FRAMES_PER_REQUEST_POLL {
                self.poll_requests().await?;
            }

            self.refill();
            if self.fragments.is_empty() && self.taken.front().is_some_and(has_many_events) {
                self.encode_ahead().await?;
            }
            if let Some(frame) = self.frame() {
                self.sent_since_poll += 1;
                return Ok(frame);
            }

            if !self.idle && catch_up(&self.member, self.stream).await? {
                continue;
            }

            tokio::select! {
                request = self.requests.next(), if self.open => self.serve(request).await?,
                () = self.wake.notified() => self.idle = false,
                _ = self.progress.tick() => {
                    self.idle = false;
                    self.member.watching.lock().hub.progress_tick(self.stream);
                }
                () = self.member.stopping.cancelled() => {
                    return Err(status::unavailable(Unavailable::Stopped));
                }
            }
        }
    }

    /// Serves the requests that are here already, without waiting.
    async fn poll_requests(&mut self) -> Result<(), Status> {
        self.sent_since_poll = 0;
        for _ in 0..FRAMES_PER_REQUEST_POLL {
            if !self.open {
                break;
            }
            let Some(request) = self.requests.next().now_or_never() else { break };
            self.serve(request).await?;
        }
        Ok(())
    }

    /// Serves one request of the client: create, cancel or progress.
    async fn serve(
        &mut self,
        request: Option<Result<pb::WatchRequest, Status>>,
    ) -> Result<(), Status> {
        use pb::watch_request::RequestUnion;
        let Some(request) = request.transpose()? else {
            // The client has closed its sending side and keeps receiving.
            self.open = false;
            return Ok(());
        };
        self.idle = false;

        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
            self.await_learner(create.start_revision).await?;
        }
        // The client may have read a revision that the hub has not received yet. A watch "from now"
        // must start after it, and no response may name an earlier revision.
        self.member.watching.wait_for_revision(self.member.reader.view().revision()).await;

        let lock = || self.member.watching.lock();
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let create = create(request);
                self.member.refresh_token(&self.credentials).await;
                match self.allow(&create) {
                    Ok(()) => lock().hub.create(self.stream, create),
                    Err(status) => {
                        let reason = CreateRefusal::Denied(status::go_text(&status));
                        lock().hub.refuse(self.stream, reason);
                    }
                }
            }
            Some(RequestUnion::CancelRequest(request)) => {
                lock().hub.cancel(self.stream, request.watch_id);
            }
            Some(RequestUnion::ProgressRequest(_)) => lock().hub.request_progress(self.stream),
            // A request of a later version: etcd ignores it, and so the stream lives on.
            None => {}
        }
        Ok(())
    }

    /// A learner's clients write through other members. So it runs ReadIndex before a watch "from
    /// now", and before a stream's first watch. If it cannot catch up the stream ends, and the client
    /// resumes elsewhere.
    async fn await_learner(&mut self, start_revision: i64) -> Result<(), Status> {
        if self.may_be_behind || start_revision == 0 && self.member.raft.is_learner() {
            self.member.linearize().await.map_err(status::unavailable)?;
            self.may_be_behind = false;
        }
        Ok(())
    }

    /// Authorizes a watch against the current state. As in etcd, it is not checked again later.
    fn allow(&self, create: &Create) -> Result<(), Status> {
        let caller = self.member.authenticate_caller(&self.credentials)?;
        self.member.allow(&caller, &Requirement::Keys(KeyAccess::Read, &create.range))
    }

    /// Takes more messages from the outbox, if those taken are used up.
    fn refill(&mut self) {
        if self.taken.is_empty() && !self.idle {
            let hub = &mut self.member.watching.lock().hub;
            self.idle = hub.take(self.stream, MESSAGES_PER_TAKE, &mut self.taken).idle;
        }
    }

    /// Has a blocking thread encode the events of the next message. Their group keeps the result.
    async fn encode_ahead(&mut self) -> Result<(), Status> {
        if let Some(Message::Events { group, picks, form, .. }) = self.taken.front().cloned() {
            let measure = self.measure;
            self.member.catch_up(move || measure(&group, &picks, form)).await?;
        }
        Ok(())
    }

    /// Turns waiting messages into the next frame.
    fn frame(&mut self) -> Option<Frame> {
        if let Some(fragment) = self.fragments.pop_front() {
            return Some(fragment);
        }

        let header = |revision| self.member.header(revision);
        let response = match self.taken.pop_front()? {
            Message::Events { id, group, picks, form, fragment, now } => {
                return Some(self.events(id, EventBatch { group, picks, form, now }, fragment));
            }
            Message::Created { id, revision } => pb::WatchResponse {
                header: Some(header(revision)),
                watch_id: id,
                created: true,
                ..Default::default()
            },
            Message::Refused { reason, revision } => pb::WatchResponse {
                header: Some(header(revision)),
                watch_id: -1,
                created: true,
                canceled: true,
                cancel_reason: status::watch_refusal(reason),
                ..Default::default()
            },
            Message::Canceled { id, revision } => pb::WatchResponse {
                header: Some(header(revision)),
                watch_id: id,
                canceled: true,
                ..Default::default()
            },
            Message::Compacted { id, compacted } => pb::WatchResponse {
                header: Some(header(Revision(0))),
                watch_id: id,
                canceled: true,
                compact_revision: compacted.0,
                ..Default::default()
            },
            Message::Progress { id, revision } => pb::WatchResponse {
                header: Some(header(revision)),
                watch_id: id.unwrap_or(-1),
                ..Default::default()
            },
        };
        Some(Frame { response, batches: Vec::new() })
    }

    /// Builds one frame of events: all consecutive messages for the same watcher, or the first
    /// fragment of a revision that is larger than one message may be.
    fn events(&mut self, id: i64, first: EventBatch, fragment: bool) -> Frame {
        let bound = self.member.requests.max_bytes + REQUEST_BYTES_SLACK;
        let measure = self.measure;
        let mut bytes = measure(&first.group, &first.picks, first.form);

        if fragment && bytes >= bound {
            let mut pieces = first.cut(bound).into_iter().peekable();
            while let Some(piece) = pieces.next() {
                let mut frame = self.events_frame(id, vec![piece]);
                frame.response.fragment = pieces.peek().is_some();
                self.fragments.push_back(frame);
            }
            return self.fragments.pop_front().expect("cut gives at least one piece");
        }

        let mut batches = vec![first];
        while bytes < WATCH_RESPONSE_BYTES && !Bug::SplitRevision.is_seeded() {
            self.refill();
            if self.taken.front().is_some_and(has_many_events) {
                break;
            }
            let fits = |message: &mut Message| match message {
                Message::Events { id: next, group, picks, form, .. } if *next == id => {
                    bytes += measure(group, picks, *form);
                    !fragment || bytes < bound
                }
                _ => false,
            };
            let Some(Message::Events { group, picks, form, now, .. }) =
                self.taken.pop_front_if(fits)
            else {
                break;
            };
            batches.push(EventBatch { group, picks, form, now });
        }
        self.events_frame(id, batches)
    }

    fn events_frame(&self, id: i64, batches: Vec<EventBatch>) -> Frame {
        let last = batches.last().expect("a frame of events has some");
        let response = pb::WatchResponse {
            header: Some(self.member.header(last.now)),
            watch_id: id,
            ..Default::default()
        };
        let events = batches.iter().map(|batch| batch.picks.count(&batch.group)).sum();
        self.member.watching.sending(events);
        Frame { response, batches }
    }
}

fn has_many_events(message: &Message) -> bool {
    matches!(message, Message::Events { group, picks, .. } if picks.count(group) > FEW_EVENTS_MAX)
}

/// Reads one step of history for a stream's lagging watchers. Returns false if none lags.
pub(super) async fn catch_up(member: &Member, stream: StreamId) -> Result<bool, Status> {
    let Some(wanted) = member.watching.lock().hub.lagging(stream) else {
        return Ok(false);
    };

    let reader = member.reader.clone();
    let read = move || -> Result<(Vec<Arc<Group>>, Revision), Error> {
        let history = match wanted.with_previous {
            true => reader.view().history(wanted.from, CATCH_UP)?,
            false => reader.view().bare_history(wanted.from, CATCH_UP)?,
        };
        let groups = history.revised.into_iter().map(|revised| Arc::new(Group::new(revised)));
        Ok((groups.collect(), Revision(history.next.0 - 1)))
    };

    match member.catch_up(read).await? {
        Ok((groups, upto)) => {
            member.watching.lock().hub.caught_up(stream, &groups, upto);
        }
        Err(Error::Refused(Refusal::Compacted { compacted })) => {
            member.watching.lock().hub.compacted(stream, compacted);
        }
        Err(error) => return Err(read_error(error)),
    }
    Ok(true)
}

/// The events of one revision that a frame carries.
struct EventBatch {
    group: Arc<Group>,
    picks: EventSelection,
    form: Form,
    /// The revision for the response header.
    now: Revision,
}

impl EventBatch {
    fn bytes(&self) -> usize {
        wire_bytes(&self.group, &self.picks, self.form)
    }

    /// Splits the batch so that each piece stays below `bound` bytes, or holds one event.
    fn cut(&self, bound: usize) -> Vec<Self> {
        let mut pieces: Vec<Vec<u32>> = vec![Vec::new()];
        let mut bytes = 0;
        let places = self.picks.indices(&self.group);
        for (index, event) in places.zip(wire(&self.group, &self.picks, self.form)) {
            let index = u32::try_from(index).expect("a revision has fewer events");
            let piece = pieces.last_mut().expect("never empty");
            if !piece.is_empty() && bytes + event.len() >= bound {
                bytes = event.len();
                pieces.push(vec![index]);
            } else {
                bytes += event.len();
                piece.push(index);
            }
        }

        let piece = |places: Vec<u32>| Self {
            group: Arc::clone(&self.group),
            picks: EventSelection::Some(places.into()),
            form: self.form,
            now: self.now,
        };
        pieces.into_iter().map(piece).collect()
    }
}

/// The interval plus up to a tenth, so that watches opened together do not report together.
fn jittered(interval: Duration, fraction: f64) -> Duration {
    interval + interval.mul_f64(fraction / 10.0)
}

fn create(request: pb::WatchCreateRequest) -> Create {
    // An empty key means the smallest one.
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key };
    let has =
        |filter: pb::watch_create_request::FilterType| request.filters.contains(&i32::from(filter));
    Create {
        range: KeyRange::new(key, request.range_end),
        start: Revision(request.start_revision),
        id: request.watch_id,
        filters: Filters {
            no_put: has(pb::watch_create_request::FilterType::Noput),
            no_delete: has(pb::watch_create_request::FilterType::Nodelete),
        },
        form: if request.prev_kv { Form::WithPrevious } else { Form::Plain },
        fragment: request.fragment,
        progress: request.progress_notify,
    }
}

/// The picked events of a revision, encoded.
fn wire<'a>(
    group: &'a Group,
    picks: &'a EventSelection,
    form: Form,
) -> impl Iterator<Item = &'a Bytes> {
    let one = move |at| group.wire(at, form, |event| encode_event(event, form));
    picks.indices(group).map(one)
}

fn wire_bytes(group: &Group, picks: &EventSelection, form: Form) -> usize {
    wire(group, picks, form).map(Bytes::len).sum()
}

/// A [`Measure`] that encodes nothing: it estimates by the memory of the whole revision.
fn memory_bytes(group: &Group, _: &EventSelection, _: Form) -> usize {
    group.bytes()
}

/// An event as an entry of `WatchResponse.events`: tag 11, length-delimited.
fn encode_event(event: &store_engine::command::Event, form: Form) -> Bytes {
    let event = convert::event(event, form == Form::WithPrevious);
    let mut wire = Vec::with_capacity(event.encoded_len() + 8);
    prost::encoding::message::encode(11, &event, &mut wire);
    Bytes::from(wire)
}

/// A watch response: a message without events, and the events in wire form.
pub(super) struct Frame {
    response: pb::WatchResponse,
    batches: Vec<EventBatch>,
}

impl Frame {
    /// The whole message, whose keys and values are shared with the store.
    pub(super) fn into_response(self) -> pb::WatchResponse {
        let count = self.batches.iter().map(|batch| batch.picks.count(&batch.group)).sum();
        let mut events = Vec::with_capacity(count);
        for EventBatch { group, picks, form, .. } in &self.batches {
            for at in picks.indices(group) {
                events.push(convert::event(&group.events()[at], *form == Form::WithPrevious));
            }
        }
        pb::WatchResponse { events, ..self.response }
    }
}

/// Decodes requests as usual and encodes [`Frame`]s.
#[derive(Default)]
pub(super) struct WatchCodec;

type ProtoCodec = proto::Codec<pb::WatchResponse, pb::WatchRequest>;

impl Codec for WatchCodec {
    type Encode = Frame;
    type Decode = pb::WatchRequest;
    type Encoder = Self;
    type Decoder = <ProtoCodec as Codec>::Decoder;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProtoCodec::default().decoder()
    }
}

impl Encoder for WatchCodec {
    type Item = Frame;
    type Error = Status;

    fn encode(&mut self, frame: Frame, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let events: usize = frame.batches.iter().map(EventBatch::bytes).sum();
        out.reserve(frame.response.encoded_len() + events);
        frame.response.encode(out).expect("the buffer grows");
        for batch in &frame.batches {
            for event in wire(&batch.group, &batch.picks, batch.form) {
                out.put_slice(event);
            }
        }
        Ok(())
    }
}
