//! Copies of content on the other masters.
//!
//! A master is never sent content: it is asked to *hold* some blobs. It pins them, fetches those that
//! it lacks from whichever master has them, and answers within seconds whether it has all. A push
//! asks all masters, round after round, until a majority says yes in one round. So the pins of that
//! majority are fresh when the record is written, however long the copies have taken.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use http::header::RANGE;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, timeout};

use crate::digest::{Blob, Digest};
use crate::limits::REPLICATION_TIMEOUT;
use crate::respond::{Body, Error, Reply};
use crate::route::{MasterTarget, requested_range};
use crate::{Call, ImageRegistry, PeerTls, disk};
use api::user::MASTERS;
use component_client::{Client, read_body};
use join::version::PUSHED_IMAGES;
use registry::key;
use store_client::Txn;

/// How long a master waits for its copies before it answers that they are under way.
const HOLD_WAIT: Duration = Duration::from_millis(1500);
/// How long another master may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Blobs that this master fetches at once, and that may wait for that.
const FETCHES_AT_ONCE: usize = 16;
const FETCHES_MAX: usize = 4096;
/// Bytes of a request to hold blobs, and of its answer.
const MESSAGE_BYTES_MAX: usize = 512 << 10;
/// The code of the error for content that no running master has.
const LOST: &str = "BLOB_UNKNOWN";

/// Ends with the outcome of a fetch.
type Fetch = watch::Receiver<Option<Result<(), Error>>>;

/// This master's connections to the others, and its fetches from them.
pub(crate) struct Replicas {
    tls: PeerTls,
    /// By address.
    clients: Mutex<BTreeMap<String, Client>>,
    fetches: Mutex<BTreeMap<Digest, Fetch>>,
    fetching: Semaphore,
    /// Notified when a request finds that this master lacks content.
    pub(crate) is_behind: Notify,
}

impl Replicas {
    pub(crate) fn new(tls: PeerTls) -> Self {
        Self {
            tls,
            clients: Mutex::default(),
            fetches: Mutex::default(),
            fetching: Semaphore::new(FETCHES_AT_ONCE),
            is_behind: Notify::new(),
        }
    }
}

/// Another master of the cluster.
struct Peer {
    name: String,
    /// `None` unless its API server runs.
    client: Option<Client>,
}

impl Peer {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Incoming>, Error> {
        let client = self.client.as_ref().ok_or_else(|| Error::unavailable("it is not running"))?;
        let response = timeout(ANSWER_TIMEOUT, client.send(request)).await;
        Ok(response.map_err(|_| Error::unavailable("it does not answer"))??)
    }

    async fn hold(&self, blobs: Bytes) -> Result<bool, Error> {
        let request = Request::post("/v2/_masters/blobs").body(blobs).expect("the path is valid");
        let (head, body) = self.send(request).await?.into_parts();
        if head.status.is_success() {
            return Ok(head.status == StatusCode::OK);
        }
        let body = read_body(body, MESSAGE_BYTES_MAX).await.unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = body["errors"][0]["message"].as_str();
        Err(Error::unavailable(reason.map_or_else(|| head.status.to_string(), str::to_owned)))
    }
}

impl ImageRegistry {
    /// An older master would create pods that look for a pushed name in a public registry.
    #[tasks::boxed]
    pub(crate) async fn require_capable_masters(&self) -> Result<(), Error> {
        let versions = join::version::of_masters(self.objects.store()).await?;
        match versions.iter().find(|(_, version)| !version.features.contains(PUSHED_IMAGES)) {
            None => Ok(()),
            Some((name, version)) => Err(Error::denied(format!(
                "master {name} has version {version}, which takes no images: upgrade all masters"
            ))),
        }
    }

