//! Watches over HTTP: a line of JSON or a frame of protobuf for each event, or a message of a
//! WebSocket.
//!
//! Events are pulled from the registry's watch only as fast as the client reads, so a slow client
//! costs one frame here. A client that falls out of the watch cache's history gets a 410 and lists
//! again. A watch ends after `timeoutSeconds`, or after a random 30 to 60 minutes, so that clients
//! which connected together do not reconnect together. A watch of a custom resource also ends when
//! its definition changes.
//!
//! During a [`Burst`] a watch collects events for a moment, so that they share a frame and a TLS
//! record. A lone event does not wait.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tokio_tungstenite::tungstenite::Message;

use super::dispatch::{AuthorizedRequest, Server};
use super::limits::{InitialEvents, Permit};
use super::negotiate::{STREAMED, YAML};
use super::present::ResponseFormat;
use super::respond::Body;
use super::route::Query;
use super::{history, options, stream};
use api::{FieldSelector, Kind, Status};
use connection::when_woken;
use registry::protobuf::encode;
use registry::{Event, Item, Subresource, Watch};
use streams::upgrade::{self, Upgrade};

/// The shortest default timeout of a watch; the longest is twice that, as upstream.
const TIMEOUT_MIN: Duration = Duration::from_secs(1800);
/// The longest timeout that a client can set, so that the deadline cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_hours(24 * 365);
/// How long a watch outlives the definition of its kind, for the last deletions to get through.
const LINGER: Duration = Duration::from_secs(1);
/// So long before its end a watch gets a last bookmark to resume from, as upstream.
const LAST_BOOKMARK: Duration = Duration::from_secs(2);
/// Events that are ready go into one frame until it has so many bytes.
const FRAME_BYTES: usize = 32 << 10;
/// How long a watch collects events during a burst.
const BURST_PAUSE: Duration = Duration::from_millis(5);
/// A burst begins after so many frames in quick succession.
const BURST_FRAMES: u8 = 8;
const PROTOBUF_STREAM: &str = "application/vnd.kubernetes.protobuf;stream=watch";

/// Opens a watch on a collection, or on the one object that the path names.
pub(crate) async fn handle(
    server: &Server,
    kind: &Kind,
    mut request: AuthorizedRequest,
    permit: Option<Permit>,
) -> Result<Response<Body>, Status> {
    let format = ResponseFormat::of_subresource(&request, kind, Subresource::Main)?;
    if format.encoding.media == YAML {
        return Err(Status::not_acceptable(STREAMED));
    }

    let mut options = options::watch(kind, &request.query)?;
    if let Some(name) = request.target.name.as_deref() {
        options.selector.fields = FieldSelector::name(name);
    }
    if let Some(since @ 1..) = options.since {
        Box::pin(history::check_revision(server, kind, &request, since)).await?;
    }

    // Flow control must learn when the initial events end, even if the client does not ask to.
    let sends_complete = std::mem::replace(&mut options.tell_complete, true);
    let initial = if options.since.is_none() { Some(Arc::new(())) } else { None };
    let initial_events = InitialEvents(initial.as_ref().map_or_else(Weak::new, Arc::downgrade));

    let lifetime = lifetime(&request.query)?;
    let namespace = if kind.namespaced { request.target.namespace.as_deref() } else { None };
    let mut watch = if request.target.summaries {
        server.registry.watch_summaries(kind, options).await?
    } else {
        server.registry.watch(kind, namespace, options).await?
    };
    if lifetime > LAST_BOOKMARK {
        watch.bookmark_after(lifetime - LAST_BOOKMARK);
    }

    let socket = request.upgrade.take().filter(Upgrade::is_websocket);
    let batched = socket.is_none();
    let writer = WatchWriter {
        watch,
        batched,
        burst: Burst::new(Instant::now()),
        kind: kind.clone(),
        format,
        columns_sent: false,
        sends_complete,
        initial,
        _permit: permit,
    };
    let frames = futures_util::stream::unfold(Box::new(writer), WatchWriter::next)
        .take_until(when_woken(end(server, kind, lifetime)))
        .map(|line| Ok(Frame::data(line)));
    let body = StreamBody::new(frames).boxed_unsync();

    if let Some(socket) = socket {
        // A WebSocket message has its own length, so a protobuf frame loses its prefix. Whichever
        // sub-protocol the client offers first is accepted.
        let message: fn(Bytes) -> Message = if format.is_protobuf() {
            |frame| Message::Binary(frame.slice(size_of::<u32>()..))
        } else {
            |line| Message::Text(line.try_into().expect("JSON is UTF-8"))
        };
        let chosen = upgrade::offered(&request.headers).next().unwrap_or_default();
        return stream::over_websocket(body, socket, &request.headers, chosen, message);
    }

    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::OK;
    response.extensions_mut().insert(initial_events);
    let headers = response.headers_mut();
    let media = if format.is_protobuf() { PROTOBUF_STREAM } else { format.encoding.media };
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    Ok(response)
}

