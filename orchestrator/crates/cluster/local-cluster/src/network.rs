//! The network of a local cluster. To the host its machines are what pods are to a node: each has a
//! veth pair on a bridge, for which the host forwards and opens its firewall.
//!
//! ```text
//! host 192.168.240.1 ── bridge ─┬─ master-1  192.168.240.2    10.244.0.0/24 via 192.168.240.2
//!   masquerades what leaves     ├─ node-1    192.168.240.3    10.244.1.0/24 via 192.168.240.3
//!                               └─ ...                        10.96.0.0/12  via a node that runs
//! ```
//!
//! The host claims the pod and Service ranges as a single `up` does, so no packet for them follows
//! its default route. The routes on the right let it reach pods and ClusterIPs. The machines have
//! only IPv4, so with dual stack the host reaches no IPv6 address of the cluster.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use sha2::{Digest as _, Sha256};

use crate::layout::Layout;
use crate::machine::{Ending, Machine};
use base::resolv_conf::{self, ResolvConf};
use host::footprint::Footprint;
use object_model::{IpRange, Ips};
use pod_network::{NetworkConfig, Pool};

const ADDRESSES_FILE: &str = "addresses.json";
/// Between two looks for the table, which a reload of the host's firewall may have flushed.
const TABLE_CHECK: Duration = Duration::from_secs(2);

/// The host's side of the machines' network.
pub(crate) struct Network {
    bridge: pod_network::Network,
    footprint: Footprint,
}

impl Network {
    /// Makes what is missing of it. The caller holds the [lock](super::layout::lock).
    pub(crate) async fn open(layout: &Layout) -> anyhow::Result<Self> {
        let footprint = footprint(&layout.data_dir);
        let config = NetworkConfig {
            cluster_cidr: layout.range.into(),
            pod_cidr: layout.range.into(),
            bridge: footprint.bridge.clone(),
            owner: layout.data_dir.display().to_string(),
            metric: footprint.metric,
            mtu: None,
            no_firewall_rules: layout.flags.get("no-firewall-rules").is_some(),
            resolv_conf: None,
            mesh: None,
            cni: None,
            chain: None,
        };
        pod_network::masquerade(&footprint.table, &footprint.bridge)?;
        let addresses = layout.data_dir.join(ADDRESSES_FILE);
        let bridge = pod_network::Network::open(config, &addresses).await?;
        Ok(Self { bridge, footprint })
    }

    /// Repairs the bridge and the firewall's rules whenever the host changes them.
    pub(crate) async fn maintain(&self) -> ! {
        let table = async {
            loop {
                tokio::time::sleep(TABLE_CHECK).await;
                // A failure is tried again.
                let _ = pod_network::masquerade(&self.footprint.table, &self.footprint.bridge);
            }
        };
        tokio::select! {
            never = self.bridge.maintain() => never,
            never = table => never,
        }
    }

    /// The host's address.
    pub(crate) fn gateway(&self) -> IpAddr {
        self.bridge.gateway().primary()
    }

    /// A machine's address; it gets one if it has none.
    pub(crate) fn address(&self, machine: &Machine) -> anyhow::Result<IpAddr> {
        Ok(self.bridge.address(&uid(machine))?.primary())
    }

    /// Switches a machine on, unless it is, and connects it.
    pub(crate) async fn boot(&self, machine: &Machine) -> anyhow::Result<()> {
        if machine.is_on() {
            return Ok(());
        }
        // New namespaces would leave its pods in the old ones, without a network.
        ensure!(
            !machine.has_processes().await,
            "the process that kept the namespaces of machine {} was killed; `{}` ends what still \
             runs in them",
            machine.name,
            advice::command!("machine stop {} --power-off", machine.name)
        );
        let mut resolver = resolv_conf::read(Path::new("/etc/resolv.conf"));
        if has_local_resolver(&resolver) {
            resolver.servers = vec![self.gateway().to_string()];
        }
        let host = machine.clone();
        let text = resolver.text();
        let booted = async {
            tokio::task::spawn_blocking(move || host.switch_on(&text)).await??;
            self.bridge.attach(&uid(machine), machine.namespace("net")?.into()).await?;
            anyhow::Ok(())
        };
        let outcome = booted.await;
        if outcome.is_err() {
            machine.kill_all(Ending::PowerCut).await?;
        }
        outcome.with_context(|| format!("cannot start machine {}", machine.name))
    }

