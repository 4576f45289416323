//! `--expose-metrics`, and the ports that it opens.
//!
//! Each [`Job`] has the port and the name that it has in a cluster of kubeadm.

/// The flag that opens the ports.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
#[non_exhaustive]
pub struct MetricsFlags {
    /// Serve metrics for Prometheus at all addresses: controllers (port 10257) and scheduler (10259)
    /// by HTTPS to tokens that may get /metrics; proxy (10249), DNS (9153) and store (2381) by HTTP
    /// to anybody. Give it to every machine. API server and kubelet always serve theirs
    #[arg(long)]
    pub expose_metrics: bool,
}

/// A component as Prometheus sees it.
#[derive(Debug, PartialEq, Eq)]
pub struct Job {
    /// The label `job` that the community's rules expect.
    pub name: &'static str,
    /// Its Service in `kube-system`, and the name of the port there.
    pub service: &'static str,
    pub port_name: &'static str,
    pub port: u16,
    /// It runs on the masters, and not on every node.
    pub is_of_masters: bool,
}

pub const HTTPS: &str = "https-metrics";
const HTTP: &str = "http-metrics";

pub const CONTROLLERS: Job = Job::of_masters("kube-controller-manager", HTTPS, 10257);
pub const SCHEDULER: Job = Job::of_masters("kube-scheduler", HTTPS, 10259);
pub const STORE: Job = Job::of_masters("kube-etcd", HTTP, 2381);
pub const PROXY: Job = Job { is_of_masters: false, ..Job::of_masters("kube-proxy", HTTP, 10249) };
pub const DNS: Job = Job {
    name: "coredns",
    service: api::cluster_dns::NAME,
    port_name: "metrics",
    port: api::cluster_dns::METRICS_PORT,
    is_of_masters: false,
};
pub const JOBS: [&Job; 5] = [&CONTROLLERS, &SCHEDULER, &STORE, &PROXY, &DNS];

impl Job {
    const fn of_masters(name: &'static str, port_name: &'static str, port: u16) -> Self {
        Self { name, service: name, port_name, port, is_of_masters: true }
    }
}

#[doc(hidden)]
impl MetricsFlags {
    /// Where the embedded store is to serve its metrics and its health.
    pub fn store_url(self) -> Option<String> {
        self.expose_metrics.then(|| format!("http://0.0.0.0:{}", STORE.port))
    }

    /// The ports that are opened on a node, or on a master that is one.
    pub fn ports(self, is_master: bool) -> impl Iterator<Item = u16> {
        let is_here = move |job: &&Job| self.expose_metrics && (is_master || !job.is_of_masters);
        JOBS.into_iter().filter(is_here).map(|job| job.port)
    }
}
