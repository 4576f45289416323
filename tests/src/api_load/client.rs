//! A client of the Kubernetes API that checks status codes and decodes next to nothing.

use std::collections::VecDeque;
use std::io::BufRead as _;
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Method, Request};
use tests::load::endpoint::Endpoint;
use tests::load::failure::Failure;

pub(super) const JSON: &str = "application/json";
pub(super) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// Frames of a watch that are kept, to find the revision of its last event in.
const TAIL_FRAMES: usize = 8;

/// One HTTP/2 connection, which its clones share.
#[derive(Clone)]
pub(super) struct Client {
    sender: SendRequest<Bytes>,
    authority: Arc<str>,
    bearer: Arc<str>,
    /// The media type that it asks for.
    pub(super) accept: &'static str,
}

impl Client {
    /// Connects with the windows and the frame size of Go's client.
    pub(super) async fn connect(endpoint: &Endpoint, token: &str) -> Result<Self, Failure> {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(4 << 20).initial_connection_window_size(1 << 30);
        builder.max_frame_size(1 << 20);
        let (sender, connection) =
            builder.handshake(endpoint.connect().await?).await.map_err(broken)?;
        // Ends when the last clone and the last stream are dropped.
        tokio::spawn(connection);
        let (authority, bearer) = (endpoint.authority().into(), format!("Bearer {token}").into());
        Ok(Self { sender, authority, bearer, accept: JSON })
    }

    /// Sends a request; any answer but a success is a failure.
    async fn open(&self, method: Method, path: &str, body: String) -> Result<RecvStream, Failure> {
        let media = if method == Method::PATCH { "application/merge-patch+json" } else { JSON };
        let head = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.authority))
            .header(AUTHORIZATION, &*self.bearer)
            .header(ACCEPT, self.accept)
            .header(CONTENT_TYPE, media)
            .header(USER_AGENT, "load");
        let mut sender = self.sender.clone().ready().await.map_err(broken)?;
        let (answer, mut upload) =
            sender.send_request(head.body(()).map_err(broken)?, body.is_empty()).map_err(broken)?;
        if !body.is_empty() {
            upload.send_data(body.into(), true).map_err(broken)?;
        }
        let (head, stream) = answer.await.map_err(broken)?.into_parts();
        if !head.status.is_success() {
            return Err(Failure::Refused(format!("{path}: {}", text(stream).await?)));
        }
        Ok(stream)
    }

    /// Reads an answer to its end, and returns its length.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<usize, Failure> {
        let (mut stream, mut bytes) = (self.open(method, path, body).await?, 0);
        while let Some(frame) = next_frame(&mut stream).await? {
            bytes += frame.len();
        }
        Ok(bytes)
    }

    /// The same connection, as the default service account of a namespace.
    pub(super) async fn as_account_of(&self, namespace: &str) -> Result<Self, Failure> {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/default/token");
        let answer = text(self.open(Method::POST, &path, "{}".into()).await?).await?;
        let answer: serde_json::Value = serde_json::from_str(&answer).map_err(broken)?;
        let token = answer["status"]["token"].as_str().unwrap_or_default();
        Ok(Self { bearer: format!("Bearer {token}").into(), ..self.clone() })
    }

    /// The current revision of a collection.
    pub(super) async fn revision(&self, path: &str) -> Result<String, Failure> {
        let empty = format!("{path}?labelSelector=absent");
        last_revision(&text(self.open(Method::GET, &empty, String::new()).await?).await?)
    }

    pub(super) async fn watch(&self, path: &str, revision: &str) -> Result<RecvStream, Failure> {
        let path = format!("{path}?watch=true&resourceVersion={revision}");
        self.open(Method::GET, &path, String::new()).await
    }

    /// Reads `count` events. A watch that the server ends is resumed, as an informer would.
    pub(super) async fn events(
        &self,
        path: &str,
        watch: &mut RecvStream,
        count: usize,
    ) -> Result<(), Failure> {
        let (mut seen, mut tail) = (0, VecDeque::<Bytes>::new());
        while seen < count {
            let Some(frame) = next_frame(watch).await? else {
                let tail: Vec<u8> = tail.drain(..).flatten().collect();
                *watch = self.watch(path, &last_revision(&String::from_utf8_lossy(&tail))?).await?;
                continue;
            };
            let mut rest = &frame[..];
            while rest.skip_until(b'\n')? > 0 {
                seen += usize::from(!rest.is_empty() || frame.ends_with(b"\n"));
            }
            tail.push_back(frame);
            if tail.len() > TAIL_FRAMES {
                tail.pop_front();
            }
        }
        Ok(())
    }
}

fn last_revision(json: &str) -> Result<String, Failure> {
    let after = json.rsplit_once(r#""resourceVersion":""#);
    let found = after.and_then(|(_, rest)| Some(rest.split_once('"')?.0.to_owned()));
    found.ok_or_else(|| Failure::Wrong(format!("no resourceVersion in {json}")))
}

async fn next_frame(stream: &mut RecvStream) -> Result<Option<Bytes>, Failure> {
    let frame = stream.data().await.transpose().map_err(broken)?;
    stream.flow_control().release_capacity(frame.as_ref().map_or(0, Bytes::len)).map_err(broken)?;
    Ok(frame)
}

async fn text(mut stream: RecvStream) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    while let Some(frame) = next_frame(&mut stream).await? {
        bytes.extend_from_slice(&frame);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn broken(error: impl std::error::Error + Send + Sync + 'static) -> Failure {
    std::io::Error::other(error).into()
}
