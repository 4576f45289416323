//! The calls of one device plugin.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use prost::Message;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::edits::{DeviceMount, DeviceNode, Grant};
use crate::inventory::{Candidates, Device, DeviceList};
use crate::messages::{
    AllocateResponse, ContainerAllocateResponse, ContainerPreferredAllocationRequest,
    DeviceIdLists, DeviceIds, DevicePluginOptions, ListAndWatchResponse,
    PreferredAllocationRequest,
};
use node_host::{grpc, paths};

const SERVICE: &str = "/v1beta1.DevicePlugin";
/// The timeout of each call. It is short, because a pod's worker does nothing else meanwhile.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the first call is retried: some plugins register before they listen.
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);
const CONNECT_RETRY: Duration = Duration::from_millis(200);
/// The prefix of the annotations that list CDI names.
const CDI_PREFIX: &str = "cdi.k8s.io/";

pub(crate) struct Plugin {
    socket: PathBuf,
    options: DevicePluginOptions,
    /// Serializes the calls: plugins are written for a kubelet that allocates for one pod at a
    /// time.
    turn: Mutex<()>,
}

impl Plugin {
    pub(crate) async fn connect(socket: PathBuf) -> anyhow::Result<Self> {
        let plugin = Self { socket, options: DevicePluginOptions::default(), turn: Mutex::new(()) };
        let began = Instant::now();
        loop {
            let answer = plugin.call("GetDevicePluginOptions", ()).await;
            if answer.is_ok() || began.elapsed() > CONNECT_PATIENCE {
                return answer.map(|options| Self { options, ..plugin });
            }
            tokio::time::sleep(CONNECT_RETRY).await;
        }
    }

    async fn call<A: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message + 'static,
    ) -> anyhow::Result<A> {
        let call = async {
            let _turn = self.turn.lock().await;
            grpc::call::<A>(&self.socket, &format!("{SERVICE}/{method}"), request).await
        };
        let answer = tokio::time::timeout(CALL_TIMEOUT, call).await;
        answer
            .context("context deadline exceeded")
            .flatten()
            .with_context(|| format!("{method} failed"))
    }

    /// Passes on each list of its devices, until the plugin ends.
    pub(crate) async fn list_and_watch(
        &self,
        take: &(dyn Fn(DeviceList) + Sync),
    ) -> anyhow::Result<()> {
        let decode = |message: Bytes| -> anyhow::Result<()> {
            let devices =
                ListAndWatchResponse::decode(message)?.devices.into_iter().map(|device| {
                    let nodes = device.topology.unwrap_or_default().nodes;
                    let numa_nodes = nodes.iter().map(|node| node.id).collect();
                    (device.id, Device { is_healthy: device.health == "Healthy", numa_nodes })
                });
            take(devices.collect());
            Ok(())
        };
        grpc::follow(&self.socket, &format!("{SERVICE}/ListAndWatch"), &decode).await
    }

    /// Asks which `count` of the candidates the plugin prefers. Empty if it lacks that call, or if
    /// the pod holds enough devices already.
    pub(crate) async fn preferred(
        &self,
        candidates: Candidates,
        count: usize,
    ) -> anyhow::Result<Vec<String>> {
        let Candidates { held, free } = candidates;
        if !self.options.get_preferred_allocation_available || held.len() == count {
            return Ok(Vec::new());
        }

        let containers = vec![ContainerPreferredAllocationRequest {
            available: held.iter().cloned().chain(free).collect(),
            must_include: held,
            allocation_size: i32::try_from(count)?,
        }];
        let answer: DeviceIdLists =
            self.call("GetPreferredAllocation", PreferredAllocationRequest { containers }).await?;
        Ok(answer.containers.into_iter().next().unwrap_or_default().ids)
    }

    pub(crate) async fn allocate(
        &self,
        ids: &[String],
        plugin_dir: &Path,
    ) -> anyhow::Result<Grant> {
        let request = DeviceIdLists { containers: vec![DeviceIds { ids: ids.to_vec() }] };
        let answer: AllocateResponse = self.call("Allocate", request).await?;
        let answer =
            answer.containers.into_iter().next().context("Allocate returned no container")?;

        let grant = grant(answer, plugin_dir);
        grant.edits.validate().map_err(anyhow::Error::msg)?;
        Ok(grant)
    }

    pub(crate) fn needs_pre_start(&self) -> bool {
        self.options.pre_start_required
    }

    pub(crate) async fn pre_start(&self, ids: &[String]) -> anyhow::Result<()> {
        if !self.needs_pre_start() {
            return Ok(());
        }
        self.call("PreStartContainer", DeviceIds { ids: ids.to_vec() }).await
    }
}

/// Converts the response to `Allocate`, and translates the plugin's paths to the node's.
fn grant(answer: ContainerAllocateResponse, plugin_dir: &Path) -> Grant {
    let on_node = |path: &str| paths::on_node(plugin_dir, path).display().to_string();
    let mut grant = Grant { variables: answer.envs, ..Grant::default() };

    grant.cdi_names.extend(answer.cdi_devices.into_iter().map(|device| device.name));
    for (name, value) in answer.annotations {
        if name.starts_with(CDI_PREFIX) {
            grant.cdi_names.extend(value.split_terminator(',').map(str::to_owned));
        } else {
            grant.annotations.insert(name, value);
        }
    }

    for device in answer.devices {
        let host_path = on_node(&device.host_path);
        let path =
            if device.container_path.is_empty() { device.host_path } else { device.container_path };
        grant.edits.device_nodes.push(DeviceNode::new(path, host_path, device.permissions));
    }
    for mount in answer.mounts {
        let source = on_node(&mount.host_path);
        grant.edits.mounts.push(DeviceMount::bind(source, mount.container_path, mount.read_only));
    }
    grant
}