    /// All other masters, also those that are away.
    #[tasks::boxed]
    async fn peers(&self) -> Result<Vec<Peer>, Error> {
        let bindings = store_client::Range::prefix(key::master_binding(""));
        let both = Txn::new().read(&bindings).read(&store_client::Range::prefix(key::API_SERVERS));
        let found = self.objects.store().txn(both).await?.reads;
        let [bindings, servers] = &found[..] else { unreachable!("two ranges were read") };
        let address = |name: &str| {
            let prefix = key::api_server(&format!("{name}:"));
            let own = servers.iter().filter(|server| server.key.starts_with(prefix.as_bytes()));
            let newest = own.max_by_key(|server| server.mod_revision)?;
            Some(String::from_utf8_lossy(&newest.value).into_owned())
        };
        let mut clients = self.replicas.clients.lock();
        let mut former = std::mem::take(&mut *clients);
        let mut client = |address: String| {
            let new = || Client::new(vec![address.clone()], (self.replicas.tls)(), &self.tasks);
            let client = former.remove(&address).unwrap_or_else(new);
            client.set_tls((self.replicas.tls)());
            clients.insert(address, client.clone());
            client
        };
        let names = bindings.iter().filter_map(|binding| key::parse_binding(&binding.key));
        let peer =
            |name: &str| Peer { name: name.to_owned(), client: address(name).map(&mut client) };
        Ok(names.filter(|name| *name != self.master).map(peer).collect())
    }

    /// Returns once a majority of masters has the blobs on its disks, and has just pinned them.
    #[tasks::boxed]
    pub(crate) async fn replicate(&self, blobs: &[Blob]) -> Result<(), Error> {
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        let request = Bytes::from(json!(blobs).to_string());
        while Instant::now() < deadline {
            let peers = self.peers().await?;
            let mut answers = FuturesUnordered::<BoxFuture<'_, _>>::new();
            answers.push(self.hold(blobs.to_vec()).map(|held| (&self.master, held)).boxed());
            for peer in &peers {
                answers.push(peer.hold(request.clone()).map(|held| (&peer.name, held)).boxed());
            }
            let masters = answers.len();
            let majority = masters / 2 + 1;
            let mut holders = 0;
            let mut failures = Vec::new();
            while let Some((name, held)) = answers.next().await {
                match held {
                    Ok(has_all) => holders += usize::from(has_all),
                    Err(error) if error.code == LOST => {
                        return Err(Error::invalid("MANIFEST_BLOB_UNKNOWN", error.message));
                    }
                    Err(error) => failures.push(format!("{name}: {error}")),
                }
                if holders >= majority {
                    return Ok(());
                }
            }
            if masters - failures.len() < majority {
                failures.sort();
                return Err(Error::unavailable(format!(
                    "{majority} of {masters} masters must store an image ({}); one that is gone for \
                     good counts until you run `{}` on a master",
                    failures.join("; "),
                    advice::for_client!("node remove {}", "NAME")
                )));
            }
        }
        Err(Error::unavailable("the masters take too long to copy the image"))
    }

    /// Pins blobs and fetches the missing ones. Returns whether all are here by now.
    #[tasks::boxed]
    async fn hold(&self, mut blobs: Vec<Blob>) -> Result<bool, Error> {
        blobs.iter().for_each(|blob| self.disk.pin(&blob.digest));
        // A file has its name a moment before that name is synced.
        let under_way = Vec::from_iter(self.replicas.fetches.lock().keys().cloned());
        let disk = Arc::clone(&self.disk);
        let missing = tasks::try_blocking(move || {
            blobs.retain(|blob| under_way.contains(&blob.digest) || !disk.has(blob));
            Ok(blobs)
        });
        let fetches = Vec::from_iter(missing.await?.into_iter().map(|blob| self.fetch(blob)));
        timeout(HOLD_WAIT, try_join_all(fetches)).await.map_or(Ok(false), |done| done.map(|_| true))
    }

