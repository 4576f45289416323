//! The network between the clusters of a federation: a route to the pods of each of their nodes.
//!
//! ```text
//! unreachable 10.245.0.0/16                                           another cluster
//! 10.245.1.0/24 via 10.245.1.1 dev orch-…-c onlink src 10.244.0.1     one of its nodes
//! ```
//!
//! The entries are those of the cluster's own peers, but on a second vxlan device, whose `table`
//! trusts its senders less. The device exists only while another cluster has a node on another
//! machine. Clusters on one machine reach each other by the routes that each has anyway (`plan`).
//!
//! It carries only IPv4, so that must be the primary family.

mod plan;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::Ordering;

use linux::nftables::Change;
use rtnetlink::Handle;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use object_model::{IpFamily, IpRange};

pub use self::plan::{ClusterNetwork, ClusterSet, ROUTED_RANGES, routed_ranges};
use super::filter::{self, AddressSets, Filter};
use super::links::{self, CLUSTER_SET_PROTOCOL, Links};
use super::{MeshOptions, Peer, Peers, RETRY, SETTLE, events};
use crate::link::{self, with_netlink};
use crate::monitor::Monitor;
use crate::{Network, NetworkError, blocking, kernel, routes};

/// The vxlan device by which the node of a bridge reaches other clusters.
pub(crate) fn device_name(bridge: &str) -> String {
    format!("{bridge}-c")
}

/// Removes the device and the table of a bridge. Not an error if there are none.
pub(crate) async fn remove(bridge: &str) -> Result<(), NetworkError> {
    let device = device_name(bridge);
    links::remove_device(&device).await?;
    write_table(move || filter::remove(&device)).await
}

/// Keeps writes in order: one whose caller was dropped goes on, and must not overtake the next.
async fn write_table(
    write: impl FnOnce() -> Result<(), NetworkError> + Send + 'static,
) -> Result<(), NetworkError> {
    static WRITER: Mutex<()> = Mutex::const_new(());
    let guard = WRITER.lock().await;
    blocking(move || {
        let _guard = guard;
        write()
    })
    .await
}

impl Network {
    /// How the node at `address` reaches the clusters of `set`.
    pub fn cluster_set_options(&self, address: Ipv4Addr, set: &ClusterSet) -> MeshOptions {
        let address = IpAddr::from(address);
        let has_tunnels = set.tunnels(address).next().is_some();
        let port = if has_tunnels { set.vxlan_port } else { None };
        let pods = self.config.cluster_cidr.primary().to_ipv4();
        let vxlan = pods.zip(port).map(|(pods, port)| plan::vxlan(pods, port));
        MeshOptions { vxlan, ..MeshOptions::new(address.into()) }
    }

    /// Keeps the routes to the clusters of `set`, and removes those to others. Puts the nodes that
    /// should answer probes into `probed`. Never returns; when it is dropped, the routes stay.
    #[tasks::boxed]
    pub async fn connect_clusters(
        &self,
        options: &MeshOptions,
        set: &ClusterSet,
        probed: &Peers,
    ) -> ! {
        let links = Links::to_clusters(self, options);
        let table = table::table(self, options, set);
        let mut mesh =
            ClusterMesh { network: self, options, set, probed, links, table, logged: None };
        loop {
            let Err(error) = Box::pin(mesh.follow()).await;
            // A new failure is most likely a race with the change that is being repaired.
            let problem = Some(error.to_string());
            let pause = if mesh.logged == problem { RETRY } else { SETTLE };
            mesh.log(problem);
            sleep(pause).await;
        }
    }
}

/// The state of [`Network::connect_clusters`].
struct ClusterMesh<'a> {
    network: &'a Network,
    options: &'a MeshOptions,
    set: &'a ClusterSet,
    probed: &'a Peers,
    links: Links<'a>,
    table: (Filter, AddressSets),
    logged: Option<String>,
}

impl ClusterMesh<'_> {
    /// Starts from whatever is in the kernel. Returns when the kernel's state is in doubt.
    async fn follow(&mut self) -> Result<!, NetworkError> {
        // The port closes before its guard goes.
        if self.options.vxlan.is_none() {
            self.sync_routes().await?;
        }
        if self.set.clusters.is_empty() {
            remove(&self.network.config.bridge).await?;
            self.probed.0.clusters_routed.notify_one();
            return std::future::pending().await;
        }
        let failed = || kernel("watching the host's network");
        let mut monitor = Monitor::with_neighbours(IpFamily::V4.into()).map_err(failed())?;
        let own = self.network.config.cluster_cidr;
        let mut afresh = true;
        loop {
            let (filter, sets) = self.table.clone();
            write_table(move || filter.ensure(&sets, afresh)).await?;
            self.sync_routes().await?;
            self.probed.0.clusters_routed.notify_one();
            afresh = false;
            let routes =
                |kind, body: &[u8]| events::concerns_clusters(kind, body, &self.links, own);
            let rules = |change: Change<'_>| events::changes_table(change, &self.table.0);
            monitor.next(routes, rules).await.map_err(failed())?;
            let rest = async { while monitor.next(routes, rules).await.is_ok() {} };
            let _ = timeout(SETTLE, rest).await;
        }
    }

    async fn sync_routes(&mut self) -> Result<(), NetworkError> {
        with_netlink(async |handle| self.write_routes(&handle).await).await
    }

    /// Makes or removes the device, writes all routes, and then removes those that are left over.
    async fn write_routes(&mut self, handle: &Handle) -> Result<(), NetworkError> {
        let metric = self.network.config.metric;
        let links = link::all().await?;
        let present = routes::list(&links).await?;
        let mtu = self.links.sync_device(handle, self.options.vxlan, &present, &links).await?;
        let mut host = Vec::new();
        let mut own = BTreeSet::new();
        for (message, route) in present {
            if !links::leads_to_cluster(&message) {
                host.push(route);
            } else if route.metric == metric {
                own.insert(route.range);
            }
        }
        let wanted = self.set.routes(self.options.address.primary(), &host);
        let mut probed = BTreeMap::new();
        for (range, tunnel) in wanted.by_range {
            own.remove(&range);
            match tunnel {
                Some(plan::Tunnel { cluster, peer, vxlan }) => {
                    self.links.add(handle, &peer, Some(vxlan)).await?;
                    probed.insert(format!("cluster {cluster} in {range}"), peer);
                }
                None => routes::refuse_as(handle, range, metric, CLUSTER_SET_PROTOCOL).await?,
            }
        }
        // A forwarding entry is deleted whatever its address, if none is given.
        let address = IpFamily::V4.unspecified();
        let gone = |range: IpRange| Peer::new(range.into(), address.into());
        self.links.remove(&Vec::from_iter(own.into_iter().map(gone))).await?;
        self.probed.0.mtu.store(mtu, Ordering::Relaxed);
        self.probed.0.wanted.lock().by_name = probed;
        self.log(wanted.problem);
        Ok(())
    }

    fn log(&mut self, problem: Option<String>) {
        if self.logged != problem
            && let Some(problem) = &problem
        {
            logging::warn!("{problem}");
        }
        self.logged = problem;
    }
}
