//! The kubelet: runs the pods that are bound to this node.
//!
//! Reading order: [`pod`] decides (pure), each pod's `worker` acts, and `volumes` sets up its
//! mounts. `pod_workers` admits pods and starts their workers, `static_pods` adds those from files,
//! [`eviction`] ends pods when the node runs short, and `shutdown` stops all with the node. `configs`
//! watches the ConfigMaps and Secrets that pods refer to, `node` maintains the Node and its Lease,
//! `server` serves the apiserver, with the metrics of `stats` and the history of `usage`. The
//! `runtime` has the containers and their images, [`pod_network`] connects pods, and `devices`
//! shares out GPUs and the like.
//!
//! On disk, below the data directory: `pods/<uid>/` (one pod: its shim's socket and state, its
//! volumes, the bundles of its containers), `kubelet/addresses.json` (pod IP allocations),
//! `kubelet/usage-history`, `images/`, `storage/` (persistent volumes), `mounts/` (of those that
//! are images), `csi/` (sockets and mounts of drivers). Logs are where every tool looks for them, in
//! `/var/log/pods`; `kept_logs` compresses them into `kept-logs/`.
//!
//! The kubelet can die at any moment: pods live in the runtime, and the next kubelet adopts them.

mod admission;
pub mod cgroup;
pub mod host;
mod configs;
mod csi;
#[doc(hidden)]
pub mod released;
mod device_filter;
mod devices;
pub mod eviction;
mod grpc;
mod kept_logs;
mod last_known;
mod local_path;
mod log_changes;
mod log_reader;
mod logs;
mod node;
mod peers;
pub mod pod;
mod pod_workers;
pub mod probes;
mod rotated;
mod running;
mod runtime;
mod server;
mod settings;
mod shutdown;
mod static_pods;
mod stats;
mod streaming;
mod port_forward;
mod teardown;
mod usage;
mod volume_copy;
mod volumes;
mod worker;

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

pub use device_filter::DeviceFilter;
pub use kept_logs::ACCESS_LOG_DIR;
pub use local_path::{
    free_oldest as free_oldest_in_bin, has_claim as bin_has_claim, locate as locate_volume,
};
pub use node::NodeOptions;
pub use pod::sysctls::SysctlPattern;
pub use rotated::Rotated;
pub use server::ServerTls;
pub use settings::{RouteUsage, Settings};
pub use shim::LogRotation;
pub use shutdown::ShutdownGracePeriods;
pub use stats::kubelet::CredentialStatus;
pub use teardown::{RunningPods, TeardownConfig, teardown, teardown_keeping_history};
pub use volumes::Dns;

use admission::Allocations;
use api::Key;
use api::resources::ResourceList;
use api::user::Actor;
use configs::Configs;
use controller_runtime::node_pods;
use controller_runtime::view::{Node, Service, ServicePort};
use controller_runtime::{Backend, Cache, Context};
use images::{ImageError, ImageStore, Sources};
use pod::oci::Host;
use pod_network::{Network, NetworkConfig, NetworkError};
use pod_workers::PodWorkers;
use running::Running;
use runtime::Runtime;
use runtime::builtin::Images;
use server::Server;

/// Capacity of the queue of pod changes.
const CHANGES: usize = 256;

/// How the kubelet is started.
pub struct Config {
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
    /// The server's certificates and admitted clients.
    pub tls: ServerTls,
    /// The keys that sign projected service account tokens; none on a node that has joined.
    pub token_keys: pki::jwt::SigningKeys,
    /// The folder or file of static pods; by default `pod-manifests` in the data directory.
    pub pod_manifest_path: Option<PathBuf>,
    /// The time that pods get when the machine shuts down.
    pub shutdown: ShutdownGracePeriods,
    /// Labels, taints, reservations and eviction.
    pub node: NodeOptions,
    /// How much of the containers' logs is kept beyond rotation and the life of their pods.
    pub log_retention: pod_logs::archive::Retention,
    /// Where they are shipped.
    pub log_sinks: pod_logs::sink::Options,
    /// For the metrics about certificates.
    pub credentials: CredentialStatus,
    /// Replaces its credentials while it runs.
    pub rotated: Rotated,
}

