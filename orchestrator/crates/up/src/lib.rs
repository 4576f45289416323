//! `orchestrator up`: a whole cluster in one process.
//!
//! ```text
//! flags ─ config ─▶ data directory ─▶ certificates ─▶ store ─▶ API server ─▶ scheduler, controllers
//!                                                                    └─▶ kubelet, proxy ─▶ node Ready
//! ```
//!
//! Each step is one line on the terminal. Problems with the machine (not root, ports, address
//! ranges, the data directory) are detected before the store is opened. After that the process
//! waits for the first of: Ctrl-C, SIGTERM, a part that fails.
//!
//! Stopping goes backwards. Ctrl-C first stops the controllers, which would replace a stopping pod,
//! then the pods, gracefully; their objects stay, so the next `up` starts them again. A second
//! Ctrl-C, or SIGTERM, leaves the containers running: they belong to their shims, and the next `up`
//! adopts them.

mod access;
mod addons;
pub mod args;
mod backend;
pub mod check;
mod claim;
mod cluster;
pub mod config;
pub mod data_dir;
mod deprecated;
pub mod down;
mod exposure;
pub mod footprint;
mod host;
pub mod options;
mod progress;
pub mod ranges;
pub mod record;
pub mod root;
mod signals;
pub mod standalone;
pub mod status;

use std::net::{IpAddr, SocketAddr};

use anyhow::Context as _;
use backend::Backend;
use cluster::{Cluster, Listeners, Setup};
use config::{Config, StoreConfig};
use data_dir::DataDir;
use footprint::Footprint;
use kubeconfig::{Caller, Entry};
use options::UpOptions;
use pki::{Pki, Role};
use progress::Progress;
use ranges::Ranges;
use record::{KubeconfigEntry, NodeTrace, Record};
use signals::{ShutdownMode, Signals};

#[expect(deprecated, reason = "keeps the released paths")]
pub use crate::deprecated::alone;

/// [`run_with`] the default options.
pub fn run(args: args::Up) -> anyhow::Result<()> {
    run_with(args, &UpOptions::default())
}

/// Runs a cluster until it is asked to stop.
pub fn run_with(args: args::Up, options: &UpOptions) -> anyhow::Result<()> {
    let host_name = host::name().context("cannot read the host name")?;
    let config = Config::new(args, &host_name)?;
    options.kubelet.build()?;
    logging::filter(&config.log_level)?;
    if config.node.is_some() {
        root::require("a node (leave it out with --no-node)")?;
    }
    let mut progress = Progress::new();
    let data = DataDir::open(&config.data_dir)?;
    logging::to_file(&data.path().join("orchestrator.log"), &config.log_level)?;
    let runtime = runtime()?;
    let result = runtime.block_on(serve(&config, options, &host_name, &data, &mut progress));
    // A task still blocking a pool thread must not keep the process alive.
    runtime.shutdown_background();
    result
}

/// The runtime of every role with more than one task.
pub fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    raise_open_files();
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start worker threads")
}

/// Watches and connections each take a descriptor; the usual soft limit of 1024 is for `select`.
fn raise_open_files() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

