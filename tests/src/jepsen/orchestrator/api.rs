//! A client of the Kubernetes API that never repeats a request, and shares no code with the product.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, Response};
use serde_json::Value;
use tokio::time::timeout;

use super::history::{Pod, Revision};
use crate::load::endpoint::Endpoint;

/// After this long a request counts as unanswered, and a silent watch as broken.
pub const TIMEOUT: Duration = Duration::from_secs(3);
pub const PODS: &str = "/api/v1/namespaces/default/pods";
pub const LISTS: &str = "/api/v1/namespaces/default/configmaps";

/// A client of one master. After a failure it goes on at the next, if it is `roaming`.
pub struct Client {
    masters: Endpoint,
    token: String,
    master: usize,
    roaming: bool,
    sender: Option<SendRequest<Bytes>>,
}

impl Client {
    pub fn new(masters: &Endpoint, token: &str, master: usize, roaming: bool) -> Self {
        Self { masters: masters.clone(), token: token.to_owned(), master, roaming, sender: None }
    }

    /// The status code and the body; none if there was no answer in time.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Option<(u16, Value)> {
        let call = async {
            let (head, mut stream) = self.send(method, path, body).await.ok()?.into_parts();
            let mut bytes = Vec::new();
            while read(&mut stream, &mut bytes).await.ok()? {}
            Some((head.status.as_u16(), serde_json::from_slice(&bytes).ok()?))
        };
        let answer = timeout(TIMEOUT, call).await.ok().flatten();
        if answer.as_ref().is_none_or(|(code, _)| *code >= 500) {
            self.hang_up();
        }
        answer
    }

    /// The body of a GET that succeeds.
    pub async fn get(&mut self, path: &str) -> Option<Value> {
        self.call(Method::GET, path, None).await.filter(|(code, _)| *code == 200).map(|it| it.1)
    }

    /// Opens a watch.
    pub async fn watch(&mut self, path: &str, after: Revision) -> Option<RecvStream> {
        let path = format!("{path}?watch=true&resourceVersion={after}");
        let response = timeout(TIMEOUT, self.send(Method::GET, &path, None)).await.ok()?.ok()?;
        response.status().is_success().then(|| response.into_body())
    }

    /// Gives the connection up.
    pub fn hang_up(&mut self) {
        self.sender = None;
        self.master += usize::from(self.roaming);
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response<RecvStream>, Box<dyn Error>> {
        let master = self.masters.member(self.master);
        let sender = match &self.sender {
            Some(sender) => sender.clone(),
            None => {
                let (sender, connection) = h2::client::handshake(master.connect().await?).await?;
                // Ends when the sender and its last stream are dropped.
                tokio::spawn(connection);
                self.sender.insert(sender).clone()
            }
        };
        let media = if method == Method::PATCH { "merge-patch+json" } else { "json" };
        let head = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", master.authority()))
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(CONTENT_TYPE, format!("application/{media}"));
        let (answer, mut upload) =
            sender.ready().await?.send_request(head.body(())?, body.is_none())?;
        if let Some(body) = body {
            upload.send_data(body.to_string().into(), true)?;
        }
        Ok(answer.await?)
    }
}

/// Adds the next frame to `bytes`; false at the end of the stream.
pub async fn read(stream: &mut RecvStream, bytes: &mut Vec<u8>) -> Result<bool, h2::Error> {
    let Some(frame) = stream.data().await.transpose()? else { return Ok(false) };
    stream.flow_control().release_capacity(frame.len())?;
    bytes.extend_from_slice(&frame);
    Ok(true)
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

pub fn name(object: &Value) -> String {
    text(&object["metadata"]["name"])
}

/// 0 for anything but an object or a list.
pub fn revision(object: &Value) -> Revision {
    text(&object["metadata"]["resourceVersion"]).parse().unwrap_or(0)
}

/// Whether a Pod or a Node is Ready.
pub fn is_ready(object: &Value) -> bool {
    true_condition(object, "Ready").is_some()
}

fn true_condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    let mut conditions = object["status"]["conditions"].as_array()?.iter();
    conditions.find(|condition| condition["type"] == kind && condition["status"] == "True")
}

pub fn pod(object: &Value) -> Pod {
    Pod {
        uid: text(&object["metadata"]["uid"]),
        app: text(&object["metadata"]["labels"]["app"]),
        node: object["spec"]["nodeName"].as_str().map(str::to_owned),
        is_ready: is_ready(object),
        is_deleted: !object["metadata"]["deletionTimestamp"].is_null(),
        disruption: true_condition(object, "DisruptionTarget").map(|it| text(&it["reason"])),
    }
}
