//! Lists over HTTP: objects are written as they come from the store.
//!
//! A list in memory takes many times the room of its text, and a client may ask for one of any
//! length. So it is never whole in memory: what fits one frame is answered at once, and of a longer
//! list a task writes one frame after another, as fast as the client takes them. A client that takes
//! none for [`LIST_STALL`] is cut off, as is one whose list cannot be completed, so that nobody takes half
//! a list for a whole one.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::dispatch::{Ask, Server};
use super::options;
use super::pools::Share;
use super::present::{self, Shape};
use super::respond::{self, Body};
use api::limits::LIST_STALL;
use api::{Kind, Status};
use registry::Listing;
use registry::protobuf::encode;

/// A frame is full at so many bytes.
const FRAME_BYTES: usize = 64 << 10;

/// Answers a collection in the form that `shape` says.
pub(crate) async fn answer(
    server: &Server,
    kind: &Kind,
    ask: &Ask,
    shape: Shape,
) -> Result<Response<Body>, Status> {
    let options = options::list(kind, &ask.query)?;
    let namespace = ask.target.namespace.as_deref().filter(|_| kind.namespaced);
    let listing = server.registry.listing(kind, namespace, &options).await?;
    let mut list = Text { listing, kind: kind.clone(), shape, written: 0, complete: false };
    let first = list.frame().await?;
    if list.complete {
        return Ok(respond::bytes(StatusCode::OK, shape.spelling.media, first));
    }
    // Only long lists wait for those whose clients are slow.
    let turn = server.pools.list().await;
    let (to, frames) = mpsc::channel(1);
    let mut writer = JoinSet::new();
    writer.spawn(write(list, first, to, turn));
    let frames = futures_util::stream::unfold(Some((frames, writer)), |state| async {
        let (mut frames, writer) = state?;
        match frames.recv().await {
            Some(Some(frame)) => Some((Ok(Frame::data(frame)), Some((frames, writer)))),
            Some(None) => None,
            None => Some((Err(io::Error::other("the list could not be completed")), None)),
        }
    });
    let mut response = Response::new(StreamBody::new(frames.boxed()).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(shape.spelling.media));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    Ok(response)
}

/// Hands out a list frame by frame, and `None` when it is complete.
async fn write(mut list: Text, first: Bytes, to: mpsc::Sender<Option<Bytes>>, _turn: Share) {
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

/// A list on its way to its text.
struct Text {
    listing: Listing,
    kind: Kind,
    shape: Shape,
    /// Elements so far.
    written: usize,
    complete: bool,
}

impl Text {
    /// Most lists are short, but a frame after the first is likely to be filled.
    fn buffer(&self) -> Vec<u8> {
        Vec::with_capacity(if self.written == 0 { 0 } else { FRAME_BYTES + FRAME_BYTES / 4 })
    }

    /// The next piece; empty when there is none.
    async fn frame(&mut self) -> Result<Bytes, Status> {
        if self.shape.is_protobuf() {
            return Box::pin(self.protobuf_frame()).await;
        }
        let mut text = self.buffer();
        if self.written == 0 && !self.complete {
            self.shape.begin_list(&self.kind, &mut text);
        }
        while !self.complete && (self.written == 0 || text.len() < FRAME_BYTES) {
            match self.listing.next_item().await? {
                Some(object) => {
                    self.shape.element(&self.kind, object, self.written == 0, &mut text);
                    self.written += 1;
                }
                None => {
                    let end = self.listing.end().expect("told after the last object");
                    self.shape.end_list(&self.kind, end, &mut text);
                    self.complete = true;
                }
            }
        }
        Ok(text.into())
    }

    /// In protobuf a list begins with its length. What does not fit the first frame is therefore read
    /// twice, at the same revision.
    async fn protobuf_frame(&mut self) -> Result<Bytes, Status> {
        let (mut items, first) = (self.buffer(), self.written == 0 && !self.complete);
        while !self.complete && items.len() < FRAME_BYTES {
            match self.listing.next_item().await? {
                Some(item) => encode::list_item(&item.protobuf(), &mut items),
                None => self.complete = true,
            }
            self.written += 1;
        }
        if !first {
            return Ok(items.into());
        }
        let (mut rest, mut bytes) = (self.listing.clone(), items.len());
        while let Some(item) = rest.next_item().await? {
            bytes += encode::list_item_bytes(&item.protobuf());
            tokio::task::consume_budget().await;
        }
        let metadata = present::list_metadata(rest.end().expect("told after the last object"));
        Ok([encode::list_head(&self.kind, &metadata, bytes), items].concat().into())
    }
}