impl Config {
    fn current_tls(&self) -> ServerTls {
        self.rotated.tls.borrow().as_ref().unwrap_or(&self.tls).clone()
    }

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

    /// Makes the shutdown that of the machine: pods stop within [`Config::shutdown`].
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
    context: Context,
    config: Config,
    settings: Settings,
    actor: Actor,
    configs: Configs,
    runtime: Box<dyn Runtime>,
    own_images: Arc<Images>,
    /// Triggers an update of the Node's status, from which other nodes learn of the new layers.
    image_pulled: tokio::sync::Notify,
    network: Network,
    host: Host,
    /// On cgroup v2.
    device_filter: Option<DeviceFilter>,
    /// The kernel enforces SELinux labels.
    selinux: bool,
    running: Arc<Running>,
    allocations: Allocations,
    evictions: eviction::Evictions,
    /// Holds this node's own Node.
    nodes: Cache<Node>,
    scrapers: stats::Scrapers,
    metrics: stats::kubelet::Metrics,
    volumes: stats::volumes::VolumeMetrics,
    exclusive_claims: volumes::exclusive::ExclusiveClaims,
    usage: usage::Usage,
    logs: kept_logs::KeptLogs,
    csi: csi::Csi,
    copies: volume_copy::VolumeCopies,
    devices: Arc<devices::Devices>,
    /// Cancelled when the node begins to stop its pods.
    shutting_down: CancellationToken,
}

impl Shared {
    fn backend(&self) -> &Backend {
        self.context.backend()
    }

    /// What pods may request, including the extended resources declared in the Node object.
    fn allocatable(&self) -> ResourceList {
        let node = self.nodes.get(&Key::cluster(&self.config.node_name));
        let mut capacity = node.map(|node| node.status.capacity.clone()).unwrap_or_default();
        capacity.extend(api::resources::read(&node::capacity(
            &self.config.node,
            &self.config.data_dir,
        )));
        for (name, count) in self.devices.counts().all {
            // Without any device, as just after a start, a pod is not rejected but waits.
            if count.is_zero() {
                capacity.remove(&name);
            } else {
                capacity.insert(name, count);
            }
        }
        node::allocatable(&self.config.node, capacity)
    }

    fn pod_dir(&self, uid: &str) -> PathBuf {
        self.config.data_dir.join("pods").join(uid)
    }

    fn log_dir(&self, pod: &Key, uid: &str) -> PathBuf {
        let namespace = pod.namespace.as_deref().unwrap_or_default();
        server::log_directory(&self.config.log_dir, namespace, &pod.name, uid)
    }
}

/// [`run_configured`] with the default settings.
#[tasks::boxed]
pub async fn run(
    context: Context,
    config: Config,
    listener: TcpListener,
    stop: CancellationToken,
    shutdown: ShutdownHandle,
) -> Result<(), KubeletError> {
    run_configured(context, config, Settings::default(), listener, stop, shutdown).await
}

