//! `--expose-metrics`: the ports at which Prometheus scrapes the components that have no server of
//! their own.
//!
//! Each [`Job`] has the port and the name that it has in a cluster of kubeadm. `server` answers at
//! the port from the component's own registry. Our components are no pods, so no selector finds
//! them; `discovery` keeps a Service with their addresses instead.

mod discovery;
mod server;

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use anyhow::Context as _;

use super::cluster::Setup;
use super::config::StoreConfig;
use controller_runtime::Context;
use server::{Security, Server};
use tasks::Tasks;

/// The flag that opens the ports.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
#[non_exhaustive]
pub struct MetricsOptions {
    /// Serve metrics for Prometheus at all addresses: controllers (port 10257) and scheduler (10259)
    /// by HTTPS to tokens that may get /metrics; proxy (10249), DNS (9153) and store (2381) by HTTP
    /// to anybody. Give it to every machine. API server and kubelet always serve theirs
    #[arg(long)]
    pub expose_metrics: bool,
}

/// A component as Prometheus sees it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Job {
    /// The label `job` that the community's rules expect.
    name: &'static str,
    /// Its Service in `kube-system`, and the name of the port there.
    service: &'static str,
    port_name: &'static str,
    pub(crate) port: u16,
    /// It runs on the masters, and not on every node.
    is_of_masters: bool,
}

const HTTPS: &str = "https-metrics";
const HTTP: &str = "http-metrics";

pub(crate) const CONTROLLERS: Job = Job::of_masters("kube-controller-manager", HTTPS, 10257);
pub(crate) const SCHEDULER: Job = Job::of_masters("kube-scheduler", HTTPS, 10259);
const STORE: Job = Job::of_masters("kube-etcd", HTTP, 2381);
pub(crate) const PROXY: Job =
    Job { is_of_masters: false, ..Job::of_masters("kube-proxy", HTTP, 10249) };
pub(crate) const DNS: Job = Job {
    name: "coredns",
    service: api::cluster_dns::NAME,
    port_name: "metrics",
    port: 9153,
    is_of_masters: false,
};
const JOBS: [&Job; 5] = [&CONTROLLERS, &SCHEDULER, &STORE, &PROXY, &DNS];

impl Job {
    const fn of_masters(name: &'static str, port_name: &'static str, port: u16) -> Self {
        Self { name, service: name, port_name, port, is_of_masters: true }
    }
}

impl MetricsOptions {
    /// The context for the component of `job`. With the flag, its metrics are served until `stage`
    /// stops.
    pub(crate) fn expose(
        self,
        job: &Job,
        context: &Context,
        data_dir: &Path,
        (stage, root): (&Tasks, &Tasks),
    ) -> anyhow::Result<Context> {
        let context = context.with_own_metrics();
        if self.expose_metrics {
            let security = (job.port_name == HTTPS).then(|| Security::read(&data_dir.join("pki")));
            let server = Server::new(context.separate(), security.transpose()?);
            let listener = listen(job.port).with_context(|| {
                let Job { name, port, .. } = job;
                format!("--expose-metrics: cannot listen on port {port} for {name}")
            })?;
            stage.spawn("metrics", root, server.run(listener, stage.token()));
        }
        Ok(context)
    }

    /// Where the embedded store is to serve its metrics and its health.
    pub(crate) fn store_url(self) -> Option<String> {
        self.expose_metrics.then(|| format!("http://0.0.0.0:{}", STORE.port))
    }

    /// The ports that are opened on a node, or on a master that is one.
    pub(crate) fn ports(self, is_master: bool) -> impl Iterator<Item = u16> {
        let is_here = move |job: &&Job| self.expose_metrics && (is_master || !job.is_of_masters);
        JOBS.into_iter().filter(is_here).map(|job| job.port)
    }
}

/// On a master: keeps the jobs' Services, or without the flag removes those of an earlier run.
pub(crate) fn start_discovery(setup: &Setup<'_>, context: &Context, stage: &Tasks, root: &Tasks) {
    let context = context.separate();
    if setup.options.metrics.expose_metrics {
        let has_store = matches!(setup.config.store, StoreConfig::Embedded(_));
        let publishing = discovery::publish(context, setup.ranges.cluster, has_store);
        stage.spawn("discovery of metrics", root, publishing);
    } else {
        stage.spawn("discovery of metrics", root, discovery::withdraw_all(context));
    }
}

fn listen(port: u16) -> std::io::Result<tokio::net::TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
    listener.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(listener)
}
