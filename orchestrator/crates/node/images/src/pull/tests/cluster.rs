//! Pulls of a node whose masters this file plays: pushed images, and the layers of other nodes.

use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, StreamBody};

use super::*;
use crate::registry::MasterResponse;

/// What becomes of a layer on its way from another node.
#[derive(Clone, Copy, PartialEq)]
enum Link {
    Good,
    Garbling,
    /// It brings the first 100,000 bytes.
    Stalling,
}

struct MockMasters {
    /// Pushed content, by path.
    content: BTreeMap<String, Vec<u8>>,
    /// The store of another node, if the cluster has one.
    peer: Option<(ImageStore, Link)>,
    requests: Mutex<Vec<String>>,
}

impl MockMasters {
    fn layer_of_peer(&self, name: &str) -> Option<Vec<u8>> {
        let (store, link) = self.peer.as_ref()?;
        let mut bytes = Vec::new();
        io::copy(&mut store.open_shared_layer(name)?, &mut bytes).expect("is readable");
        match link {
            Link::Good => {}
            Link::Garbling => bytes[200_000] ^= 1,
            Link::Stalling => bytes.truncate(100_000),
        }
        Some(bytes)
    }
}

impl Masters for MockMasters {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<MasterResponse, String>> {
        let path = request.uri().path();
        self.requests.lock().push(path.to_owned());
        let content = match path.strip_prefix("/v2/_layers/") {
            Some(name) => self.layer_of_peer(name),
            None => self.content.get(path).cloned(),
        };
        let head = http::Response::builder()
            .status(if content.is_some() { 200 } else { 404 })
            .header("orchestrator-has-peers", self.peer.is_some().to_string());
        let body = Full::new(Bytes::from(content.unwrap_or_default())).map_err(io::Error::other);
        let body = match self.peer {
            Some((_, Link::Stalling)) => {
                let frames = http_body_util::BodyStream::new(body);
                http_body_util::BodyExt::boxed(StreamBody::new(
                    frames.chain(futures_util::stream::pending()),
                ))
            }
            _ => body.boxed(),
        };
        Box::pin(std::future::ready(Ok(head.body(body).expect("the head is valid"))))
    }
}

struct Node {
    puller: Puller,
    masters: Arc<MockMasters>,
    _dir: tempfile::TempDir,
}

impl Node {
    fn new(content: BTreeMap<String, Vec<u8>>, peer: Option<(ImageStore, Link)>) -> Self {
        let (dir, puller) = puller();
        let masters = Arc::new(MockMasters { content, peer, requests: Mutex::default() });
        Self { puller: puller.with_masters(Some(Arc::clone(&masters) as _)), masters, _dir: dir }
    }

    /// A node of a cluster whose other node has nothing.
    fn first() -> Self {
        Self::new(BTreeMap::new(), Some((ImageStore::existing("/nonexistent"), Link::Good)))
    }

    fn beside(other: &Self, link: Link) -> Self {
        Self::new(BTreeMap::new(), Some((other.puller.store.clone(), link)))
    }

    fn shared_layers(&self) -> usize {
        std::fs::read_dir(self.puller.store.root().join("shared")).expect("is there").count()
    }

    /// Pulls, and returns the number of layers that the registry was asked for.
    async fn pull(&self, registry: &Registry, password: &str) -> usize {
        let before = registry.requests("/blobs/");
        let credential = Credential::Basic { username: "me".into(), password: password.into() };
        let logins = vec![Login { credential, private: true }];
        self.puller.pull(&registry.reference(), logins, Arc::default()).await.expect("is pulled");
        // One blob is the configuration.
        registry.requests("/blobs/") - before - 1
    }
}

