//! A runtime behind the Container Runtime Interface, such as containerd.
//!
//! It shares the kubelet's mount, network and pid namespaces. So volumes are mounted on the node,
//! and statistics are read from the cgroups, as under the built-in runtime.
//!
//! Reading order: `config` and `known` translate to and from the `messages`, `launcher` starts one
//! `pod`, `tracker` follows it, `monitor` watches all, and `record` lets `down` find the runtime.

mod client;
mod config;
mod devices;
mod image_service;
mod info;
mod known;
mod launcher;
mod messages;
mod monitor;
mod pod;
mod pull_records;
mod record;
mod relay;
mod session;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PodSpec;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::async_trait;

use self::client::Client;
use self::image_service::Images;
use self::info::Info;
use self::launcher::Launcher;
use self::pod::Pod;
pub use self::pull_records::PULLS_FILE;
use self::record::Record;
pub use self::record::teardown;
pub(crate) use self::record::{check_unchanged, recorded_pod};
pub use self::tracker::IDS_FILE;
use crate::{Features, ImageService, Node, PodLauncher, ReportedLayer, Runtime};
use pod_network::plugin::Installation;
use pod_spec::limits::containers;

/// How long the runtime may be silent: at the kubelet's start, and before the node is not ready.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(500);

pub(crate) struct Cri {
    node: Arc<Node>,
    remote: Arc<Remote>,
    images: Arc<Images>,
    info: Info,
    problem: watch::Sender<Option<String>>,
}

/// The connection to the runtime and its latest listings, which all pods share.
#[derive(Debug)]
struct Remote {
    client: Client,
    record: Record,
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
        Arc::new(Self { client, record, alive: watch::Sender::default(), layers: Mutex::default() })
    }
}

impl Cri {
    /// Waits for the runtime at `socket`, and gives it the pod network.
    pub(crate) async fn connect(socket: &Path, node: Arc<Node>) -> Result<Self, String> {
        let client = Client::new(socket);
        let began = Instant::now();
        let info = loop {
            match Info::ask(&client.within(PATIENCE)).await {
                Ok(info) => break info,
                Err(error) if began.elapsed() > PATIENCE => {
                    return Err(format!(
                        "no container runtime serves CRI v1 here: {error}; start it with CRI turned \
                         on, or correct --container-runtime-endpoint"
                    ));
                }
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        };
        if info.uses_systemd {
            let why = "the cgroup driver systemd is not supported; set SystemdCgroup = false in \
                       containerd, or cgroup_manager = \"cgroupfs\" in CRI-O";
            return Err(why.to_owned());
        }

        let config = &node.config;
        let plugin = if node.network.has_plugin() {
            None
        } else {
            Some(Installation {
                conf_dir: info.cni_conf_dir.clone(),
                bin_dir: info.cni_bin_dir.clone(),
                pods_dir: config.data_dir.join("pods"),
            })
        };
        let record = Record {
            socket: socket.to_owned(),
            name: info.name.clone(),
            owner: config.cgroup_root.clone(),
            plugin,
        };
        record.install_plugin(&config.program)?;
        record.write(&config.data_dir)?;

        Ok(Self {
            images: Arc::new(Images::new(
                &client,
                &info,
                socket,
                &config.data_dir,
                node.images.masters.clone(),
            )),
            remote: Remote::new(client, record),
            problem: watch::Sender::new(info.problem.clone()),
            info,
            node,
        })
    }
}

#[async_trait]
impl Runtime for Cri {
    fn version(&self) -> String {
        format!("{}://{}", self.info.name, self.info.version)
    }

    fn problem(&self) -> watch::Receiver<Option<String>> {
        self.problem.subscribe()
    }

    /// A CRI runtime silently ignores the fields that it does not know, so they are refused here.
    /// An unknown handler is left for the runtime to refuse.
    fn unsupported(&self, spec: &PodSpec, handler: Option<&str>) -> Vec<String> {
        let features = &self.info.features;
        let mut fields = Vec::new();

        if spec.host_users == Some(false) {
            // Where the kubelet stands in for NVIDIA's runtime, the default handler runs the pod.
            let handler = match handler {
                Some(pod_devices::nvidia::HANDLER) if !self.info.has_nvidia_handler => "",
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
        self.info.features.clone()
    }

    fn has_nvidia_handler(&self) -> bool {
        self.info.has_nvidia_handler
    }

    fn images(&self) -> Arc<dyn ImageService> {
        self.images.clone()
    }

    fn pod(&self, dir: &Path) -> Box<dyn PodLauncher> {
        Box::new(Launcher {
            pod: Arc::new(Pod::at(Arc::clone(&self.remote), dir)),
            node: Arc::clone(&self.node),
            has_nvidia_handler: self.info.has_nvidia_handler,
            reads_cdi_files: self.info.has_cdi,
        })
    }

    async fn maintain(&self) {
        let config = &self.node.config;
        tokio::join!(
            monitor::relist(&self.remote, &self.problem),
            monitor::keep_house(&self.remote, config),
            self.images.collect_periodically(config.image_gc, &config.data_dir),
        );
    }
}
