//! Looks for the original of a cluster's only master, which has no peer to ask.
//!
//! The Service `kubernetes` names the address at which the master served last. A clone often starts
//! before its network does, and then publishes its own. So the former address is kept in a file, and
//! asked until a node has reported here: the master that has the nodes is the true one.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;

use api::Key;
use api::kinds::LEASE;
use join::{Role, Settings};
use registry::{Registry, key};
use store_client::{Range, Store};

use super::{get, is_local, read_record, serves};
use crate::members::read_roster;

const FILE: &str = "former-api-address";
const POLL: Duration = Duration::from_secs(5);
const ENDPOINTS: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";

/// The original's API server, if it answers. Call it before this machine's starts.
pub(super) async fn find(store: &Store, data_dir: &Path) -> anyhow::Result<Option<SocketAddr>> {
    let nodes = Range { limit: 1, keys_only: true, ..Range::prefix(key::node_binding("")) };
    let path = data_dir.join(FILE);
    let mut candidates = Vec::new();
    if !store.range(&nodes).await?.entries.is_empty() {
        candidates = published(store).await?;
        candidates.extend(former(data_dir)?);
    }

    let Some(server) = candidates.into_iter().find(|server| !is_local(*server)) else {
        let _ = std::fs::remove_file(path);
        return Ok(None);
    };

    if let Err(error) = base::file::write_atomic(&path, server.to_string().as_bytes(), 0o600) {
        logging::debug!(%error, "cannot write {FILE}");
    }
    Ok(is_same_master(store, data_dir, server).await.then_some(server))
}

/// Returns the original's API server when it answers, or `None` once there is none to wait for.
pub(super) async fn watch(store: &Store, data_dir: &Path) -> Option<SocketAddr> {
    // `find` has checked the file.
    let server = former(data_dir).ok()??;
    let started = loop {
        match read_roster(store, false).await {
            Ok(roster) => break roster.revision,
            Err(_) => sleep(POLL).await,
        }
    };

    loop {
        sleep(POLL).await;
        let Ok(has_nodes) = has_heartbeat_after(store, started).await else { continue };
        if has_nodes {
            let _ = std::fs::remove_file(data_dir.join(FILE));
            return None;
        }

        // The former address may now lead to this machine, whose server names another one.
        if published(store).await.is_ok_and(|own| !own.contains(&server))
            && let Some(slice) = get(data_dir, server, ENDPOINTS).await
            && slice["endpoints"][0]["addresses"][0] == server.ip().to_string()
            && is_same_master(store, data_dir, server).await
        {
            return Some(server);
        }
    }
}

fn former(data_dir: &Path) -> anyhow::Result<Option<SocketAddr>> {
    read_record(&data_dir.join(FILE), |text| Ok(text.parse()?))
}

/// The addresses of the API servers that the cluster has published.
async fn published(store: &Store) -> anyhow::Result<Vec<SocketAddr>> {
    let Some(settings) = Settings::read(store).await? else { return Ok(Vec::new()) };
    let registry = Registry::new(store.clone(), registry::Config::default());
    Ok(join::api_servers(&registry, settings.cluster_cidr).await?)
}

async fn is_same_master(store: &Store, data_dir: &Path, server: SocketAddr) -> bool {
    let Ok(own) = read_roster(store, false).await else { return false };
    serves(data_dir, server, own.cluster_id, own.own_id).await
}

/// Whether a joined node has renewed its Lease after `revision`.
async fn has_heartbeat_after(store: &Store, revision: i64) -> anyhow::Result<bool> {
    for (name, binding) in join::bindings(store).await? {
        let lease = key::object(&LEASE, &Key::namespaced(api::NODE_LEASE_NAMESPACE, &name));
        if binding.role == Role::Node
            && store.get(lease).await?.is_some_and(|lease| lease.mod_revision > revision)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