/// Runs the kubelet, with its server on `listener`, until `stop`. Pods keep running afterwards,
/// unless [`ShutdownHandle::stop_pods`] was called.
#[tasks::boxed]
pub async fn run_configured(
    context: Context,
    config: Config,
    settings: Settings,
    listener: TcpListener,
    stop: CancellationToken,
    shutdown: ShutdownHandle,
) -> Result<(), KubeletError> {
    // Only the wait for a CRI runtime is long enough to be given up.
    let give_up =
        settings.container_runtime_endpoint.as_ref().map(|_| stop.clone()).unwrap_or_default();
    let prepared = give_up.run_until_cancelled(Box::pin(prepare(context, config, settings))).await;
    let Some(shared) = prepared.transpose()?.map(Arc::new) else { return Ok(()) };
    let server = Server::new(Arc::clone(&shared)).map_err(KubeletError::Tls)?;
    let port = listener.local_addr().map_or(10250, |address| address.port());
    let (sender, changes) = mpsc::channel(CHANGES);
    // Heartbeats continue while pods stop, so that the node is not marked as dead meanwhile.
    let background_stop = CancellationToken::new();
    let data_dir = shared.config.data_dir.clone();
    let empty_bin = move || local_path::free_oldest(&data_dir, &data_dir.join("images"));
    let background = async {
        tokio::join!(
            // First, so that the Node's status and admission know of pressure from the start.
            Box::pin(eviction::run(&shared, stop.clone())),
            node::run(&shared, port, background_stop.clone()),
            server.run(listener, background_stop.clone()),
            Box::pin(local_path::run(&shared, background_stop.clone())),
            Box::pin(shared.csi.run(shared.context.separate(), background_stop.clone())),
            background_stop.run_until_cancelled(shared.network.maintain()),
            background_stop.run_until_cancelled(Box::pin(peers::run(&shared))),
            background_stop.run_until_cancelled(shared.runtime.maintain(&shared)),
            background_stop.run_until_cancelled(Box::pin(devices::run(&shared))),
            Box::pin(usage::run(&shared, background_stop.clone())),
            Box::pin(kept_logs::run(&shared, background_stop.clone())),
            Box::pin(kept_logs::ship(&shared, &background_stop)),
            images::gc::maintain(
                shared.own_images.store.clone(),
                shared.settings.image_gc,
                Arc::new(empty_bin),
                background_stop.clone()
            ),
            node_pods::follow(
                &shared.context,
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
    context: Context,
    config: Config,
    settings: Settings,
) -> Result<Shared, KubeletError> {
    if !cgroup::is_mounted() {
        return Err(KubeletError::NoCgroups);
    }
    host::prepare(&config.data_dir)?;
    make_directories(&config)?;
    let copies = volume_copy::VolumeCopies::open(&config.data_dir);
    let image_dir = config.data_dir.join("images");
    let images = tokio::task::spawn_blocking(move || ImageStore::open(image_dir));
    let record = config.data_dir.join("kubelet/addresses.json");
    let network = Network::open(config.network.clone(), &record).await?;
    let images = tasks::join_blocking(images).await?;
    let running = Arc::new(Running::default());
    let actor = Actor {
        user: format!("system:node:{}", config.node_name),
        groups: vec!["system:nodes".to_owned(), "system:authenticated".to_owned()],
        ..Actor::default()
    };
    let own_images = Arc::new(Images::new(images, &config, &settings));
    let runtime =
        Box::pin(runtime::open(&config, &settings, Arc::clone(&own_images), &network)).await?;
    let configs = Configs::new(context.backend().clone());
    let (host, selinux) = (host::host(), host::selinux());
    let device_filter =
        DeviceFilter::load().filter(|_| settings.container_runtime_endpoint.is_none());
    if let Some(error) = device_filter.as_ref().and_then(DeviceFilter::error) {
        logging::warn!(%error, "only privileged containers can start");
    }
    let volumes = stats::volumes::VolumeMetrics::default();
    let devices = devices::Devices::open(&config.data_dir, &settings).await;
    let csi = csi::Csi::new(&config, volumes.clone(), Arc::clone(&devices));
    let usage = usage::Usage::load(config.data_dir.join("kubelet").join(usage::FILE));
    let nodes = context.caches.named(&Key::cluster(&config.node_name));
    Ok(Shared {
        copies,
        exclusive_claims: Default::default(),
        logs: kept_logs::KeptLogs::new(&context, &config),
        config,
        settings,
        context,
        actor,
        configs,
        runtime,
        own_images,
        image_pulled: tokio::sync::Notify::new(),
        network,
        host,
        device_filter,
        selinux,
        running,
        allocations: Allocations::default(),
        evictions: eviction::Evictions::default(),
        nodes,
        scrapers: stats::Scrapers::default(),
        metrics: stats::kubelet::Metrics::default(),
        volumes,
        usage,
        csi,
        devices,
        shutting_down: CancellationToken::new(),
    })
}

fn make_directories(config: &Config) -> Result<(), KubeletError> {
    let directory =
        |path: PathBuf| move |source| KubeletError::Directory { path: path.clone(), source };
    for path in ["pods", "kubelet"].map(|name| config.data_dir.join(name)) {
        base::file::create_dir_synced(&path, 0o755).map_err(directory(path))?;
    }
    std::fs::create_dir_all(&config.log_dir).map_err(directory(config.log_dir.clone()))?;
    // A log collector mounts it before any container has a link there.
    let _ = std::fs::create_dir_all(worker::links_dir(&config.log_dir));
    Ok(())
}