async fn serve(
    config: &Config,
    options: &UpOptions,
    host_name: &str,
    data: &DataDir,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let mut signals = Signals::listen()?;
    progress.print(&format!(
        "orchestrator {}, data in {}",
        env!("CARGO_PKG_VERSION"),
        data.path().display()
    ));
    let before = Record::read(data.path())
        .with_context(|| format!("cannot read data directory {}", data.path().display()))?;
    let node = before.as_ref().and_then(|record| record.node.as_ref());
    let footprint = claim::footprint(data.path(), node).await;
    for finding in check::findings(data.path(), config.node.as_ref().map(|_| &footprint)) {
        progress.warn(&finding.text);
    }
    let listeners = match Listeners::bind(config).await {
        Ok(listeners) => listeners,
        Err(error) => return Err(claim::with_neighbours(error, &footprint).await),
    };
    let ranges = choose_ranges(config, before.as_ref(), &footprint).await?;
    let pki = certificates(config, ranges, host_name, data, progress)?;

    let backend = Backend::start(&config.store, &pki, data.path()).await?;
    let what = match &config.store {
        StoreConfig::Embedded(listen) => listen.url.clone(),
        StoreConfig::Remote(_) => {
            format!("{} (not in this process)", backend.access.endpoints.join(","))
        }
    };
    progress.done("store", &what);
    if matches!(&config.store, StoreConfig::Embedded(listen) if !listen.tls) {
        progress
            .warn("the store listens without TLS: every local user can read and change everything");
    }

    let kubeconfig = write_kubeconfig(config, &pki)?;
    // A node that once ran here leaves traces that `down` must find, also after a `--no-node`.
    let node = config.node.is_some().then(|| NodeTrace::of(ranges, &footprint));
    let record = Record {
        store: backend.access.clone(),
        kubeconfig: Some(kubeconfig.clone()),
        ranges: Some(ranges),
        node: node.or_else(|| before.and_then(|record| record.node)),
    };
    record
        .write(data.path())
        .with_context(|| format!("cannot write to data directory {}", data.path().display()))?;
    let setup = Setup {
        advertise: host::advertised(config.api, ranges)
            .context("cannot list this machine's addresses")?,
        config,
        options,
        ranges,
        footprint: &footprint,
        pki: &pki,
        data_dir: data.path(),
    };
    let started = tokio::select! {
        started = Cluster::start(&setup, backend.store.clone(), listeners, progress) => started,
        mode = signals.next() => {
            progress.print("Stopped before it was ready; pods stay as they are.");
            backend.shutdown().await;
            return if mode == ShutdownMode::StopPods { Err(anyhow::anyhow!("interrupted")) } else { Ok(()) };
        }
    };
    let result = match started {
        Ok(cluster) => {
            print_ready(progress, &kubeconfig, config.node.is_some());
            supervise(&cluster, &backend, &mut signals, progress).await
        }
        Err(error) => Err(error),
    };
    backend.shutdown().await;
    result
}

/// Waits for a signal or a failure, then stops the cluster.
async fn supervise(
    cluster: &Cluster,
    backend: &Backend,
    signals: &mut Signals,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    tokio::select! {
        mode = signals.next() => {
            cluster.stop(mode, signals, progress).await;
            Ok(())
        }
        failure = cluster.failed() => {
            cluster.abandon().await;
            Err(failure)
        }
        reason = backend.failed() => {
            cluster.abandon().await;
            Err(anyhow::anyhow!("store: {reason}"))
        }
    }
}

/// Chooses the cluster's address ranges.
async fn choose_ranges(
    config: &Config,
    before: Option<&Record>,
    footprint: &Footprint,
) -> anyhow::Result<Ranges> {
    if config.node.is_none() {
        return config.ranges.or(before.map(Record::ranges).unwrap_or_default());
    }
    claim::claim(config.ranges, before, footprint).await
}

fn certificates(
    config: &Config,
    ranges: Ranges,
    host_name: &str,
    data: &DataDir,
    progress: &mut Progress,
) -> anyhow::Result<Pki> {
    let names = host::names(host_name, &config.node_name, ranges, config.api.ip())
        .context("cannot list this machine's addresses")?;
    let now = time::OffsetDateTime::now_utc();
    let pki = Pki::open(&data.path().join("pki"), &names, now)?;
    let detail = match pki.renewed.len() {
        0 => String::new(),
        count => format!("{count} made"),
    };
    progress.done("certificates", &detail);
    Ok(pki)
}

/// Writes the kubeconfig; returns its path and context.
fn write_kubeconfig(config: &Config, pki: &Pki) -> anyhow::Result<KubeconfigEntry> {
    let admin = pki.identity(Role::Admin)?;
    let ip = config.api.ip();
    let host = if ip.is_unspecified() { IpAddr::from([127, 0, 0, 1]) } else { ip };
    let entry = Entry {
        server: format!("https://{}", SocketAddr::new(host, config.api.port())),
        ca_pem: pki.ca_pem.clone(),
        cert_pem: admin.cert_pem,
        key_pem: admin.key_pem,
    };
    let target = kubeconfig::locate(config.kubeconfig.as_deref(), &Caller::from_env())?;
    let context = kubeconfig::add(&target, &entry)?;
    Ok(KubeconfigEntry { path: target.path, context })
}

fn print_ready(progress: &Progress, kubeconfig: &KubeconfigEntry, with_node: bool) {
    let KubeconfigEntry { path, context } = kubeconfig;
    progress
        .print(&format!("The cluster is ready after {}. In a second terminal:", progress.total()));
    progress.print(&format!(
        "  kubectl get nodes     context \"{context}\" in {} is current",
        path.display()
    ));
    progress.print("  orchestrator env      variables for etcdctl");
    progress.print(if with_node {
        "Ctrl-C stops the pods and this process; pressed twice, the pods stay."
    } else {
        "Ctrl-C stops this process."
    });
}
