//! The node's own store of images. It also holds those of `image` volumes, under any runtime.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio_util::io::ReaderStream;
use tonic::async_trait;

use crate::ImageService;
use images::registry::{MasterResponse, Masters};
use images::{Cause, Image, ImageError, ImageStore, Login, Puller, Reference, Sources};
use tasks::run_blocking;

/// Bytes of a layer that are read at once for another node.
const PIECE_BYTES: usize = 256 << 10;
/// How long a pod's worker waits for [`Images::is_still_pushed`].
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The node's image store, and the puller that fills it.
pub struct Images {
    pub store: ImageStore,
    pub(crate) masters: Option<Arc<dyn Masters>>,
    pub(crate) puller: Puller,
    data_dir: PathBuf,
}

impl Images {
    /// Wraps an open store. `masters` serve pushed images, and the layers of other nodes.
    pub fn new(
        store: ImageStore,
        data_dir: PathBuf,
        sources: Sources,
        masters: Option<component_client::Client>,
    ) -> Self {
        let masters = masters.map(|client| Arc::new(ApiServers(client)) as _);
        let puller = Puller::new(store.clone(), sources).with_masters(masters.clone());
        Self { store, masters, puller, data_dir }
    }

    /// Whether the masters confirm that the name of a pushed image leads to this copy.
    #[tasks::boxed]
    pub async fn is_still_pushed(&self, reference: &Reference, image: &Image) -> bool {
        let digest = reference.digest().unwrap_or_else(|| image.digest());
        let path = format!("/v2/{}/manifests/{digest}", reference.repository());
        let ask = async {
            let request = http::Request::head(path).body(Bytes::new()).ok()?;
            Some(self.masters.as_ref()?.send(request).await.ok()?.status())
        };
        tokio::time::timeout(CONFIRMATION_TIMEOUT, ask).await == Ok(Some(http::StatusCode::OK))
    }

    /// Streams a layer that this node keeps for other nodes; `None` if it has no such layer.
    #[tasks::boxed]
    pub async fn shared_layer(&self, name: &str) -> Option<BoxBody<Bytes, io::Error>> {
        let store = self.store.clone();
        let name = name.to_owned();
        let file = run_blocking(move || store.open_shared_layer(&name)).await?;
        let pieces = ReaderStream::with_capacity(tokio::fs::File::from_std(file), PIECE_BYTES);
        Some(StreamBody::new(pieces.map_ok(Frame::data)).boxed())
    }
}

/// Sends the puller's requests to the masters, through the kubelet's API client.
struct ApiServers(component_client::Client);

impl Masters for ApiServers {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<MasterResponse, String>> {
        Box::pin(async {
            let response = self.0.send(request).await.map_err(|status| status.message)?;
            Ok(response.map(|body| body.map_err(io::Error::other).boxed()))
        })
    }
}

#[async_trait]
impl ImageService for Images {
    async fn find(&self, reference: &Reference) -> Result<Option<Image>, String> {
        let store = self.store.clone();
        let reference = reference.clone();
        let find = move || {
            let found = store.find(&reference)?;
            if let Some(image) = &found {
                store.touch(image);
            }
            Ok::<_, ImageError>(found)
        };
        run_blocking(find).await.map_err(|error| error.to_string())
    }

    async fn pull(&self, reference: &Reference, logins: Vec<Login>) -> Result<Image, String> {
        self.puller.pull(reference, logins, Arc::default()).await.map_err(|error| {
            if error.cause() == Cause::Unreachable {
                let push = advice::for_client!("image push NAME -n NAMESPACE");
                let import = self.import_hint();
                format!("{error}; an image of your own needs no registry: `{push}`, or {import}")
            } else {
                error.to_string()
            }
        })
    }

    async fn list(&self) -> Result<BTreeMap<String, Image>, String> {
        let store = self.store.clone();
        run_blocking(move || store.list()).await.map_err(|error| error.to_string())
    }

    async fn remove_unused(&self) -> Result<Vec<String>, String> {
        let store = self.store.clone();
        let removed = run_blocking(move || images::gc::remove_unused(&store)).await;
        removed.map_err(|error| error.to_string())
    }

    fn folder(&self) -> PathBuf {
        self.data_dir.join("images")
    }

    fn import_hint(&self) -> String {
        advice::elsewhere!("image import --data-dir {} FILE", self.data_dir.display())
    }
}
