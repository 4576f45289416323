//! The pod network with its settings in two structs, as it was released.

mod mesh;
mod routes;

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use ::api::{Cidr, Ips, Object};
use tokio::sync::watch;

use crate::released::ipv4;

pub use self::mesh::{MeshOptions, Peer, Peers, Prober, admit_masters};
pub use self::routes::{Route, claim, list_routes, remove_route_via, remove_routes, route_via};
pub use ::pod_network::{
    ClusterNetwork, ClusterSet, CniOptions, Finding, NetworkError, Report, SHARED_BRIDGE,
    VXLAN_SUFFIX, Vxlan, alias, in_namespace, masquerade, preflight, release, remove,
};

#[deprecated(note = "renamed to `Route`")]
pub type Routed = Route;

#[deprecated(note = "renamed to `list_routes`")]
pub async fn routed() -> Result<Vec<Route>, NetworkError> {
    list_routes().await
}

pub mod programs {
    pub use ::pod_network::programs::find;
}

pub mod resolv_conf {
    pub use ::base::resolv_conf::{ResolvConf, name_servers, of_node, read};
}

#[derive(Debug, Clone)]
pub struct NetworkConfig {
    pub cluster_cidr: Cidr,
    pub pod_cidr: Cidr,
    pub bridge: String,
    pub owner: String,
    pub metric: u32,
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Options {
    pub mtu: Option<u32>,
    pub no_firewall_rules: bool,
    pub resolv_conf: Option<PathBuf>,
    pub mesh: Option<MeshOptions>,
    pub cni: Option<CniOptions>,
}

impl NetworkConfig {
    pub(super) fn with(self, options: Options) -> pod_network::NetworkConfig {
        pod_network::NetworkConfig {
            cluster_cidr: self.cluster_cidr.into(),
            pod_cidr: self.pod_cidr.into(),
            bridge: self.bridge,
            owner: self.owner,
            metric: self.metric,
            mtu: options.mtu,
            no_firewall_rules: options.no_firewall_rules,
            resolv_conf: options.resolv_conf,
            mesh: options.mesh.as_ref().map(MeshOptions::current),
            cni: options.cni,
            chain: None,
        }
    }
}

/// See [`pod_network::Network`].
#[derive(Debug)]
pub struct Network(pod_network::Network);

impl Network {
    #[tasks::boxed]
    pub async fn open(config: NetworkConfig, record: &Path) -> Result<Self, NetworkError> {
        Self::open_with(config, Options::default(), record).await
    }

    #[tasks::boxed]
    pub async fn open_with(
        config: NetworkConfig,
        options: Options,
        record: &Path,
    ) -> Result<Self, NetworkError> {
        pod_network::Network::open(config.with(options), record).await.map(Self)
    }

    pub fn has_plugin(&self) -> bool {
        self.0.has_plugin()
    }

    pub fn problem(&self) -> watch::Receiver<Option<String>> {
        self.0.problem()
    }

    pub fn resolv_conf(&self) -> resolv_conf::ResolvConf {
        self.0.resolv_conf()
    }

    pub fn gateway(&self) -> Ipv4Addr {
        ipv4::address(self.0.gateway())
    }

    pub fn address(&self, uid: &str) -> Result<Ipv4Addr, NetworkError> {
        self.0.address(uid).and_then(pod_address)
    }

    pub fn known_address(&self, uid: &str) -> Option<Ipv4Addr> {
        self.0.known_address(uid).and_then(ipv4::find_address)
    }

    #[tasks::boxed]
    pub async fn attach(&self, uid: &str, netns: OwnedFd) -> Result<Ipv4Addr, NetworkError> {
        self.0.attach(uid, netns).await.and_then(pod_address)
    }

    #[tasks::boxed]
    pub async fn connect(&self, pod: &Object, netns: OwnedFd) -> Result<Ipv4Addr, NetworkError> {
        self.0.connect(pod, netns).await.and_then(pod_address)
    }

    #[tasks::boxed]
    pub async fn check(&self, uid: &str) -> Result<(), NetworkError> {
        self.0.check(uid).await
    }

    #[tasks::boxed]
    pub async fn disconnect(&self, uid: &str) -> Result<(), NetworkError> {
        self.0.disconnect(uid).await
    }

    pub async fn detach(&self, uid: &str) -> Result<(), NetworkError> {
        self.0.detach(uid).await
    }

    #[tasks::boxed]
    pub async fn maintain(&self) -> ! {
        self.0.maintain().await
    }

    #[tasks::boxed]
    pub async fn connect_peers(&self, options: &MeshOptions, peers: &Peers) -> ! {
        self.0.connect_peers(&options.current(), &peers.0).await
    }

    pub fn cluster_set_options(&self, address: Ipv4Addr, set: &ClusterSet) -> MeshOptions {
        MeshOptions::of(self.0.cluster_set_options(address, set))
    }

    #[tasks::boxed]
    pub async fn connect_clusters(
        &self,
        options: &MeshOptions,
        set: &ClusterSet,
        probed: &Peers,
    ) -> ! {
        self.0.connect_clusters(&options.current(), set, &probed.0).await
    }
}

/// A CNI plugin chooses the addresses itself.
fn pod_address(addresses: Ips) -> Result<Ipv4Addr, NetworkError> {
    ipv4::find_address(addresses).ok_or_else(|| NetworkError::Kernel {
        context: addresses.to_string(),
        source: io::Error::other("the pod has no IPv4 address"),
    })
}

pub fn plugin_address(record: &Path, uid: &str) -> Option<Ipv4Addr> {
    ipv4::find_address(pod_network::plugin_address(record, uid)?)
}

/// See [`pod_network::Pool`].
#[derive(Debug)]
pub struct Pool(pod_network::Pool);

impl Pool {
    pub fn open(range: Cidr, record: &Path) -> io::Result<Self> {
        pod_network::Pool::open(range.into(), record).map(Self)
    }

    pub fn gateway(&self) -> Ipv4Addr {
        ipv4::address(self.0.gateway())
    }

    pub fn assign(&self, uid: &str) -> io::Result<Option<Ipv4Addr>> {
        Ok(self.0.assign(uid)?.and_then(ipv4::find_address))
    }

    pub fn release(&self, uid: &str) -> io::Result<()> {
        self.0.release(uid)
    }
}
