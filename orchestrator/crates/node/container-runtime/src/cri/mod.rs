//! A runtime behind the Container Runtime Interface, such as containerd.
//!
//! It shares the kubelet's mount, network and pid namespaces. So volumes are mounted on the node,
//! and statistics are read from the cgroups, as under the built-in runtime.
//!
//! Reading order: `config` and `known` translate to and from the `messages`, `launcher` starts one
//! `pod`, `tracker` follows it, `monitor` watches all, `health` follows the runtime itself, and
//! `record` lets `down` find it.

mod client;
mod config;
mod devices;
mod health;
mod image_service;
mod info;
mod known;
mod launcher;
mod layer_guard;
mod layer_rights;
mod messages;
mod monitor;
mod pod;
mod pull_records;
mod record;
mod relay;
mod session;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PodSpec;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::async_trait;

use self::client::Client;
use self::image_service::Images;
use self::info::Info;
pub use self::info::check;
use self::launcher::Launcher;
pub use self::layer_guard::LAYERS_FILE;
use self::pod::Pod;
pub use self::pull_records::PULLS_FILE;
use self::record::Record;
pub use self::record::teardown;
pub(crate) use self::record::{check_unchanged, recorded_pod};
pub use self::tracker::IDS_FILE;
use crate::{Features, ImageService, Node, PodLauncher, ReportedLayer, Runtime};
use node_host::cgroup::Driver;
use pod_spec::limits::containers;

/// How long the runtime may be silent before the node is not ready.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(500);

pub(crate) struct Cri {
    node: Arc<Node>,
    remote: Arc<Remote>,
    images: Arc<Images>,
    problem: watch::Sender<Option<String>>,
}

/// The connection to the runtime and its latest listings, which all pods share.
#[derive(Debug)]
struct Remote {
    client: Client,
    record: Mutex<Record>,
    /// The runtime's latest description of itself; empty until its first answer.
    info: Mutex<Arc<Info>>,
    /// A folder on the disk of the runtime's images; empty until its first answer.
    image_folder: Mutex<PathBuf>,
    /// The ids of the sandboxes and containers that ran at the last listing. A pod that misses one
    /// of its own here asks the runtime, so a listing that is out of date does no harm.
    alive: watch::Sender<BTreeSet<String>>,
    /// The writable layers as last measured, by the runtime's id of the container.
    layers: Mutex<BTreeMap<String, ReportedLayer>>,
}

impl Remote {
    /// Makes the pod of a stopped container fetch its exit status now, ahead of the next listing.
    fn report_end(&self, id: &str) {
        self.alive.send_modify(|alive| _ = alive.remove(id));
    }

    fn new(client: Client, record: Record) -> Arc<Self> {
        Arc::new(Self {
            client,
            record: Mutex::new(record),
            info: Mutex::default(),
            image_folder: Mutex::default(),
            alive: watch::Sender::default(),
            layers: Mutex::default(),
        })
    }

    fn record(&self) -> Record {
        self.record.lock().clone()
    }

    fn info(&self) -> Arc<Info> {
        Arc::clone(&self.info.lock())
    }
}

impl Cri {
    /// Asks the runtime at `socket` once. Without an answer, the node starts as not ready.
    pub(crate) async fn open(socket: &Path, node: Arc<Node>) -> Self {
        let config = &node.config;
        // The runtime's first answer rebuilds a damaged record.
        let former = Record::read(&config.data_dir).ok().flatten().unwrap_or_default();
        let record =
            Record { socket: socket.to_owned(), owner: config.cgroup_root.clone(), ..former };
        let remote = Remote::new(Client::new(socket), record);
        let images = Images::new(Arc::clone(&remote), &node);

        let cri =
            Self { node, remote, images: Arc::new(images), problem: watch::Sender::default() };
        if let Err(why) = health::poll(&cri).await {
            health::publish_problem(&cri, Some(why));
        }
        cri
    }
}

#[async_trait]
impl Runtime for Cri {
    fn version(&self) -> String {
        let info = self.remote.info();
        if info.name.is_empty() {
            return "unknown://unknown".to_owned();
        }
        format!("{}://{}", info.name, info.version)
    }

    fn availability(&self) -> watch::Receiver<bool> {
        self.remote.client.availability()
    }

    async fn check_availability(&self) {
        let _ = self.remote.client.ping().await;
    }

    fn cni_plugin(&self) -> Option<pod_network::plugin::Installation> {
        self.remote.record().plugin
    }

    fn cgroup_driver(&self) -> Driver {
        self.remote.info().cgroup_driver
    }

    fn problem(&self) -> watch::Receiver<Option<String>> {
        self.problem.subscribe()
    }

    /// A CRI runtime silently ignores the fields that it does not know, so they are refused here.
    /// An unknown handler is left for the runtime to refuse.
    fn unsupported(&self, spec: &PodSpec, handler: Option<&str>) -> Vec<String> {
        let info = self.remote.info();
        let features = &info.features;
        let mut fields = Vec::new();

        if spec.host_users == Some(false) {
            // Where the kubelet stands in for NVIDIA's runtime, the default handler runs the pod.
            let handler = match handler {
                Some(pod_devices::nvidia::HANDLER) if !info.has_nvidia_handler => "",
                named => named.unwrap_or_default(),
            };
            if features.user_namespaces.get(handler) != Some(&true) {
                fields.push("spec.hostUsers=false");
            }
            if spec.volumes.iter().flatten().any(|volume| volume.image.is_some()) {
                fields.push("an image volume with spec.hostUsers=false");
            }
        }
        if config::has_strict_groups(spec) && !features.supplemental_groups_policy {
            fields.push("spec.securityContext.supplementalGroupsPolicy=\"Strict\"");
        }
        let mut lifecycles = containers(spec).filter_map(|container| container.lifecycle.as_ref());
        if lifecycles.any(|lifecycle| lifecycle.stop_signal.is_some()) {
            fields.push("lifecycle.stopSignal");
        }

        fields.into_iter().map(|field| format!("{field} under {}", self.version())).collect()
    }

    fn features(&self) -> Features {
        self.remote.info().features.clone()
    }

    fn has_nvidia_handler(&self) -> bool {
        self.remote.info().has_nvidia_handler
    }

    fn images(&self) -> Arc<dyn ImageService> {
        self.images.clone()
    }

    fn pod(&self, dir: &Path) -> Box<dyn PodLauncher> {
        Box::new(Launcher {
            pod: Arc::new(Pod::at(Arc::clone(&self.remote), dir)),
            node: Arc::clone(&self.node),
        })
    }

    async fn maintain(&self) {
        let config = &self.node.config;
        tokio::join!(
            health::follow(self),
            monitor::keep_house(&self.remote, config),
            self.images.collect_periodically(config.image_gc, &config.data_dir),
        );
    }
}
