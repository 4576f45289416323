//! Requests to the cluster's registry.

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use http::header::LOCATION;
use http::{Request, Response, StatusCode, request};
use serde_json::Value;

use user_client::{Body, Client, Options};

/// Bytes of a blob in one request. It exceeds the largest manifest.
pub(crate) const CHUNK_BYTES: usize = 5 << 20;

/// The registry of the cluster that the user's kubeconfig names.
#[derive(Clone)]
pub(crate) struct Registry {
    pub(crate) client: Client,
}

impl Registry {
    /// Fails unless the cluster has a registry and knows the user.
    pub(crate) async fn connect(options: &Options) -> anyhow::Result<Self> {
        let registry = Self { client: Client::connect(options).await? };
        let response = registry.send(Request::get("/v2/"), Bytes::new()).await?;
        let server = registry.client.server();
        ensure!(
            response.status() != StatusCode::UNAUTHORIZED,
            "{server} does not accept the credentials of context {:?}",
            registry.client.context()
        );
        ensure!(
            response.status().is_server_error()
                || response.headers().contains_key("docker-distribution-api-version"),
            "{server} takes no images: it is not an orchestrator, or one of an earlier release"
        );
        registry.check(response).await?;
        Ok(registry)
    }

    pub(crate) fn namespace(&self) -> &str {
        self.client.namespace()
    }

    /// The path of a repository in the user's namespace.
    pub(crate) fn path(&self, repository: &str) -> String {
        format!("/v2/{}/{repository}", self.namespace())
    }

    /// The response, whatever its status.
    pub(crate) async fn send(
        &self,
        request: request::Builder,
        body: Bytes,
    ) -> anyhow::Result<Response<Body>> {
        Ok(self.client.send(request.body(body)?).await?)
    }

    /// A successful response.
    pub(crate) async fn call(
        &self,
        request: request::Builder,
        body: Bytes,
    ) -> anyhow::Result<Response<Body>> {
        self.check(self.send(request, body).await?).await
    }

    async fn check(&self, response: Response<Body>) -> anyhow::Result<Response<Body>> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let body = self.client.collect(response.into_body()).await?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        match body["errors"][0]["message"].as_str().or_else(|| body["message"].as_str()) {
            Some(message) => bail!("{message}"),
            None => bail!("the cluster's registry answers {status}"),
        }
    }
}

/// Where an upload goes on.
pub(crate) fn location(response: &Response<Body>) -> anyhow::Result<String> {
    let location = response.headers().get(LOCATION).and_then(|header| header.to_str().ok());
    location.map(str::to_owned).context("the cluster's registry does not say where to upload")
}