    /// Copies a blob from another master. The copy goes on if the future is dropped.
    pub(crate) fn fetch(&self, blob: Blob) -> BoxFuture<'static, Result<(), Error>> {
        let mut fetches = self.replicas.fetches.lock();
        if fetches.len() >= FETCHES_MAX {
            return std::future::ready(Err(Error::unavailable("it has too much to copy"))).boxed();
        }
        let start = || {
            let (outcome, fetch) = watch::channel(None);
            let registry = self.this.upgrade().expect("it is borrowed");
            let blob = blob.clone();
            self.tasks.spawn_transient(Box::pin(async move {
                let copied = registry.copy(&blob).await;
                registry.replicas.fetches.lock().remove(&blob.digest);
                outcome.send_replace(Some(copied));
            }));
            fetch
        };
        let mut fetch = fetches.entry(blob.digest.clone()).or_insert_with(start).clone();
        Box::pin(async move {
            let outcome = fetch.wait_for(Option::is_some).await.ok().and_then(|done| done.clone());
            outcome.unwrap_or_else(|| Err(Error::unavailable("it is stopping")))
        })
    }

    async fn copy(&self, blob: &Blob) -> Result<(), Error> {
        let _turn = self.replicas.fetching.acquire().await;
        // The fetch before this one may just have ended.
        if self.disk.read(blob, Some(0..0)).await?.is_some() {
            return Ok(());
        }
        let writer = self.disk.spool(blob.size).await?;
        let mut body = self.open_elsewhere(blob, None, Method::GET).await?;
        let admit = |size| match size > blob.size {
            true => Err(Error::internal(format!(
                "a master sent more bytes than the size of blob {}",
                blob.digest
            ))),
            false => Ok(()),
        };
        disk::commit(disk::receive(writer, &mut body, &admit).await?, &blob.digest).await.map(drop)
    }

    /// Content from the first other master that has it.
    pub(crate) async fn open_elsewhere(
        &self,
        blob: &Blob,
        range: Option<Range<u64>>,
        method: Method,
    ) -> Result<Incoming, Error> {
        let Blob { digest, size } = blob;
        let path = format!("/v2/_masters/blobs/{digest}?size={size}");
        self.ask_others(method, &path, range).await?.ok_or_else(|| {
            Error::not_found(LOST, format!("no running master has {digest}; push the image again"))
        })
    }

    /// Sends a request to all other masters, and returns the body of the first success.
    #[tasks::boxed]
    pub(crate) async fn ask_others(
        &self,
        method: Method,
        path: &str,
        range: Option<Range<u64>>,
    ) -> Result<Option<Incoming>, Error> {
        let mut request = Request::builder().method(method).uri(path);
        if let Some(Range { start, end }) = range {
            request = request.header(RANGE, format!("bytes={start}-{}", end - 1));
        }
        let request =
            request.body(Bytes::new()).map_err(|error| Error::internal(error.to_string()))?;
        let peers = self.peers().await?;
        let mut answers = FuturesUnordered::new();
        for peer in &peers {
            answers.push(peer.send(request.clone()).boxed());
        }
        while let Some(answer) = answers.next().await {
            if let Some(response) = answer.ok().filter(|response| response.status().is_success()) {
                return Ok(Some(response.into_body()));
            }
        }
        Ok(None)
    }

    /// Answers another master.
    #[tasks::boxed]
    pub(crate) async fn handle_master(
        &self,
        call: &mut Call<'_>,
        target: MasterTarget,
    ) -> Result<Response<Body>, Error> {
        if !call.user.is_in(MASTERS) {
            return Err(Error::denied(format!("this path is for the group {MASTERS} alone")));
        }
        let invalid = || Error::invalid("UNSUPPORTED", "this is not a request of a master");
        match (target, call.head.method.as_str()) {
            (MasterTarget::Blobs, "POST") => {
                let body = read_body(&mut *call.body, MESSAGE_BYTES_MAX).await;
                let blobs = body.ok().and_then(|body| serde_json::from_slice(&body).ok());
                let has_all = self.hold(blobs.ok_or_else(invalid)?).await?;
                Ok(Reply::new(if has_all { StatusCode::OK } else { StatusCode::ACCEPTED }).empty())
            }
            (MasterTarget::Blob(digest), "GET" | "HEAD") => {
                let size = call.parameter("size").and_then(|size| size.parse().ok());
                let blob = Blob { digest, size: size.ok_or_else(invalid)? };
                let range = requested_range(call.header(RANGE).unwrap_or_default(), blob.size)?;
                let body = self.disk.read(&blob, range).await?;
                let body =
                    body.ok_or_else(|| Error::not_found(LOST, "it is not on this master"))?;
                Ok(Reply::new(StatusCode::OK).body(body))
            }
            (MasterTarget::Upload(id), "POST") => {
                let repository = call.parameter("repository").ok_or_else(invalid)?;
                Ok(Reply::new(StatusCode::OK).body(self.uploads.hand_over(&id, &repository)?))
            }
            _ => Err(Error::no_such_method()),
        }
    }
}
