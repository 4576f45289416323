//! Passes a layer of another registry from a node that has pulled it to a node that needs it.
//!
//! The bytes go through the master, which reaches every kubelet, also behind NAT. The master only
//! checks that the node has a pod with an image of that repository. The layer's name proves the rest:
//! it is derived from the credential that the layer was pulled with (`images::shared`).
//!
//! Every refusal is quick, since the node then downloads from the registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::select_ok;
use http::header::CONTENT_TYPE;
use http::{HeaderName, Response, StatusCode};
use rand::seq::IteratorRandom as _;
use tokio::sync::{Mutex, Semaphore};

use api::Object;
use api::kinds::NODE;
use object_model::image_name::Reference;
use object_model::image_name::resolution::pod_images;
use registry::ListOptions;

use crate::blobs::OCTET_STREAM;
use crate::respond::{self, Body, Error, Reply};
use crate::{Call, ImageRegistry};

/// Tells a node that there are others, for which it is to keep the layer.
const HAS_PEERS: HeaderName = HeaderName::from_static("orchestrator-has-peers");
/// Layers that one master passes on at once. The cluster's API needs its link too.
const RELAYS_MAX: usize = 8;
/// Nodes that are asked for one layer, and the time that they have to answer.
const ASKED_MAX: usize = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Nodes that are remembered for one repository.
const HOLDERS_MAX: usize = 32;
/// The list of holders is used for so many times as long as it took to make.
const REUSE_PER_READ: u32 = 20;

pub(crate) struct SharedLayers {
    holders: Mutex<Option<(Holders, Instant)>>,
    relays: Arc<Semaphore>,
}

impl Default for SharedLayers {
    fn default() -> Self {
        Self { holders: Mutex::default(), relays: Arc::new(Semaphore::new(RELAYS_MAX)) }
    }
}

/// What the Nodes' statuses say.
#[derive(Debug, Default)]
struct Holders {
    nodes: usize,
    /// The ready nodes that have an image of each repository.
    by_repository: BTreeMap<String, Vec<String>>,
}

impl Holders {
    fn add(&mut self, node: &Object) {
        self.nodes += 1;
        if node.condition("Ready").is_none_or(|ready| ready["status"] != "True") {
            return;
        }
        let names =
            node.items("/status/images").iter().filter_map(|image| image["names"].as_array());
        for image in names.flatten().filter_map(|name| Reference::parse(name.as_str()?).ok()) {
            let holders = self.by_repository.entry(image.name()).or_default();
            if holders.len() < HOLDERS_MAX && holders.last().is_none_or(|last| last != node.name())
            {
                holders.push(node.name().to_owned());
            }
        }
    }
}

impl ImageRegistry {
    /// `GET _layers/NAME?image=REPOSITORY`
    #[tasks::boxed]
    pub(crate) async fn share_layer(
        &self,
        call: &Call<'_>,
        name: &str,
    ) -> Result<Response<Body>, Error> {
        let node = call.user.node().ok_or_else(|| Error::denied("this path is for nodes alone"))?;
        let repository = call.parameter("image").unwrap_or_default();
        let (has_peers, holders) = self.holders(&repository, node).await?;
        let reply = |status| Reply::new(status).header(HAS_PEERS, has_peers);
        let turn = Arc::clone(&self.shared_layers.relays).try_acquire_owned();
        let (Ok(turn), false) = (turn, holders.is_empty()) else {
            return Ok(reply(StatusCode::NOT_FOUND).empty());
        };
        let pods = self.pods_on(node, None).await?;
        let mut images =
            pods.iter().flat_map(pod_images).flat_map(|image| Reference::parse(image.resolved));
        if !images.any(|image| image.name() == repository) {
            return Err(Error::denied("no pod of this node has that image"));
        }
        drop(images);
        let path = format!("/imageLayers/{name}");
        let asked = Vec::from_iter(
            holders.iter().map(|holder| call.server.get_from_kubelet(holder, &path)),
        );
        Ok(match tokio::time::timeout(ANSWER_TIMEOUT, select_ok(asked)).await {
            Ok(Ok((body, _))) => respond::holding(
                reply(StatusCode::OK).header(CONTENT_TYPE, OCTET_STREAM).body(body),
                turn,
            ),
            Ok(Err(_)) => reply(StatusCode::NOT_FOUND).empty(),
            Err(_) => reply(StatusCode::GATEWAY_TIMEOUT).empty(),
        })
    }

    /// Whether the cluster has several nodes, and some other than `node` that have the repository.
    async fn holders(&self, repository: &str, node: &str) -> Result<(bool, Vec<String>), Error> {
        let mut known = self.shared_layers.holders.lock().await;
        if known.as_ref().is_none_or(|(_, until)| Instant::now() >= *until) {
            let began = Instant::now();
            let mut holders = Holders::default();
            let cached = ListOptions { cached: true, ..ListOptions::default() };
            let mut listing = self.objects.listing(&NODE, None, &cached).await?;
            while let Some(node) = listing.next().await? {
                holders.add(&node);
            }
            *known = Some((holders, Instant::now() + began.elapsed() * REUSE_PER_READ));
        }
        let (holders, _) = known.as_ref().expect("it was just made");
        let others = holders.by_repository.get(repository).into_iter().flatten();
        let others = others.filter(|holder| *holder != node).cloned();
        Ok((holders.nodes > 1, others.sample(&mut rand::rng(), ASKED_MAX)))
    }
}