/// Resolves when a watch is to end.
fn end(server: &Server, kind: &Kind, lifetime: Duration) -> impl Future<Output = ()> + use<> {
    let stop = server.stop.clone();
    let kind = kind.clone();
    let mut kinds = server.registry.catalog().follow();
    let replaced = async move {
        drop(kinds.wait_for(|kinds| !kinds.iter().any(|served| served.is(&kind))).await);
        sleep(LINGER).await;
    };
    let no_quorum = server.quorum.lost();

    async move {
        tokio::select! {
            _ = stop.run_until_cancelled(tokio::time::timeout(lifetime, replaced)) => {}
            () = no_quorum => {}
        }
    }
}

/// How long the watch lasts: its `timeoutSeconds`, or a random default.
fn lifetime(query: &Query) -> Result<Duration, Status> {
    match query.number("timeoutSeconds") {
        Ok(Some(seconds)) if seconds > 0 => {
            Ok(Duration::from_secs(seconds.unsigned_abs()).min(TIMEOUT_MAX))
        }
        Ok(_) => Ok(TIMEOUT_MIN + TIMEOUT_MIN.mul_f64(rand::random::<f64>())),
        Err(why) => Err(Status::bad_request(why.to_string())),
    }
}

/// Detects that events come so quickly that a [`BURST_PAUSE`] would collect more than two.
///
/// A client that waits for each event before its next write gets one event in a pause, which ends
/// the burst.
struct Burst {
    last_frame: Instant,
    quick_frames: u8,
}

impl Burst {
    fn new(now: Instant) -> Self {
        Self { last_frame: now, quick_frames: 0 }
    }

    fn record_frame(&mut self, events: u32, now: Instant) {
        let is_quick = now - self.last_frame < BURST_PAUSE * events / 2;
        self.quick_frames = if is_quick { self.quick_frames.saturating_add(1) } else { 0 };
        self.last_frame = now;
    }

    fn is_on(&self) -> bool {
        self.quick_frames >= BURST_FRAMES
    }
}

/// Serializes the events of a watch into frames.
struct WatchWriter {
    watch: Watch,
    /// A frame may hold several events.
    batched: bool,
    burst: Burst,
    kind: Kind,
    format: ResponseFormat,
    columns_sent: bool,
    /// The client wants a bookmark after the present objects.
    sends_complete: bool,
    /// Keeps [`InitialEvents`] alive until the present objects are written.
    initial: Option<Arc<()>>,
    /// The long-running permit, released with the stream.
    _permit: Option<Permit>,
}

impl WatchWriter {
    /// The next frame: it waits for one event, and adds those that are ready without waiting.
    async fn next(mut self: Box<Self>) -> Option<(Bytes, Box<Self>)> {
        let mut frame = Vec::new();
        let mut events = 0;
        let mut next = Some(self.first_event().await?);
        while let Some(event) = next.take() {
            events += 1;
            self.write(event, &mut frame);
            if frame.is_empty() {
                next = Some(self.watch.recv_item().await?);
            } else if self.batched && frame.len() < FRAME_BYTES && self.watch.has_more() {
                frame.reserve(FRAME_BYTES + FRAME_BYTES / 4 - frame.len());
                next = self.watch.recv_item().now_or_never().flatten();
            }
        }

        if self.batched && self.initial.is_none() {
            self.burst.record_frame(events, Instant::now());
        }
        Some((frame.into(), self))
    }

