//! The node's devices: which there are, which container has which, and what that adds to it.
//!
//! ```text
//! cdi_files ────┐                ┌─▶ the Node's capacity, pods' status, pod_resources
//!               ├─▶ inventory ───┤
//! registration ─┘   checkpoint   └─▶ allocation ─▶ Grant ─▶ runtime: cdi, nodes, edits, filter
//! ```
//!
//! Admission only counts. Devices are chosen when a container first starts, and are its pod's until
//! that has ended. The sockets are made once a pod mounts the kubelet's directory.

mod allocation;
mod cdi;
mod cdi_files;
mod checkpoint;
mod edits;
mod inventory;
mod messages;
mod nodes;
pub(crate) mod nvidia;
mod plugin;
mod pod_resources;
mod registration;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::UnixListener;
use tokio::sync::{Notify, watch};

use self::cdi_files::CdiFiles;
pub(crate) use self::checkpoint::DEVICES_FILE;
pub(crate) use self::edits::{DeviceMount, DeviceNode, Edits, Grant, Located};
use self::inventory::Inventory;
pub(crate) use self::nodes::locate;
use self::plugin::Plugin;
use crate::{Settings, Shared, grpc, node};
use api::Quantity;
use api::resources::ResourceList;
use api::validate::error::text;
use tasks::run_blocking;

// As pods see them.
pub(crate) const PLUGIN_FOLDER: &str = "/var/lib/kubelet/device-plugins";
pub(crate) const POD_RESOURCES_FOLDER: &str = "/var/lib/kubelet/pod-resources";
const SCAN_EVERY: Duration = Duration::from_secs(5);
const LISTEN_RETRY: Duration = Duration::from_secs(10);

/// The device manager.
pub(crate) struct Devices {
    data_dir: PathBuf,
    boot_id: String,
    files: Arc<Mutex<CdiFiles>>,
    offers_files: bool,
    inventory: Mutex<Inventory>,
    saved_names: tokio::sync::Mutex<checkpoint::ResourceNames>,
    /// Those that are connected, by resource.
    plugins: Mutex<BTreeMap<String, Arc<Plugin>>>,
    /// The sockets of those that are yet to be connected.
    registered: Mutex<BTreeMap<String, PathBuf>>,
    has_registered: Notify,
    changes: watch::Sender<()>,
}

/// The number of devices of each resource.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) all: ResourceList,
    pub(crate) healthy: ResourceList,
}

impl Devices {
    pub(crate) async fn open(data_dir: &Path, settings: &Settings) -> Arc<Self> {
        let (inventory, names) = checkpoint::load(data_dir);
        let boot_id =
            std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let devices = Arc::new(Self {
            data_dir: data_dir.to_owned(),
            boot_id: boot_id.trim().to_owned(),
            files: Arc::new(Mutex::new(CdiFiles::new(&settings.cdi_spec_dirs))),
            offers_files: !settings.disable_cdi_resources,
            inventory: Mutex::new(inventory),
            saved_names: names.into(),
            plugins: Mutex::default(),
            registered: Mutex::default(),
            has_registered: Notify::new(),
            changes: watch::Sender::default(),
        });
        // Before the first pod is admitted.
        devices.scan().await;
        devices
    }

    /// Offers what the CDI files have now, and returns their problems.
    async fn scan(&self) -> BTreeSet<String> {
        let files = Arc::clone(&self.files);
        let offers_files = self.offers_files;
        let (offers, mut problems) = run_blocking(move || {
            let mut files = files.lock();
            files.refresh();
            (if offers_files { files.offers() } else { BTreeMap::new() }, files.problems.clone())
        })
        .await;
        problems.extend(self.change(|inventory| inventory.offer(offers, Instant::now())));
        self.save_resources().await;
        problems
    }

    /// Edits the resources, and notifies if that has changed any.
    fn change<T>(&self, edit: impl FnOnce(&mut Inventory) -> T) -> T {
        let mut inventory = self.inventory.lock();
        let before = inventory.resources.clone();
        let result = edit(&mut inventory);
        if inventory.resources != before {
            self.changes.send_replace(());
        }
        result
    }

    /// Notifies when devices come, go or change their health.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn counts(&self) -> Counts {
        let units = |count: usize| Quantity::from_units(i64::try_from(count).unwrap_or(i64::MAX));
        let mut counts = Counts::default();
        for (name, resource) in &self.inventory.lock().resources {
            counts.all.insert(name.clone(), units(resource.devices.len()));
            counts.healthy.insert(name.clone(), units(resource.healthy().count()));
        }
        counts
    }

    /// What these CDI names add to a container.
    pub(crate) async fn resolve(&self, names: &[String]) -> Result<Edits, String> {
        if names.is_empty() {
            return Ok(Edits::default());
        }
        let files = Arc::clone(&self.files);
        let names = names.to_vec();
        run_blocking(move || files.lock().resolve(&names)).await
    }

    pub(crate) fn is_holder(&self, uid: &str) -> bool {
        self.inventory.lock().pods.contains_key(uid)
    }

    /// Adds the health of a pod's devices to its status.
    pub(crate) fn describe(&self, uid: &str, status: &mut Value) {
        let containers = status.get_mut("containerStatuses").and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let health = self.inventory.lock().health(uid, text(container, "name"));
            if !health.is_empty() {
                container["allocatedResourcesStatus"] = health.into();
            }
        }
    }
}

/// Follows files and plugins, and serves both sockets, until the future is dropped.
pub(crate) async fn run(shared: &Arc<Shared>) {
    tokio::join!(
        follow_files(shared),
        registration::follow_all(shared),
        serve(shared, PLUGIN_FOLDER, registration::answer),
        serve(shared, POD_RESOURCES_FOLDER, pod_resources::answer),
    );
}

async fn follow_files(shared: &Shared) {
    let mut reported = BTreeSet::new();
    loop {
        tokio::time::sleep(SCAN_EVERY).await;
        let problems = shared.devices.scan().await;
        for problem in problems.difference(&reported) {
            node::warn(shared, "InvalidCDISpec", problem.clone());
        }
        reported = problems;
    }
}

type Service = fn(&Shared, &str, Bytes) -> Result<Vec<u8>, tonic::Status>;

async fn serve(shared: &Arc<Shared>, folder: &str, service: Service) {
    shared.csi.root_is_used().await;
    let folder = shared.csi.root.on_node(folder);
    let socket = loop {
        match listen_alone(&folder) {
            Ok(socket) => break socket,
            Err(error) => {
                let text = format!("cannot listen in {}: {error}", folder.display());
                node::warn(shared, "FailedDevicePlugin", text);
            }
        }
        tokio::time::sleep(LISTEN_RETRY).await;
    };
    let shared = Arc::clone(shared);
    let handler: grpc::Handler =
        Arc::new(move |method: &str, message: Bytes| service(&shared, method, message));
    grpc::serve(socket, handler).await;
}

/// Removes all sockets first. A plugin registers again when its own goes, or when ours is new.
fn listen_alone(folder: &Path) -> io::Result<UnixListener> {
    std::fs::create_dir_all(folder)?;
    for entry in std::fs::read_dir(folder)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            // Its plugin may have removed it meanwhile.
            let _ = std::fs::remove_file(entry.path());
        }
    }
    grpc::listen(&folder.join("kubelet.sock"))
}