#[tokio::test]
async fn a_layer_comes_from_a_node_that_has_pulled_it_with_the_same_credential() {
    let registry = Registry::start(|mock| drop(image(mock))).await;
    let (alone, first) = (Node::new(BTreeMap::new(), None), Node::first());
    assert_eq!((alone.pull(&registry, "a").await, alone.shared_layers()), (2, 0));
    assert_eq!((first.pull(&registry, "a").await, first.shared_layers()), (2, 2));
    assert_eq!(Node::beside(&first, Link::Good).pull(&registry, "a").await, 0);
    assert_eq!(Node::beside(&first, Link::Good).pull(&registry, "b").await, 2);
    first.puller.store.remove(&registry.reference().to_string()).expect("is unused");
    assert_eq!(first.shared_layers(), 0, "they go with their image");
}

#[tokio::test]
async fn the_registry_makes_up_for_a_wrong_or_silent_node() {
    let registry = Registry::start(|mock| drop(image(mock))).await;
    let first = Node::first();
    first.pull(&registry, "a").await;
    assert_eq!(Node::beside(&first, Link::Garbling).pull(&registry, "a").await, 2);
    assert_eq!(Node::beside(&first, Link::Stalling).pull(&registry, "a").await, 2);
    assert_eq!(registry.requests("bytes=100000-"), 2, "what has come is not fetched again");
}

/// Three images that name one layer, for which `b/guess` has a wrong blob; and the right blob.
fn images_of_one_layer() -> (BTreeMap<String, Vec<u8>>, Vec<u8>) {
    let ((secret, diff_id), (other, _)) = (layer("secret"), layer("other"));
    let config = json!({"rootfs": {"diff_ids": [diff_id]}}).to_string().into_bytes();
    let mut content = BTreeMap::new();
    for (repository, packed) in [("a/shop", &secret), ("a/copy", &secret), ("b/guess", &other)] {
        let [config, layer] = [&config, packed].map(|bytes| {
            content.insert(format!("/v2/{repository}/blobs/{}", digest_of(bytes)), bytes.clone());
            json!({"digest": digest_of(bytes), "size": bytes.len()})
        });
        let manifest = json!({"config": config, "layers": [layer]}).to_string();
        content.insert(format!("/v2/{repository}/manifests/1"), manifest.into_bytes());
    }
    (content, secret)
}

#[tokio::test]
async fn a_layer_of_a_pull_secret_is_not_had_by_naming_its_diff_id() {
    let (content, secret) = images_of_one_layer();
    let registry = Registry::start(|mock| mock.content = content).await;
    let (_dir, puller) = puller();
    let pull = |repository: &str, token: Option<&str>| {
        let name = Reference::parse(&format!("{}/{repository}:1", registry.host)).expect("a name");
        let login =
            token.map(|it| Login { credential: Credential::Identity(it.into()), private: true });
        puller.pull(&name, Vec::from_iter(login), Arc::default())
    };

    pull("a/shop", Some("a")).await.expect("is pulled");
    pull("a/copy", Some("a")).await.expect("is pulled");
    assert_eq!(registry.requests(&digest_of(&secret)), 1);
    for token in [None, Some("b")] {
        let error = pull("b/guess", token).await.expect_err("its blob is another layer");
        assert!(error.to_string().contains("has diff id"), "{error}");
    }
}

#[tokio::test]
async fn a_pushed_layer_is_not_had_by_naming_its_diff_id() {
    let (content, secret) = images_of_one_layer();
    let registry = Registry::start(|mock| mock.content = content.clone()).await;
    let node = Node::new(content, None);
    let pull = |host: &str, repository: &str| {
        let name = Reference::parse(&format!("{host}/{repository}:1")).expect("a name");
        node.puller.pull(&name, Vec::new(), Arc::default())
    };
    pull(pushed::REGISTRY, "a/shop").await.expect("is pulled");
    pull(pushed::REGISTRY, "a/copy").await.expect("is pulled");
    let downloads = node.masters.requests.lock().clone();
    assert_eq!(downloads.iter().filter(|path| path.ends_with(&digest_of(&secret))).count(), 1);
    for host in [pushed::REGISTRY, &registry.host] {
        let error = pull(host, "b/guess").await.expect_err("its blob is another layer");
        assert!(error.to_string().contains("has diff id"), "{error}");
    }
}
