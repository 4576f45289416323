//! Lists over HTTP: objects are written as they come from the store.
//!
//! A decoded list takes many times the memory of its text, and a client may ask for a list of any
//! length, so a list is never held whole. A list that fits one frame is sent at once; for a longer
//! one, a task writes frame after frame, as fast as the client reads. The response is aborted if
//! the client reads nothing for [`LIST_STALL`] or the list cannot be completed, so that the client
//! cannot mistake a partial list for a whole one.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::dispatch::{AuthorizedRequest, Server};
use super::limits::Permit;
use super::present::ResponseFormat;
use super::respond::{self, Body};
use super::{gzip, history, options};
use api::limits::LIST_STALL;
use api::{Kind, Status};
use registry::protobuf::encode;
use registry::{Actor, Listing, Match};

/// A frame is full at so many bytes, so a list of several frames is worth compressing.
const FRAME_BYTES: usize = gzip::THRESHOLD_BYTES;

/// Serves a list in the given `format`.
pub(crate) async fn handle(
    server: &Server,
    kind: &Kind,
    request: &AuthorizedRequest,
    format: ResponseFormat,
) -> Result<Response<Body>, Status> {
    let options = options::list(kind, &request.query)?;
    let namespace = if kind.namespaced { request.target.namespace.as_deref() } else { None };
    let is_exact = options.version_match == Some(Match::Exact);
    let turn = if is_exact {
        Some(server.limits.pools.past_read_permit(&request.actor).await)
    } else {
        None
    };
    let listing = server.registry.listing(kind, namespace, &options).await?;
    if options.continue_token.is_some() || !matches!(&*options.resource_version, "" | "0") {
        Box::pin(history::check_revision(server, kind, request, listing.revision())).await?;
    }
    let listing = if request.target.summaries { listing.summaries() } else { listing };
    send(server, &request.actor, kind, (listing, turn), format).await
}

/// Answers with a list that has begun. Its `turn` to read the past lasts for the first frame.
pub(crate) async fn send(
    server: &Server,
    actor: &Actor,
    kind: &Kind,
    (listing, turn): (Listing, Option<Permit>),
    format: ResponseFormat,
) -> Result<Response<Body>, Status> {
    let mut list = ListWriter { listing, kind: kind.clone(), format, written: 0, complete: false };
    let first = list.frame().await?;
    drop(turn);
    if list.complete {
        return Ok(respond::bytes(StatusCode::OK, format.encoding.media, first));
    }
    // Only long lists need a permit, so only they wait behind slow clients.
    let permit = server.limits.pools.list_permit(actor).await;
    let (to, frames) = mpsc::channel(1);
    let mut writer = JoinSet::new();
    writer.spawn(write(list, first, to, permit));
    let frames = futures_util::stream::unfold(Some((frames, writer)), |state| async {
        let (mut frames, writer) = state?;
        match frames.recv().await {
            Some(Some(frame)) => Some((Ok(Frame::data(frame)), Some((frames, writer)))),
            Some(None) => None,
            None => Some((Err(io::Error::other("the list could not be completed")), None)),
        }
    });
    let mut response = Response::new(StreamBody::new(frames.boxed()).boxed_unsync());
    response.extensions_mut().insert(gzip::Large);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(format.encoding.media));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    Ok(response)
}

/// Hands out a list frame by frame, and `None` when it is complete.
async fn write(
    mut list: ListWriter,
    first: Bytes,
    to: mpsc::Sender<Option<Bytes>>,
    _permit: Permit,
) {
    let mut frame = Some(first);
    loop {
        let last = frame.is_none();
        match to.send_timeout(frame, LIST_STALL).await {
            Ok(()) if !last => {}
            Ok(()) => return,
            Err(_) => return logging::debug!("a client does not take the list it asked for"),
        }
        frame = match list.frame().await {
            Ok(next) => Some(next).filter(|next| !next.is_empty()),
            Err(status) => return logging::warn!("a list broke off: {status}"),
        };
    }
}

/// Serializes a list frame by frame.
struct ListWriter {
    listing: Listing,
    kind: Kind,
    format: ResponseFormat,
    /// Elements so far.
    written: usize,
    complete: bool,
}

impl ListWriter {
    /// Most lists are short, but a frame after the first is likely to be filled.
    fn buffer(&self) -> Vec<u8> {
        Vec::with_capacity(if self.written == 0 { 0 } else { FRAME_BYTES + FRAME_BYTES / 4 })
    }

    /// The next piece; empty when there is none.
    async fn frame(&mut self) -> Result<Bytes, Status> {
        if self.format.is_protobuf() {
            return Box::pin(self.protobuf_frame()).await;
        }
        let mut text = self.buffer();
        if self.written == 0 && !self.complete {
            self.format.begin_list(&self.kind, &mut text);
        }
        while !self.complete && (self.written == 0 || text.len() < FRAME_BYTES) {
            match self.listing.next_item().await? {
                Some(object) => {
                    self.format.element(&self.kind, object, self.written == 0, &mut text);
                    self.written += 1;
                }
                None => {
                    let end = self.listing.end().expect("the listing is exhausted");
                    self.format.end_list(&self.kind, end, &mut text);
                    self.complete = true;
                }
            }
        }
        Ok(text.into())
    }

    /// In protobuf a list begins with its length, so the items after the first frame are read
    /// twice, at the same revision. The watch cache keeps their encodings in between.
    async fn protobuf_frame(&mut self) -> Result<Bytes, Status> {
        let mut items = self.buffer();
        let first = self.written == 0 && !self.complete;
        while !self.complete && items.len() < FRAME_BYTES {
            match self.listing.next_item().await? {
                Some(item) => encode::list_item(&self.format.protobuf_item(&item), &mut items),
                None => self.complete = true,
            }
            self.written += 1;
        }
        if !first {
            return Ok(items.into());
        }
        let mut rest = self.listing.clone();
        let mut bytes = items.len();
        while let Some(item) = rest.next_item().await? {
            bytes += encode::list_item_bytes(&self.format.protobuf_item(&item));
            tokio::task::consume_budget().await;
        }
        let end = rest.end().expect("the listing is exhausted");
        Ok([self.format.protobuf_head(&self.kind, end, bytes), items].concat().into())
    }
}
