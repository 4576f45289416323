//! The kubelet: runs the pods that are bound to this node.
//!
//! Reading order: [`pod`] decides (pure), each pod's `worker` acts, and `volumes` sets up its
//! mounts. `configs` watches the ConfigMaps and Secrets that pods refer to, `node` maintains the
//! Node and its Lease, `server` serves the apiserver. Three crates are re-exported: [`shim`] holds
//! a pod's processes, [`images`] stores and pulls images, [`network`] connects pods. `static_pods`
//! runs pods from files, and `shutdown` stops all pods with the node.
//!
//! On disk, below the data directory: `pods/<uid>/` (one pod: its shim's socket and state, its
//! volumes, the bundles of its containers), `kubelet/addresses.json` (pod IP allocations),
//! `images/`, `storage/` (persistent volumes), `csi/` (sockets and mounts of drivers). Logs are
//! where every tool looks for them, in `/var/log/pods`.
//!
//! The kubelet can die at any moment: pods live in their shims, and the next kubelet adopts them.

mod admission;
pub mod cgroup;
pub mod host;
mod configs;
mod csi;
mod deprecated;
mod device_filter;
pub mod eviction;
mod local_path;
mod log_reader;
mod logs;
mod node;
pub mod pod;
pub mod probes;
mod running;
mod server;
mod shutdown;
mod static_pods;
mod stats;
mod streaming;
mod port_forward;
mod teardown;
mod volumes;
mod worker;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use device_filter::DeviceFilter;
pub use local_path::locate as locate_volume;
pub use node::NodeOptions;
pub use server::ServerTls;
pub use shutdown::ShutdownGracePeriods;
pub use teardown::{RunningPods, TeardownConfig, teardown, teardown_keeping_history};
pub use volumes::Dns;

pub use images;
pub use pod_network as network;
pub use pod_network::resolv_conf::name_servers;
pub use shim;

use admission::Allocations;
use api::kinds::POD;
use api::resources::{PodResources, ResourceList};
use api::{Key, Object};
use client::node_pods::{self, Change};
use client::view::{Node, Service, ServicePort};
use client::{Cache, Context};
use configs::Configs;
use images::{ImageError, ImageStore, Puller, Sources};
use network::{Network, NetworkConfig, NetworkError};
use pod::oci::Host;
use pod::static_pod::{is_mirror, is_static};
use registry::{Actor, Registry};
use running::Running;
use server::Server;
use worker::{PodUpdate, Worker, WorkerExit};

#[expect(deprecated, reason = "keeps the released paths")]
pub use crate::deprecated::{AtEnd, Leftovers};

/// Capacity of the queue of pod changes.
const CHANGES: usize = 256;

/// How the kubelet is started.
pub struct KubeletConfig {
    /// Caches, events, and the registry.
    pub context: Context,
    /// This node's name.
    pub node_name: String,
    /// This node's address, as others reach it.
    pub node_ip: IpAddr,
    /// Below it: `pods`, `images`, `kubelet`.
    pub data_dir: PathBuf,
    /// `/var/log/pods`.
    pub log_dir: PathBuf,
    /// The parent cgroup of this kubelet's pods, shared with no other kubelet.
    pub cgroup_root: String,
    /// The path of this binary, from which shims are started.
    pub program: PathBuf,
    /// Where images are pulled from.
    pub images: Sources,
    /// Pod network.
    pub network: NetworkConfig,
    /// Name service inside pods.
    pub dns: Dns,
    /// Where pods find the API: address and port of the `kubernetes` Service.
    pub api_service: (Ipv4Addr, u16),
    /// Where the kubelet's own server listens.
    pub listener: TcpListener,
    /// The server's certificates and admitted clients.
    pub tls: ServerTls,
    /// The keys that sign projected service account tokens.
    pub token_keys: pki::jwt::SigningKeys,
}

/// The kubelet's settings that have defaults.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Options {
    /// Of the pod network.
    pub network: network::Options,
    /// The folder or file of static pods; by default `pod-manifests` in the data directory.
    pub pod_manifest_path: Option<PathBuf>,
    /// The time that pods get when the machine shuts down.
    pub shutdown: ShutdownGracePeriods,
    /// Labels, taints, reservations and eviction.
    pub node: NodeOptions,
}

