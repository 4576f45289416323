//! What CNI plugins need of the kubelet: the node's change to or from them, and a chain to join.

use std::path::Path;

use futures_util::future::join_all;

use crate::config::Config;
use crate::shared::Shared;
use crate::teardown::RunningPods;
use crate::worker::read_record;
use api::Object;
use container_runtime::recorded_pod;
use node_host::kubelet_dir;
use node_host::paths::{pod_dir, uids};
use pod_network::{Network, NetworkError, change_over};

/// Why the installer of a plugin finds no configuration of this node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoChain {
    #[error(
        "the cluster has no root, so only --cni-conf-dir and --cni-bin-dir give it CNI folders"
    )]
    WithoutRoot,
    #[error(
        "the node leaves the machine's CNI folders alone, as it does /var/lib/kubelet: {0}. To use \
         them, start it with --cni-conf-dir /etc/cni/net.d"
    )]
    NotFirst(#[from] kubelet_dir::Error),
    #[error(transparent)]
    Install(#[from] NetworkError),
}

/// Opens the pod network. `is_first` says that this node has the machine's `/kubepods`.
#[tasks::boxed]
pub(crate) async fn open_network(config: &Config, is_first: bool) -> Result<Network, NetworkError> {
    let folder = config.data_dir.join("kubelet");
    let mut network = config.network.clone();
    if change_over::is_due(&network, &folder).await? {
        logging::warn!("the cluster has another pod network now, so this node restarts its pods");
        let uids = stop_connected_pods(&config.data_dir).await;
        change_over::remove_former(&network, &folder, &uids).await?;
    }

    if config.pods.container_runtime_endpoint.is_some() {
        // The runtime calls the chain, and pins the namespaces.
        network.chain = None;
    }
    if let Some(chain) = &mut network.chain {
        chain.pins_all_pods = is_first;
    }
    Network::open(network, &folder.join("addresses.json")).await
}

/// Stops the pods that have a network of their own, with their hooks and grace periods, and ends
/// their sandboxes. They start again as after a reboot. Returns their uids.
async fn stop_connected_pods(data_dir: &Path) -> Vec<String> {
    let is_on_host = |pod: Object| pod.flag("/spec/hostNetwork");
    let mut uids = uids(data_dir);
    uids.retain(|uid| !read_record(&pod_dir(data_dir, uid)).is_some_and(is_on_host));
    RunningPods::among(data_dir, &uids).await.stop(None, &|_| ()).await;

    let end_sandbox = |uid: &String| {
        let pod = recorded_pod(data_dir, uid);
        // The pod may have no sandbox, and one that does not answer is killed.
        async move { drop(pod.stop_sandbox(&pod.last_state()).await) }
    };
    join_all(uids.iter().map(end_sandbox)).await;
    uids
}

/// Installs our plugin for a pod that mounts the CNI configuration, if the machine's paths are this
/// node's to take. It blocks.
pub(crate) fn install_chain(shared: &Shared) -> Result<(), NoChain> {
    let config = &shared.config;
    if !config.network.chain.as_ref().is_some_and(|chain| chain.is_conf_dir_given) {
        if !config.claims_standard_paths {
            return Err(NoChain::WithoutRoot);
        }
        kubelet_dir::check_free(&config.data_dir)?;
    }
    Ok(shared.network.install_chain()?)
}
