//! Which of a machine's addresses reaches the masters. A route does not tell: with a public and a
//! private link there is one to each address of a master, and a firewall may close either.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use api::IpFamily;
use api::ip::{is_public, join_host_port};
use host::addresses::source_towards;
use host::discovery;
use host::progress::Progress;
use join::Membership;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most addresses that a node at another site tries.
const PUBLIC_MAX: usize = 32;

/// The `servers` that prove to be masters of the data directory's cluster, in their order.
pub(crate) async fn answering(data_dir: &Path, servers: &[SocketAddr]) -> Vec<SocketAddr> {
    let probes = servers.iter().copied().map(|server| async move {
        timeout(PROBE_TIMEOUT, join::locate(data_dir, &server.to_string())).await.ok()?.ok()
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// The public addresses that may lead to masters: that at which the machine has joined, and those of
/// the API's names at `port`.
pub(crate) async fn public_addresses(membership: &Membership, port: u16) -> Vec<SocketAddr> {
    let names = membership.settings.tls_sans.iter().filter(|name| !name.contains('*'));
    let named = names.map(|name| join_host_port(name, port));
    let servers = membership.joined_at.clone().into_iter().chain(named).take(PUBLIC_MAX);
    let lookups = servers
        .flat_map(|server| IpFamily::ALL.map(|family| discovery::resolve(server.clone(), family)));

    let found = join_all(lookups).await.into_iter().flatten();
    let public: BTreeSet<_> = found.filter(|server| is_public(server.ip())).collect();
    public.into_iter().take(PUBLIC_MAX).collect()
}

/// The ways from a machine to its masters.
pub(crate) struct MasterAddresses {
    masters: Vec<SocketAddr>,
    /// Where it has joined, which may be a balancer.
    entrance: Vec<SocketAddr>,
}

impl MasterAddresses {
    pub(crate) async fn new(masters: &[SocketAddr], membership: &Membership) -> Self {
        let family = membership.settings.cluster_cidr.families().primary();
        let entrance = match membership.joined_at.clone() {
            Some(server) => discovery::resolve(server, family).await,
            None => Vec::new(),
        };
        Self { masters: masters.to_vec(), entrance }
    }

    /// The addresses by which they leave this machine.
    pub(crate) fn sources(&self) -> BTreeSet<IpAddr> {
        self.masters.iter().chain(&self.entrance).filter_map(source_towards).collect()
    }

    /// The masters that answer, or else the entrance if that does.
    pub(crate) async fn open(&self, data_dir: &Path) -> Vec<SocketAddr> {
        let (masters, entrance) =
            tokio::join!(answering(data_dir, &self.masters), answering(data_dir, &self.entrance));
        if masters.is_empty() { entrance } else { masters }
    }

    /// The servers towards which a starting machine takes its address. If all ways leave by one
    /// address, nobody is asked.
    pub(crate) async fn choose(&self, data_dir: &Path) -> Vec<SocketAddr> {
        let open = if self.sources().len() > 1 { self.open(data_dir).await } else { Vec::new() };
        if open.is_empty() { [&self.masters[..], &self.entrance].concat() } else { open }
    }

    /// Warns if the masters are known on another link than the one by which the machine has joined.
    pub(crate) fn warn_of_other_link(&self, progress: &Progress) {
        let first = |servers: &[SocketAddr]| {
            servers.iter().find_map(|server| Some((server.ip(), source_towards(server)?)))
        };
        if let Some((master, used)) = first(&self.masters)
            && let Some((entrance, joined)) = first(&self.entrance)
            && used.is_ipv4() == joined.is_ipv4()
            && used != joined
        {
            progress.warn(&format!(
                "this machine has joined at {entrance}, but a master advertises {master}, which \
                 is on another network. The pods' traffic crosses that network unencrypted. If it \
                 is public, start the masters with --node-ip and their private addresses"
            ));
        }
    }
}
