//! Plain HTTP requests to a peer port, for the routes beside the peer protocol.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, header::HOST};
use http_body_util::{BodyExt as _, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use super::Dialer;
use crate::config::Url;

const PROBING_PAGE_BYTES_MAX: usize = 4096;

impl Dialer {
    /// The page with a server's clock, which etcd has too. The caller limits the time.
    pub(super) async fn get_probing_page(&self, url: &Url) -> Option<Response<Bytes>> {
        Box::pin(self.get(url, "/raft/probing", HeaderMap::new(), PROBING_PAGE_BYTES_MAX)).await
    }

    /// Sends a GET on a new connection. `None` without a whole response of at most `body_bytes_max`.
    /// The caller limits the time.
    pub(super) async fn get(
        &self,
        url: &Url,
        path: &str,
        mut headers: HeaderMap,
        body_bytes_max: usize,
    ) -> Option<Response<Bytes>> {
        let mut request = Request::get(path).body(String::new()).ok()?;
        headers.insert(HOST, HeaderValue::from_static("peer"));
        *request.headers_mut() = headers;

        let stream = TokioIo::new(self.dial(url, "http/1.1").await.ok()?);
        let (mut sender, connection) = http1::handshake(stream).await.ok()?;
        let response = sender.send_request(request);
        let received = async {
            let (head, body) = response.await.ok()?.into_parts();
            let body = Limited::new(body, body_bytes_max).collect().await.ok()?;
            Some(Response::from_parts(head, body.to_bytes()))
        };
        tokio::select! {
            biased;
            received = received => received,
            Err(_) = connection => None,
        }
    }
}
