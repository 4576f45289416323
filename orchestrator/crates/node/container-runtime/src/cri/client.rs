//! Calls of the runtime, over one connection that is made again when it breaks.

use std::error::Error as _;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::watch;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use super::messages::{
    Container, ContainerFilter, Id, LabelFilter, ListContainersRequest, ListContainersResponse,
    ListPodSandboxResponse, ListRequest, PodSandbox, Strings,
};
use crate::RuntimeError;
use node_host::grpc::Encoded;

/// Upstream's `--runtime-request-timeout`.
const TIMEOUT: Duration = Duration::from_secs(120);
/// A runtime that takes longer to tell its version counts as hung.
pub(super) const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
const RUNTIME_SERVICE: &str = "RuntimeService";
/// The largest response. containerd returns up to 16 MiB each of a probe's stdout and stderr.
const MESSAGE_BYTES_MAX: usize = 33 << 20;

/// A client of one of CRI's two services. Clones share the connection.
#[derive(Debug, Clone)]
pub(super) struct Client {
    channel: Channel,
    service: &'static str,
    timeout: Duration,
    /// Cleared by the first call that finds the connection broken, and set again by `health`.
    availability: watch::Sender<bool>,
}

#[derive(Debug, thiserror::Error)]
#[error("rpc error: code = {code:?} desc = {message}")]
pub(super) struct CallError {
    pub(super) code: Code,
    message: String,
    /// The connection has failed, so this is no answer of the runtime.
    pub(super) is_disconnected: bool,
}

impl CallError {
    fn new(code: Code, message: impl ToString) -> Self {
        Self { code, message: message.to_string(), is_disconnected: false }
    }

    fn disconnected(cause: impl Display) -> Self {
        let message = format!("the connection to the container runtime failed: {cause}");
        Self { is_disconnected: true, ..Self::new(Code::Unavailable, message) }
    }
}

impl From<CallError> for RuntimeError {
    fn from(error: CallError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<CallError> for String {
    fn from(error: CallError) -> Self {
        error.to_string()
    }
}

impl Client {
    /// A client of the `RuntimeService`, which connects at its first call.
    pub(super) fn new(socket: &Path) -> Self {
        let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display()));
        let channel = endpoint.expect("any text names a Unix socket").connect_lazy();
        Self {
            channel,
            service: RUNTIME_SERVICE,
            timeout: TIMEOUT,
            availability: watch::Sender::new(true),
        }
    }

    pub(super) fn availability(&self) -> watch::Receiver<bool> {
        self.availability.subscribe()
    }

    pub(super) fn is_available(&self) -> bool {
        *self.availability.borrow()
    }

    /// Notifies even if the runtime was available already, since its settings may be new.
    pub(super) fn mark_available(&self) {
        self.availability.send_replace(true);
    }

    pub(super) fn mark_unavailable(&self) {
        self.availability.send_if_modified(|is_available| std::mem::replace(is_available, false));
    }

    /// A client of the `ImageService` on the same connection.
    pub(super) fn of_images(&self) -> Self {
        Self { service: "ImageService", ..self.clone() }
    }

    /// This client with another timeout for each call.
    pub(super) fn within(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    pub(super) fn call<A: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl Message + 'static,
    ) -> BoxFuture<'static, Result<A, CallError>> {
        let decode = |answer: Result<Bytes, CallError>| {
            A::decode(answer?).map_err(|error| CallError::new(Code::Internal, error))
        };
        self.clone().exchange(method, request.encode_to_vec()).map(decode).boxed()
    }

    /// Makes one call, and marks the runtime unavailable if the call shows that it has gone.
    async fn exchange(self, method: &'static str, request: Vec<u8>) -> Result<Bytes, CallError> {
        let mut error = match self.send(method, request).await {
            Err(error) if error.is_disconnected => error,
            answer => return answer,
        };

        // A healthy runtime also resets a call, if its error is too long for a header. One pod's
        // command can cause that, which must not hold up the other pods.
        error.is_disconnected = self.ping().await.is_err();
        Err(error)
    }

    /// Checks that the runtime answers, and marks it unavailable if it is absent or hangs.
    pub(super) async fn ping(&self) -> Result<(), CallError> {
        let client = Self { service: RUNTIME_SERVICE, ..self.within(VERSION_TIMEOUT) };
        client.send("Version", Vec::new()).await.map(drop).inspect_err(|_| self.mark_unavailable())
    }

    /// Makes one call with encoded messages. It is not generic, so tonic's client is compiled once.
    async fn send(&self, method: &'static str, request: Vec<u8>) -> Result<Bytes, CallError> {
        let path = PathAndQuery::try_from(format!("/runtime.v1.{}/{method}", self.service))
            .expect("names of methods fit a path");
        let mut grpc = tonic::client::Grpc::new(self.channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let call = Box::pin(async move {
            grpc.ready().await.map_err(CallError::disconnected)?;
            match grpc.unary(tonic::Request::new(request), path, Encoded).await {
                Ok(response) => Ok(response.into_inner()),
                // Only a status that tonic has made of a transport error has a source.
                Err(status) if status.source().is_some() => {
                    Err(CallError::disconnected(status.message()))
                }
                Err(status) => Err(CallError::new(status.code(), status.message())),
            }
        });

        let answer = tokio::time::timeout(self.timeout, call).await;
        answer.unwrap_or_else(|_| {
            Err(CallError::new(Code::DeadlineExceeded, "context deadline exceeded"))
        })
    }

    /// A call that takes an id and returns nothing.
    pub(super) async fn act(&self, method: &'static str, id: &str) -> Result<(), CallError> {
        self.call(method, Id { id: id.to_owned() }).await
    }

    pub(super) async fn sandboxes(
        &self,
        label_selector: Strings,
    ) -> Result<Vec<PodSandbox>, CallError> {
        let request = ListRequest { filter: LabelFilter { label_selector } };
        Ok(self.call::<ListPodSandboxResponse>("ListPodSandbox", request).await?.items)
    }

    pub(super) async fn containers(
        &self,
        filter: ContainerFilter,
    ) -> Result<Vec<Container>, CallError> {
        let request = ListContainersRequest { filter };
        Ok(self.call::<ListContainersResponse>("ListContainers", request).await?.containers)
    }

    /// Kills and removes a sandbox with its containers.
    pub(super) async fn remove_sandbox(&self, id: &str) -> Result<(), CallError> {
        if_found(self.act("StopPodSandbox", id).await)?;
        if_found(self.act("RemovePodSandbox", id).await).map(drop)
    }
}

/// Turns the error `NotFound` into `None`.
pub(super) fn if_found<T>(answer: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match answer {
        Err(error) if error.code == Code::NotFound => Ok(None),
        answer => answer.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_call_that_cannot_connect_makes_the_runtime_unavailable() {
        let folder = tempfile::tempdir().expect("a directory");
        let client = Client::new(&folder.path().join("absent.sock"));
        assert!(client.is_available());
        let error = client.of_images().act("RemoveImage", "1").await.expect_err("nobody listens");
        assert!(error.is_disconnected && !client.is_available(), "{error}");
        assert!(error.to_string().contains("container runtime"), "{error}");
    }
}
