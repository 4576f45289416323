//! The probing page of a peer port, which etcd has too: it shows who listens there, and its clock.

use bytes::Bytes;
use http::{Request, Response, header::HOST};
use http_body_util::{BodyExt as _, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use store_config::Url;

use super::Dialer;

const PROBING_PAGE_BYTES_MAX: usize = 4096;

impl Dialer {
    /// Fetches the page on a new connection. The caller limits the time.
    pub(super) async fn get_probing_page(&self, url: &Url) -> Option<Response<Bytes>> {
        Box::pin(self.get(url)).await
    }

    async fn get(&self, url: &Url) -> Option<Response<Bytes>> {
        let request =
            Request::get("/raft/probing").header(HOST, "peer").body(String::new()).ok()?;
        let stream = TokioIo::new(self.dial(url, "http/1.1").await.ok()?);
        let (mut sender, connection) = http1::handshake(stream).await.ok()?;
        let response = sender.send_request(request);
        let received = async {
            let (head, body) = response.await.ok()?.into_parts();
            let body = Limited::new(body, PROBING_PAGE_BYTES_MAX).collect().await.ok()?;
            Some(Response::from_parts(head, body.to_bytes()))
        };
        tokio::select! {
            biased;
            received = received => received,
            Err(_) = connection => None,
        }
    }
}