    /// Takes a machine's link away at once, and then kills its processes: its peers hear nothing of
    /// their end.
    pub(crate) async fn power_off(&self, machine: &Machine) -> anyhow::Result<()> {
        self.bridge.disconnect(&uid(machine)).await?;
        machine.kill_all(Ending::PowerCut).await
    }

    /// Frees the address of a machine that is removed.
    pub(crate) async fn release(&self, machine: &Machine) -> anyhow::Result<()> {
        Ok(self.bridge.detach(&uid(machine)).await?)
    }

    /// Leads the host's packets for a range to a machine.
    pub(crate) async fn route(&self, range: IpRange, machine: IpAddr) -> anyhow::Result<()> {
        Ok(pod_network::route_via(range, machine, self.footprint.metric).await?)
    }
}

/// The names of the cluster's bridge and table on the host, and the metric of its routes.
pub(crate) fn footprint(data_dir: &Path) -> Footprint {
    Footprint::of(data_dir, None)
}

/// The address that a machine got when it was added.
pub(crate) fn address(layout: &Layout, machine: &Machine) -> anyhow::Result<IpAddr> {
    let address = Pool::open(layout.range.into(), &layout.data_dir.join(ADDRESSES_FILE))
        .and_then(|pool| pool.assign(&uid(machine)));
    address?.map(Ips::primary).with_context(|| format!("no address is left in {}", layout.range))
}

/// Chooses the machines' range: `before`, or else the first that the host does not route and that
/// lies in none of the `reserved` ranges.
pub(crate) async fn choose_range(
    data_dir: &Path,
    before: Option<IpRange>,
    reserved: [IpRange; 2],
) -> anyhow::Result<IpRange> {
    let own = footprint(data_dir);
    let mut routes = pod_network::list_routes().await?;
    routes.retain(|route| !own.owns(route) && route.range.prefix_length() > 1);
    let taken = Vec::from_iter(routes.iter().map(|route| route.range).chain(reserved));
    let Some(range) = before else {
        return free_range(&taken).context("this machine has no private range left for machines");
    };
    // A wider route, such as a VPN's, is no obstacle: ours is more specific.
    let mut within = taken.iter().filter(|other| other.prefix_length() >= range.prefix_length());
    match within.find(|other| other.overlaps(range)) {
        Some(other) => anyhow::bail!(
            "the machines' range {range} overlaps {other}, which this machine now uses for \
             another network"
        ),
        None => Ok(range),
    }
}

fn free_range(taken: &[IpRange]) -> Option<IpRange> {
    let prefixes = ["192.168", "172.31", "10.255"].into_iter();
    let candidates =
        prefixes.flat_map(|prefix| (240..=255).map(move |third| format!("{prefix}.{third}.0/24")));
    let mut candidates = candidates.filter_map(|text| text.parse::<IpRange>().ok());
    candidates.find(|range| taken.iter().all(|other| !other.overlaps(*range)))
}

/// Whether the host's first name server listens on its loopback, where no machine reaches it.
pub(crate) fn has_local_resolver(host: &ResolvConf) -> bool {
    host.addresses().first().is_some_and(IpAddr::is_loopback)
}

/// Removes the bridge, the table and the routes.
pub(crate) async fn remove(data_dir: &Path) -> anyhow::Result<()> {
    let footprint = footprint(data_dir);
    pod_network::remove(&footprint.bridge, &[]).await?;
    proxy::teardown(&footprint.table)?;
    Ok(pod_network::remove_routes(|route| footprint.owns(route)).await?)
}

/// What the machine's address and link are known by, as a pod's are by its uid.
fn uid(machine: &Machine) -> String {
    let digest = Sha256::digest(machine.dir().as_os_str().as_encoded_bytes());
    hex::encode(&digest[..6])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_take_a_range_that_the_host_does_not_use() {
        for (taken, free) in [
            (&["192.168.1.0/24"][..], Some("192.168.240.0/24")),
            (&["192.168.240.0/23"], Some("192.168.242.0/24")),
            (&["192.168.0.0/16"], Some("172.31.240.0/24")),
            (&["192.168.0.0/16", "172.16.0.0/12", "10.0.0.0/8"], None),
        ] {
            let taken = Vec::from_iter(taken.iter().map(|text| text.parse().expect("a range")));
            assert_eq!(free_range(&taken).map(|range| range.to_string()).as_deref(), free);
        }
    }
}
