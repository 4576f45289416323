//! The pod network of one node: a bridge, a veth pair per pod, an address per pod.
//!
//! ```text
//!   pod (eth0 10.244.0.7) ══veth══ ve3f2a91… ─┐
//!   pod (eth0 10.244.0.8) ══veth══ ve90bb17… ─┼─ bridge orch-… (10.244.0.1/24) ─ node routing
//! ```
//!
//! A pod's network namespace is its shim's; the pair is made with one end born inside it, and goes
//! away with it. Addresses come from the node's range and are kept on disk, so that a pod keeps its
//! address whatever restarts. The whole cluster range has an `unreachable` route under the bridge's
//! more specific one: a packet to an address nobody holds is refused here and never follows the
//! default route. Ports of the bridge are in hairpin mode, so a pod reaches itself through a
//! Service; bridged packets pass netfilter, so pods of one node reach each other through one.
//!
//! Everything speaks rtnetlink; no program is run.

mod chains;
mod deprecated;
mod ipam;
mod link;
mod preflight;
pub mod resolv_conf;
mod routes;

pub use link::in_namespace;

use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::Path;

pub use ipam::Pool;
pub use preflight::{Finding, preflight};
pub use routes::{Route, route_via};

use api::Cidr;

#[expect(deprecated, reason = "keeps the released paths")]
pub use crate::deprecated::{Routed, routed};

/// The bridge of every cluster that an earlier version set up: it may carry pods of several.
pub const SHARED_BRIDGE: &str = "orch0";
/// The kernel's limit for a link's alias.
const ALIAS_BYTES: usize = 255;

/// Why the pod network is not as it should be.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// A kernel operation failed.
    #[error("pod network: {context}: {source}")]
    Kernel {
        /// What was being done.
        context: String,
        /// The error.
        #[source]
        source: std::io::Error,
    },
    /// No address is left.
    #[error("no address is left in the node's range {0}")]
    Exhausted(Cidr),
}

pub(crate) fn kernel(context: impl Into<String>) -> impl FnOnce(std::io::Error) -> NetworkError {
    let context = context.into();
    move |source| NetworkError::Kernel { context, source }
}

/// What the pod network is made of.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// All pod addresses of the cluster.
    pub cluster_cidr: Cidr,
    /// This node's part of them.
    pub pod_cidr: Cidr,
    /// The bridge's name, at most 15 bytes.
    pub bridge: String,
    /// The bridge's owner, shown as its alias.
    pub owner: String,
    /// The metric that this node's routes are known by.
    pub metric: u32,
}

/// The node's pod network.
#[derive(Debug)]
pub struct Network {
    config: NetworkConfig,
    pool: Pool,
}

impl Network {
    /// Makes the bridge and its routes, and reads which pod holds which address.
    #[tasks::boxed]
    pub async fn open(config: NetworkConfig, record: &Path) -> Result<Self, NetworkError> {
        let pool =
            Pool::open(config.pod_cidr, record).map_err(kernel(record.display().to_string()))?;
        link::ensure_bridge(&config, pool.gateway()).await?;
        claim(config.cluster_cidr, config.metric).await?;
        sysctls(&config.bridge)?;
        Ok(Self { config, pool })
    }

    /// The node's address on the bridge.
    pub fn gateway(&self) -> Ipv4Addr {
        self.pool.gateway()
    }

    /// The address that a pod holds or shall hold, kept on disk before anybody uses it.
    pub fn address(&self, uid: &str) -> Result<Ipv4Addr, NetworkError> {
        self.pool
            .assign(uid)
            .map_err(kernel("recording an address"))?
            .ok_or(NetworkError::Exhausted(self.config.pod_cidr))
    }

    /// Connects the network namespace `netns` of pod `uid` and gives it its address.
    #[tasks::boxed]
    pub async fn attach(&self, uid: &str, netns: OwnedFd) -> Result<Ipv4Addr, NetworkError> {
        let address = self.address(uid)?;
        link::connect(&self.config, uid, &netns).await?;
        link::configure(netns, address, self.config.pod_cidr, self.pool.gateway()).await?;
        Ok(address)
    }

    /// Takes the pod's interface away; its address stays its own. Not an error if it had none.
    #[tasks::boxed]
    pub async fn disconnect(&self, uid: &str) -> Result<(), NetworkError> {
        link::disconnect(uid).await
    }

    /// Takes the pod's interface away and frees its address. Not an error if it had none.
    pub async fn detach(&self, uid: &str) -> Result<(), NetworkError> {
        self.disconnect(uid).await?;
        self.pool.release(uid).map_err(kernel("freeing an address"))
    }
}

/// The bridge's alias: `owner`, cut to the kernel's limit.
pub fn alias(owner: &str) -> &str {
    &owner[..owner.floor_char_boundary(ALIAS_BYTES)]
}

/// Removes the bridge and the interfaces of its pods. Not an error if there are none. Where the bridge
/// is shared, `uids` tell which pods are ours.
#[tasks::boxed]
pub async fn remove(bridge: &str, uids: &[String]) -> Result<(), NetworkError> {
    link::remove_bridge(bridge, uids).await
}

/// The IPv4 routes of the main table.
#[tasks::boxed]
pub async fn list_routes() -> Result<Vec<Route>, NetworkError> {
    routes::all().await
}

/// Adds an `unreachable` route for the range, so that packets to unassigned addresses are refused
/// on this node.
#[tasks::boxed]
pub async fn claim(range: Cidr, metric: u32) -> Result<(), NetworkError> {
    routes::refuse(range, metric).await
}

/// Removes the routes that `own` picks.
pub async fn remove_routes(own: impl Fn(&Route) -> bool) -> Result<(), NetworkError> {
    routes::remove(own).await
}

/// Settings the pod network needs in the node's network namespace.
fn sysctls(bridge: &str) -> Result<(), NetworkError> {
    let set = |name: &str, value: &str| {
        let path = format!("/proc/sys/net/{name}");
        match std::fs::read_to_string(&path) {
            Ok(present) if present.trim() == value => Ok(()),
            _ => std::fs::write(&path, value).map_err(kernel(path)),
        }
    };
    set("ipv4/ip_forward", "1")?;
    // Replies from a Service return by another path than the request took, so `rp_filter` must be
    // loose. The kernel uses the higher of the link's own setting and that for all links.
    let filter = |link: &str| format!("ipv4/conf/{link}/rp_filter");
    let is_strict = |link: &str| {
        let path = format!("/proc/sys/net/{}", filter(link));
        std::fs::read_to_string(path).is_ok_and(|on| on.trim() == "1")
    };
    if is_strict("all") || is_strict(bridge) {
        set(&filter(bridge), "2")?;
    }
    // The node's own programs reach node ports at 127.0.0.1: their packets cross the bridge under that
    // address before they get another. The packet filter keeps everybody else's out.
    set(&format!("ipv4/conf/{bridge}/route_localnet"), "1")?;
    // Absent where br_netfilter cannot be loaded; Services then work between nodes and from the node,
    // not between two pods of one node, and preflight says so.
    if preflight::bridge_netfilter() {
        set("bridge/bridge-nf-call-iptables", "1")?;
    }
    Ok(())
}