    /// Waits for the first event of a frame. Only a watch that has caught up pauses, so pauses do
    /// not limit its throughput.
    async fn first_event(&mut self) -> Option<Result<Event<Item>, Status>> {
        let mut event = pin!(self.watch.recv_item());
        if self.burst.is_on() {
            // This poll registers no waker, so the events of the pause wake nobody.
            if let Some(ready) = event.as_mut().now_or_never() {
                return ready;
            }
            // Without a budget in tokio, a watch is pending even if it is behind.
            if tokio::task::coop::has_budget_remaining() {
                Box::pin(sleep(BURST_PAUSE)).await;
            }
        }
        event.await
    }

    /// Appends an event in the negotiated format. The end of the initial events may append nothing.
    fn write(&mut self, event: Result<Event<Item>, Status>, to: &mut Vec<u8>) {
        let bookmark = |revision, complete| self.format.bookmark(&self.kind, revision, complete);
        let (name, item) = match event {
            Ok(Event::Added(item)) => ("ADDED", item),
            Ok(Event::Modified(item)) => ("MODIFIED", item),
            Ok(Event::Deleted(item)) => ("DELETED", item),
            Ok(Event::Bookmark(at)) => {
                return self.write_value("BOOKMARK", &bookmark(at, false), to);
            }
            Ok(Event::Complete(at)) => {
                if self.initial.take().is_some() && self.sends_complete {
                    self.write_value("BOOKMARK", &bookmark(at, true), to);
                }
                return;
            }
            Err(status) => return self.write_value("ERROR", &status.to_value(), to),
        };

        if self.format.is_protobuf() {
            return encode::watch_event(name, &self.format.protobuf_event(&self.kind, item), to);
        }
        let columns = !std::mem::replace(&mut self.columns_sent, true);
        line(name, to, |to| self.format.write_event(&self.kind, item, columns, to));
    }

    fn write_value(&self, name: &str, object: &Value, to: &mut Vec<u8>) {
        if self.format.is_protobuf() {
            return encode::watch_event(name, &encode::object(object).unwrap_or_default(), to);
        }
        line(name, to, |to| to.extend(object.to_string().into_bytes()));
    }
}

/// Appends one line of JSON for an event of type `name`.
fn line(name: &str, to: &mut Vec<u8>, object: impl FnOnce(&mut Vec<u8>)) {
    for text in [r#"{"type":""#, name, r#"","object":"#] {
        to.extend_from_slice(text.as_bytes());
    }
    object(to);
    to.extend_from_slice(b"}\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_lasts_only_while_pauses_collect_several_events() {
        let mut now = Instant::now();
        let mut burst = Burst::new(now);
        let mut pauses_after = |events: u32, elapsed: Duration| {
            now += elapsed;
            burst.record_frame(events, now);
            burst.is_on()
        };

        assert!((0..100).all(|_| !pauses_after(1, BURST_PAUSE)));
        assert!((1..BURST_FRAMES).all(|_| !pauses_after(1, BURST_PAUSE / 5)));
        assert!((0..1000).all(|_| pauses_after(5, BURST_PAUSE)));
        assert!(!pauses_after(1, BURST_PAUSE));
    }

    #[test]
    fn a_watch_ends_whatever_its_client_asks_for() {
        let lifetime =
            |query: &str| lifetime(&Query::parse(query).expect("well formed")).expect("a number");
        assert_eq!(lifetime("timeoutSeconds=5"), Duration::from_secs(5));
        assert_eq!(lifetime(&format!("timeoutSeconds={}", i64::MAX)), TIMEOUT_MAX);
        for unsaid in ["", "timeoutSeconds=0", "timeoutSeconds=-1"] {
            assert!((TIMEOUT_MIN..2 * TIMEOUT_MIN).contains(&lifetime(unsaid)), "{unsaid}");
        }
    }
}