impl KubeletConfig {
    /// A stand-in for the `kubernetes` Service, until the real one can be read.
    fn api_service(&self) -> Service {
        let (ip, port) = self.api_service;
        let port =
            ServicePort { name: "https".to_owned(), port: port.into(), ..Default::default() };
        let mut service = Service::default();
        service.meta.name = "kubernetes".to_owned();
        service.spec.cluster_ip = ip.to_string();
        service.spec.ports = vec![port];
        service
    }
}

/// Why the kubelet cannot run.
#[derive(Debug, thiserror::Error)]
pub enum KubeletError {
    /// No cgroup file system is mounted.
    #[error(
        "no cgroups are mounted at /sys/fs/cgroup, so no container can start here: mount them, or \
         run the node elsewhere"
    )]
    NoCgroups,
    /// The image store.
    #[error(transparent)]
    Images(#[from] ImageError),
    /// The pod network.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// A directory.
    #[error("{path}: {source}")]
    Directory {
        /// Its path.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// Certificates of the server.
    #[error("{0}")]
    Tls(String),
}

/// Controls whether pods are stopped when the kubelet shuts down, and reports the progress.
#[derive(Debug, Clone, Default)]
pub struct ShutdownHandle {
    stop_pods: watch::Sender<bool>,
    machine: watch::Sender<bool>,
    left: watch::Sender<Option<usize>>,
}

impl ShutdownHandle {
    /// Makes the shutdown stop all pods. Otherwise they keep running for the next kubelet.
    pub fn stop_pods(&self) {
        self.stop_pods.send_replace(true);
    }

    /// Makes the shutdown that of the machine: pods stop within [`Options::shutdown`].
    pub fn shut_down_node(&self) {
        self.machine.send_replace(true);
    }

    /// The number of pods still stopping, once the shutdown has begun: for a progress display.
    pub fn left(&self) -> watch::Receiver<Option<usize>> {
        self.left.subscribe()
    }
}

/// State shared by all pod workers.
struct Shared {
    config: KubeletConfig,
    options: Options,
    actor: Actor,
    configs: Configs,
    images: ImageStore,
    puller: Puller,
    network: Network,
    host: Host,
    /// On cgroup v2.
    device_filter: Option<DeviceFilter>,
    /// The kernel enforces SELinux labels.
    selinux: bool,
    running: Arc<Running>,
    allocations: Allocations,
    evictions: eviction::Evictions,
    nodes: Cache<Node>,
    csi: csi::Csi,
    /// Cancelled when the node begins to stop its pods.
    shutting_down: CancellationToken,
}

impl Shared {
    fn registry(&self) -> &Registry {
        &self.config.context.registry
    }

    /// What pods may request, including the extended resources declared in the Node object.
    fn allocatable(&self) -> ResourceList {
        let node = self.nodes.get(&Key::cluster(&self.config.node_name));
        let mut capacity = node.map(|node| node.status.capacity.clone()).unwrap_or_default();
        capacity.extend(api::resources::read(&node::capacity(
            &self.options.node,
            &self.config.data_dir,
        )));
        node::allocatable(&self.options.node, capacity)
    }

    fn pod_dir(&self, uid: &str) -> PathBuf {
        self.config.data_dir.join("pods").join(uid)
    }

    /// The command that imports an image into this node, to be typed as it stands.
    fn import_hint(&self) -> String {
        let data_dir = self.config.data_dir.display();
        format!("orchestrator image import --data-dir {data_dir} FILE")
    }

    fn log_dir(&self, pod: &Key, uid: &str) -> PathBuf {
        let namespace = pod.namespace.as_deref().unwrap_or_default();
        server::log_directory(&self.config.log_dir, namespace, &pod.name, uid)
    }
}

/// [`run_with`] the default options.
#[tasks::boxed]
pub async fn run(
    config: KubeletConfig,
    stop: CancellationToken,
    shutdown: ShutdownHandle,
) -> Result<(), KubeletError> {
    run_with(config, Options::default(), stop, shutdown).await
}

/// Runs the kubelet until `stop`. Pods keep running afterwards, unless
/// [`ShutdownHandle::stop_pods`] was called.
#[tasks::boxed]
pub async fn run_with(
    config: KubeletConfig,
    options: Options,
    stop: CancellationToken,
    shutdown: ShutdownHandle,
) -> Result<(), KubeletError> {
    let (shared, server, listener) = prepare(config, options).await?;
    let port = listener.local_addr().map_or(10250, |address| address.port());
    let (sender, changes) = mpsc::channel(CHANGES);
    let store = shared.registry().store().clone();
    // Heartbeats continue while pods stop, so that the node is not marked as dead meanwhile.
    let background_stop = CancellationToken::new();
    let background = async {
        tokio::join!(
            // First, so that the Node's status and admission know of pressure from the start.
            Box::pin(eviction::run(&shared, stop.clone())),
            node::run(&shared, port, background_stop.clone()),
            server.run(listener, background_stop.clone()),
            Box::pin(local_path::run(
                shared.config.context.separate(),
                shared.config.node_name.clone(),
                shared.config.data_dir.join("storage"),
                background_stop.clone()
            )),
            Box::pin(shared.csi.run(shared.config.context.separate(), background_stop.clone())),
            background_stop.run_until_cancelled(shared.network.maintain()),
            images::gc::run(shared.images.clone(), background_stop.clone()),
            node_pods::follow(
                store,
                shared.config.node_name.clone(),
                sender,
                background_stop.clone()
            ),
        );
    };
    let pods = async {
        PodWorkers::new(Arc::clone(&shared)).run(changes, &stop, &shutdown).await;
        background_stop.cancel();
    };
    tokio::join!(background, pods);
    Ok(())
}

/// Opens everything that can fail before the first pod.
async fn prepare(
    mut config: KubeletConfig,
    options: Options,
) -> Result<(Arc<Shared>, Server, TcpListener), KubeletError> {
    if !cgroup::is_mounted() {
        return Err(KubeletError::NoCgroups);
    }
    host::prepare(&config.data_dir)?;
    let directory =
        |path: PathBuf| move |source| KubeletError::Directory { path: path.clone(), source };
    for path in ["pods", "kubelet"].map(|part| config.data_dir.join(part)) {
        std::fs::create_dir_all(&path).map_err(directory(path))?;
    }
    std::fs::create_dir_all(&config.log_dir).map_err(directory(config.log_dir.clone()))?;
    // A log collector mounts it before any container has a link there.
    let _ = std::fs::create_dir_all(worker::links_dir(&config.log_dir));
    let image_dir = config.data_dir.join("images");
    let images = tokio::task::spawn_blocking(move || ImageStore::open(image_dir));
    let record = config.data_dir.join("kubelet/addresses.json");
    let network =
        Network::open_with(config.network.clone(), options.network.clone(), &record).await?;
    let images = match images.await {
        Ok(images) => images?,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    };
    let running = Arc::new(Running::default());

    // The listener is the server's; everything else of the configuration is shared.
    let placeholder = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .map_err(directory(PathBuf::from("127.0.0.1:0")))?;
    let listener = std::mem::replace(&mut config.listener, placeholder);
    let actor = Actor {
        user: format!("system:node:{}", config.node_name),
        groups: vec!["system:nodes".to_owned(), "system:authenticated".to_owned()],
        ..Actor::default()
    };
    let puller = Puller::new(images.clone(), config.images.clone());
    let configs = Configs::new(config.context.registry.store().clone());
    let (host, selinux) = (host::host(), host::selinux());
    let device_filter = DeviceFilter::load();
    if let Some(error) = device_filter.as_ref().and_then(DeviceFilter::error) {
        logging::warn!(%error, "only privileged containers can start");
    }
    let csi = csi::Csi::new(&config);
    let (allocations, nodes) = (Allocations::default(), config.context.caches.get());
    let shared = Shared {
        config,
        options,
        actor,
        configs,
        images,
        puller,
        network,
        host,
        device_filter,
        selinux,
        running,
        allocations,
        evictions: eviction::Evictions::default(),
        nodes,
        csi,
        shutting_down: CancellationToken::new(),
    };
    let shared = Arc::new(shared);
    let server = Server::new(Arc::clone(&shared)).map_err(KubeletError::Tls)?;
    Ok((shared, server, listener))
}

/// The pods of this node, one worker each.
struct PodWorkers {
    shared: Arc<Shared>,
    /// The channel to each worker, by pod uid.
    updates: BTreeMap<String, watch::Sender<PodUpdate>>,
    workers: JoinSet<(String, WorkerExit)>,
    static_pods: static_pods::StaticPods,
}

impl PodWorkers {
    fn new(shared: Arc<Shared>) -> Self {
        let static_pods = static_pods::StaticPods::new(&shared);
        Self { shared, updates: BTreeMap::new(), workers: JoinSet::new(), static_pods }
    }

    async fn run(
        mut self,
        mut changes: mpsc::Receiver<Change>,
        stop: &CancellationToken,
        shutdown: &ShutdownHandle,
    ) {
        // Admission needs the extended resources.
        stop.run_until_cancelled(self.shared.nodes.synced()).await;
        // Collect the initial list, so that pods already on this node are admitted before new ones.
        let mut first = Some(Vec::new());
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(ended) = self.workers.join_next(), if !self.workers.is_empty() => {
                    self.worker_exited(ended);
                    self.sync_static_pods();
                }
                () = self.static_pods.scan_due(), if first.is_none() => {
                    self.read_manifests().await;
                    self.sync_static_pods();
                }
                change = changes.recv() => match change {
                    Some(Change::Now(object)) => match &mut first {
                        Some(first) => first.push(object),
                        None => self.update_pod(object),
                    },
                    Some(Change::Gone(key)) => match &mut first {
                        Some(first) => first.retain(|object| object.key() != key),
                        None => self.pod_removed(&key),
                    },
                    Some(Change::Synced) => {
                        if let Some(first) = first.take() {
                            self.read_manifests().await;
                            self.sync_initial_pods(first);
                        }
                    }
                    None => break,
                },
            }
        }
        self.shut_down(shutdown).await;
        // This stops the workers, not the pods: their shims hold them.
        self.workers.shutdown().await;
    }

    fn sync_initial_pods(&mut self, mut pods: Vec<Arc<Object>>) {
        pods.sort_by_key(|pod| {
            (!self.shared.pod_dir(pod.uid()).exists(), pod.creation_timestamp())
        });
        let (mirrors, pods): (Vec<_>, Vec<_>) = pods.into_iter().partition(|pod| is_mirror(pod));
        self.static_pods.mirrors = mirrors.into_iter().map(|pod| (pod.key(), pod)).collect();
        self.resume_static_pods();
        pods.into_iter().for_each(|pod| self.update_pod(pod));
        self.clear_orphans();
        self.sync_static_pods();
        self.shared.csi.release(|uid| !self.updates.contains_key(uid));
    }

    /// Sends a pod to its worker, which is started if there is none.
    fn update_pod(&mut self, object: Arc<Object>) {
        let uid = object.uid().to_owned();
        // A known pod of the same name but another uid has been replaced.
        let key = object.key();
        let replaced: Vec<String> = self
            .updates
            .iter()
            .filter(|(_, update)| !is_static(&update.borrow().object))
            .filter(|(known, update)| **known != uid && update.borrow().object.key() == key)
            .map(|(known, _)| known.clone())
            .collect();
        for known in replaced {
            self.shared.allocations.release(&known);
            self.updates[&known].send_modify(|update| update.gone = true);
        }
        if is_mirror(&object) {
            return self.update_mirror(&key, Some(object));
        }
        // Free a terminal pod's resources before admitting the pods scheduled in its place.
        if POD.scheme().terminal_phase(&object).is_some() {
            self.shared.allocations.release(&uid);
        }
        match self.updates.get(&uid) {
            Some(update) => update.send_modify(|update| {
                update.object = object;
                update.gone = false;
            }),
            None => self.start_worker(PodUpdate::new(object)),
        }
    }

    fn start_worker(&mut self, mut update: PodUpdate) {
        let uid = update.object.uid().to_owned();
        let directory = self.shared.pod_dir(&uid);
        let runs = !update.gone && !is_mirror(&update.object);
        let new = runs && !directory.exists() && !update.object.is_deleting();
        let ended = POD.scheme().terminal_phase(&update.object).is_some();
        // A terminal pod without a directory needs no worker.
        if new && ended {
            return;
        }
        let allocated =
            worker::read_record(&directory).map_or_else(|| Arc::clone(&update.object), Arc::new);
        if new {
            let others = self.updates.values().map(|other| other.borrow().clone());
            let others = others.filter(|other| !other.gone && other.rejection.is_none());
            let others = others.filter(|other| !is_mirror(&other.object));
            let pressures = self.shared.evictions.pressures.borrow().clone();
            update.rejection = admission::check_pressure(&update.object, &pressures)
                .and_then(|()| {
                    admission::check_ports(&update.object, others.map(|other| other.object))
                })
                .err();
        }
        if new && runs && update.rejection.is_none() {
            update.rejection = host::apparmor::admit(&update.object).err();
        }
        if runs && !ended && update.rejection.is_none() {
            // A pod admitted by an earlier kubelet stays, whatever the capacity is now. A static
            // pod has no scheduler to take it elsewhere.
            let must_fit = new && !is_static(&update.object);
            let capacity = if must_fit { self.shared.allocatable() } else { ResourceList::new() };
            let requests = PodResources::of(&allocated).requests();
            update.rejection = self.shared.allocations.admit(&uid, requests, &capacity).err();
        }
        let (sender, receiver) = watch::channel(update);
        match Worker::new(Arc::clone(&self.shared), receiver, &allocated) {
            Ok(worker) => {
                self.updates.insert(uid.clone(), sender);
                self.workers.spawn(async move { (uid, Box::pin(worker.run()).await) });
            }
            Err(error) => logging::error!(%error, "a pod bound here is no readable pod"),
        }
    }

    fn pod_removed(&mut self, key: &Key) {
        self.update_mirror(key, None);
        let is_it = |object: &Object| object.key() == *key && !is_static(object);
        for update in self.updates.values().filter(|update| is_it(&update.borrow().object)) {
            self.shared.allocations.release(update.borrow().object.uid());
            update.send_modify(|update| update.gone = true);
        }
    }

    fn worker_exited(&mut self, ended: Result<(String, WorkerExit), tokio::task::JoinError>) {
        match ended {
            Ok((uid, _)) => {
                if let Some(update) = self.updates.remove(&uid) {
                    self.static_pods.worker_exited(&update.borrow().object);
                }
                self.shared.allocations.release(&uid);
            }
            Err(error) if error.is_panic() => {
                // That pod is stuck until its next update; the others go on.
                logging::error!(%error, "a pod's worker panicked");
                self.updates.retain(|_, update| update.receiver_count() > 0);
            }
            Err(_) => {}
        }
    }

    /// Cleans up the directories of pods that were deleted while no kubelet ran: each gets a worker
    /// whose update is marked `gone`.
    fn clear_orphans(&mut self) {
        let Ok(entries) = std::fs::read_dir(self.shared.config.data_dir.join("pods")) else {
            return;
        };
        for entry in entries.flatten() {
            let uid = entry.file_name().to_string_lossy().into_owned();
            if self.updates.contains_key(&uid) {
                continue;
            }
            match worker::read_record(&entry.path()) {
                Some(object) => {
                    logging::info!(pod = %object.key(), "removing a pod that was deleted meanwhile");
                    self.start_worker(PodUpdate { gone: true, ..PodUpdate::new(Arc::new(object)) });
                }
                None => {
                    logging::warn!(uid, "removing a pod directory without a record");
                    let _ = std::fs::remove_dir_all(entry.path());
                }
            }
        }
    }
}
