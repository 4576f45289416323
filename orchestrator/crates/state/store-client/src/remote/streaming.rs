//! The bodies of a call of tonic's clients.
//!
//! No task sends the request's body: the caller does, while it waits for the response or reads it.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Fuse};
use futures_util::{FutureExt as _, StreamExt as _};
use h2::{RecvStream, SendStream};
use http::Response;
use http_body::Frame;
use http_body_util::BodyDataStream;
use tonic::Status;
use tonic::body::Body;

use super::link::Link;
use super::{Call, interrupted};

/// Sends `body`, and returns as soon as the response's head has arrived.
pub(super) async fn exchange(call: Call, body: Body) -> Result<Response<Body>, Status> {
    let Call { link, request, mut response } = call;
    let mut upload = send_body(body, request).boxed().fuse();
    let head = poll_fn(|context| match upload.poll_unpin(context) {
        Poll::Ready(Err(status)) => Poll::Ready(Err(status)),
        _ => response.poll_unpin(context).map_err(interrupted),
    })
    .await?;
    Ok(head.map(|stream| Body::new(ResponseBody { stream, upload, link })))
}

/// Fails only if the body does. When the server closes the stream, its response tells why.
async fn send_body(body: Body, mut stream: SendStream<Bytes>) -> Result<(), Status> {
    let mut chunks = pin!(BodyDataStream::new(body).peekable());
    while let Some(chunk) = chunks.next().await {
        // Looking ahead saves a unary call the empty frame that would end its request.
        let is_last = matches!(chunks.as_mut().peek().now_or_never(), Some(None));
        let is_open = stream.send_data(chunk?, is_last).is_ok() && !is_last;
        if !is_open || !wait_for_window(&mut stream).await {
            return Ok(());
        }
    }
    let _ = stream.send_data(Bytes::new(), true);
    Ok(())
}

/// Waits until the server takes more bytes. Returns false if it has closed the stream.
async fn wait_for_window(stream: &mut SendStream<Bytes>) -> bool {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        let granted = poll_fn(|context| stream.poll_capacity(context)).await;
        if !matches!(granted, Some(Ok(_))) {
            return false;
        }
    }
    stream.reserve_capacity(0);
    true
}

struct ResponseBody {
    stream: RecvStream,
    upload: Fuse<BoxFuture<'static, Result<(), Status>>>,
    link: Arc<Link>,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { stream, upload, link } = self.get_mut();
        if let Poll::Ready(Err(status)) = upload.poll_unpin(context) {
            return Poll::Ready(Some(Err(status)));
        }

        if let Some(data) = ready!(link.poll_data(stream, context)).map_err(interrupted)? {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let trailers = ready!(stream.poll_trailers(context)).transpose();
        Poll::Ready(trailers.map(|trailers| trailers.map(Frame::trailers).map_err(interrupted)))
    }
}
