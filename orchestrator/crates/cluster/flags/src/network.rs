//! The flags of the pod network and of the cluster's DNS server.

use std::path::PathBuf;

use anyhow::Context as _;

use api::validate::names::dns_subdomain;

const DEFAULT_DOMAIN: &str = "cluster.local";

/// Flags of the node's pod network.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct NetworkFlags {
    /// MTU of new pods, and of all pod traffic between nodes [default: that of the default route;
    /// between nodes, vxlan takes 50 bytes of it, or 70 over IPv6, and WireGuard 80]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u16).range(576..))]
    pub mtu: Option<u16>,
    /// Add no rules for pods and other nodes to this host's firewall (iptables, ufw, nftables, firewalld); the log
    /// then names those that it lacks
    #[arg(long)]
    pub no_firewall_rules: bool,
    #[command(flatten)]
    pub resolver: ResolverFlags,
}

/// Flags that the kubelet and the DNS server must agree on.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct ResolverFlags {
    /// Domain of the names of Services and pods, as in SERVICE.NAMESPACE.svc.DOMAIN; pods that run
    /// keep the former one until they are replaced
    #[arg(long, value_name = "DOMAIN", default_value = DEFAULT_DOMAIN, value_parser = domain)]
    pub cluster_domain: String,
    /// File with the DNS servers for names outside the cluster, and the search domains of pods
    /// [default: /etc/resolv.conf]
    #[arg(long, value_name = "FILE")]
    pub resolv_conf: Option<PathBuf>,
}

/// Flags of the DNS server. The ConfigMap `kube-system/cluster-dns` adds to them.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct DnsFlags {
    /// A name that pods resolve to this address, e.g. nas.home=192.168.1.5 or *.apps.home=10.0.0.2;
    /// may be repeated
    #[arg(long, value_name = "NAME=IP")]
    pub dns_host: Vec<String>,
    /// The DNS server for a domain, e.g. corp.example=10.0.0.53; the domain . stands for all; may be
    /// repeated
    #[arg(long, value_name = "DOMAIN=IP[:PORT]")]
    pub dns_forward: Vec<String>,
}

impl Default for ResolverFlags {
    fn default() -> Self {
        Self { cluster_domain: DEFAULT_DOMAIN.to_owned(), resolv_conf: None }
    }
}

impl ResolverFlags {
    /// The cluster's domain, in lower case and without a last dot.
    pub fn cluster_domain(&self) -> &str {
        &self.cluster_domain
    }

    /// The absolute path of `--resolv-conf`, which must be readable.
    #[doc(hidden)]
    pub fn checked_resolv_conf(&self) -> anyhow::Result<Option<PathBuf>> {
        let Some(path) = &self.resolv_conf else { return Ok(None) };
        std::fs::read(path).with_context(|| format!("--resolv-conf {}", path.display()))?;
        Ok(Some(std::path::absolute(path)?))
    }
}

impl DnsFlags {
    /// The further names and servers, for a cluster with this domain.
    #[doc(hidden)]
    pub fn custom(&self, domain: &str) -> anyhow::Result<dns::Custom> {
        let mut custom = dns::Custom::default();
        each_pair("--dns-host", &self.dns_host, |name, ip| custom.add_host(name, ip, domain))?;
        each_pair("--dns-forward", &self.dns_forward, |zone, server| {
            custom.add_forwarder(zone, server, domain)
        })?;
        Ok(custom)
    }
}

/// Calls `add` with the two sides of each `NAME=IP`.
fn each_pair(
    flag: &str,
    values: &[String],
    mut add: impl FnMut(&str, &str) -> Result<(), String>,
) -> anyhow::Result<()> {
    for value in values {
        let (name, address) =
            value.split_once('=').with_context(|| format!("{flag} {value}: expected NAME=IP"))?;
        add(name, address).map_err(|why| anyhow::anyhow!("{flag} {value}: {why}"))?;
    }
    Ok(())
}

fn domain(text: &str) -> Result<String, String> {
    let domain = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let problem = dns_subdomain(&domain).into_iter().next();
    problem.map_or(Ok(domain), Err)
}
