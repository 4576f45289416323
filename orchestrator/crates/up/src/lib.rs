//! `orchestrator up`: a whole cluster in one process.
//!
//! ```text
//! flags ─ config ─▶ data directory ─▶ certificates ─▶ store ─▶ API server ─▶ scheduler, controllers
//!                                                                    └─▶ kubelet, proxy ─▶ node Ready
//! ```
//!
//! Each step is one line on the terminal. Problems with the machine (not root, ports, address
//! ranges, the data directory) are detected before the store is opened. After that the process
//! waits for the first of: Ctrl-C, SIGTERM, a part that fails, a change of the machine. After such
//! a change it starts all parts anew, and they adopt the running pods.
//!
//! Stopping goes backwards. Ctrl-C first stops the controllers, which would replace a stopping pod,
//! then the pods, gracefully; their objects stay, so the next `up` starts them again. A second
//! Ctrl-C, or SIGTERM, leaves the containers running: they belong to their shims, and the next `up`
//! adopts them. While the machine shuts down, SIGTERM stops the pods too (`signals.rs`).

mod access;
pub mod args;
mod backend;
mod claim;
mod cluster;
pub mod config;
pub mod data_dir;
mod deprecated;
pub mod down;
mod exposure;
pub mod footprint;
mod host;
mod host_watch;
mod node_name;
mod notify;
mod range_change;
pub mod network;
mod node_flags;
mod oom;
mod maintenance;
pub mod options;
mod pod_flags;
mod progress;
pub mod ranges;
pub mod record;
mod reserve;
pub mod root;
pub mod secrets_encrypt;
mod signals;
mod stall;
pub mod snapshot;
pub mod standalone;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context as _;
use backend::Backend;
use cluster::{Cluster, Listeners, Setup};
use config::{Config, StoreConfig};
use data_dir::DataDir;
use footprint::Footprint;
use host_watch::HostWatch;
use kubeconfig::{Caller, Entry};
use nix::sys::stat::{Mode, umask};
use options::UpOptions;
use pki::{Pki, Role};
use progress::Progress;
use ranges::Ranges;
use record::{KubeconfigEntry, NodeTrace, Record};
use signals::{ShutdownMode, Signals};

#[expect(deprecated, reason = "keeps the released paths")]
pub use crate::deprecated::alone;

/// The log, in the data directory.
const LOG_FILE: &str = "orchestrator.log";
/// How long a restart waits for the threads of the run before.
const THREADS_TIMEOUT: Duration = Duration::from_secs(10);

/// [`run_with`] the default options.
pub fn run(args: args::Up) -> anyhow::Result<()> {
    run_with(args, &UpOptions::default())
}

/// Runs a cluster until it is asked to stop.
pub fn run_with(mut args: args::Up, options: &UpOptions) -> anyhow::Result<()> {
    // Pods must be able to read the files that are made for them.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    let host_name = host::name().context("cannot read the host name")?;
    args.node_name = args.node_name.or_else(|| node_name::recorded(&args.data.data_dir));
    let config = Config::new(args, &host_name)?;
    options.kubelet.build()?;
    options.dns.build(&options.kubelet.network.resolver)?;
    options.snapshots.check()?;
    logging::filter(&config.log_level)?;
    if config.node.is_some() {
        root::require("a node (leave it out with --no-node)")?;
    }
    let mut progress = Progress::new();
    let data = DataDir::open(&config.data_dir)?;
    logging::to_file(&data.path().join(LOG_FILE), &config.log_level)?;
    let mut threads = runtime()?;
    let mut process = threads.block_on(Process::start(&config, options, &data, &mut progress))?;
    loop {
        match threads.block_on(Box::pin(process.serve(&mut progress))) {
            Ok(Outcome::Restart(reason)) => {
                logging::info!("restarting: {reason}");
                progress = Progress::new();
                progress.print(&format!("Restarting, as {reason}; pods keep running."));
                // With the runtime goes every task of the last run, and every socket that it held.
                std::mem::replace(&mut threads, runtime()?).shutdown_timeout(THREADS_TIMEOUT);
            }
            outcome => {
                // A task still blocking a pool thread must not keep the process alive.
                threads.shutdown_background();
                return outcome.map(drop);
            }
        }
    }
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

/// How one run of the parts ended.
enum Outcome {
    Stopped,
    /// They are to be started again, for this reason.
    Restart(String),
}

/// What `up` keeps while its parts restart.
struct Process<'a> {
    config: &'a Config,
    options: &'a UpOptions,
    data: &'a DataDir,
    signals: Signals,
    listeners: Listeners,
    footprint: Footprint,
    ranges: Ranges,
    /// As last written; at first that of the process before.
    record: Record,
    /// Whether the parts have been started before.
    restarting: bool,
}

impl<'a> Process<'a> {
    /// Checks the machine, and takes its ports and address ranges.
    async fn start(
        config: &'a Config,
        options: &'a UpOptions,
        data: &'a DataDir,
        progress: &mut Progress,
    ) -> anyhow::Result<Self> {
        let signals = Signals::listen()?;
        let (version, path) = (env!("CARGO_PKG_VERSION"), data.path().display());
        progress.print(&format!("orchestrator {version}, data in {path}, log in {LOG_FILE} there"));
        let before = Record::read(data.path())
            .with_context(|| format!("cannot read data directory {path}"))?;
        let node = before.as_ref().and_then(|record| record.node.as_ref());
        let footprint = claim::footprint(data.path(), node).await;
        let listeners = match Listeners::bind(config).await {
            Ok(listeners) => listeners,
            Err(error) => return Err(claim::with_neighbours(error, &footprint).await),
        };
        if let Some(node_ip) = options.kubelet.node_ip {
            host::check_node_ip(node_ip)?;
        }
        let ranges = choose_ranges(config, before.as_ref(), &footprint, progress).await?;
        if config.node.is_some() {
            let renamed = node_name::record(data.path(), &config.node_name)
                .with_context(|| format!("cannot write to data directory {path}"))?;
            renamed.inspect(|warning| progress.warn(warning));
        }
        let (record, restarting) = (before.unwrap_or_default(), false);
        Ok(Self {
            config,
            options,
            data,
            signals,
            listeners,
            footprint,
            ranges,
            record,
            restarting,
        })
    }

    /// Starts the store and the parts, and runs them until they are to stop or to restart.
    async fn serve(&mut self, progress: &mut Progress) -> anyhow::Result<Outcome> {
        let (config, ranges) = (self.config, self.ranges);
        let host_name = host::name().context("cannot read the host name")?;
        let api_ip = Some(config.api.ip()).filter(|ip| host::is_specific(*ip));
        let fixed_ip = self.options.kubelet.node_ip.map(IpAddr::from).or(api_ip);
        let node_ip = host::node_address(ranges, fixed_ip, None)
            .context("cannot list this machine's addresses")?;
        let pki = self.certificates(&host_name, progress)?;
        let backend = start_store(config, &pki, self.data, progress).await?;
        let kubeconfig = self.write_kubeconfig(&pki, progress)?;
        self.write_record(&backend, &kubeconfig)?;
        let restarting = std::mem::replace(&mut self.restarting, true);

        let setup = Setup {
            advertise: SocketAddr::new(api_ip.unwrap_or(node_ip), config.api.port()),
            node_ip,
            config,
            options: self.options,
            ranges,
            footprint: &self.footprint,
            pki: &pki,
            data_dir: self.data.path(),
        };
        let watch = HostWatch {
            host_name: &host_name,
            node_ip,
            fixed_ip,
            certificates_good_for: pki.good_for()?,
            ranges,
            footprint: config.node.as_ref().map(|_| &self.footprint),
        };
        let cluster = Cluster::new(config.node.is_some());
        let mut ready = false;
        let start = async {
            let log = setup.data_dir.join(LOG_FILE);
            let started = cluster.start(&setup, backend.store.clone(), &self.listeners, progress);
            tokio::select! {
                started = Box::pin(started) => started?,
                never = stall::report(&log) => match never {},
            }
            ready = true;
            notify::ready("The cluster is ready");
            if restarting {
                progress.print(&format!("The cluster is ready again after {}.", progress.total()));
            } else {
                print_ready(progress, &kubeconfig, config.node.is_some());
            }
            std::future::pending().await
        };
        let outcome = tokio::select! {
            failure = start => failure,
            failure = cluster.failed() => Err(failure),
            reason = backend.failed() => Err(anyhow::anyhow!("store: {reason}")),
            change = watch.changed() => Ok(Outcome::Restart(change)),
            mode = self.signals.next() => {
                notify::stopping();
                if ready || restarting {
                    cluster.stop(mode, &mut self.signals, progress).await;
                    Ok(Outcome::Stopped)
                } else {
                    stop_early(mode, progress)
                }
            }
        };
        cluster.abandon().await;
        backend.shutdown().await;
        outcome
    }

    fn certificates(&self, host_name: &str, progress: &mut Progress) -> anyhow::Result<Pki> {
        let config = self.config;
        let names = host::names(host_name, &config.node_name, self.ranges, config.api.ip())
            .context("cannot list this machine's addresses")?;
        let now = time::OffsetDateTime::now_utc();
        let pki =
            Pki::open_with(&self.data.path().join("pki"), &names, &self.options.tls_san, now)?;
        let detail = match pki.renewed.len() {
            0 => String::new(),
            count => format!("{count} made"),
        };
        progress.done("certificates", &detail);
        Ok(pki)
    }

    /// Writes the kubeconfig; returns its path and context.
    fn write_kubeconfig(&self, pki: &Pki, progress: &Progress) -> anyhow::Result<KubeconfigEntry> {
        let admin = pki.identity(Role::Admin)?;
        let api = self.config.api;
        let host = if api.ip().is_unspecified() { IpAddr::from([127, 0, 0, 1]) } else { api.ip() };
        let entry = Entry {
            server: format!("https://{}", SocketAddr::new(host, api.port())),
            ca_pem: pki.ca_pem.clone(),
            cert_pem: admin.cert_pem,
            key_pem: pki::to_sec1(&admin.key_pem).unwrap_or(admin.key_pem),
        };
        let target = kubeconfig::locate(self.config.kubeconfig.as_deref(), &Caller::from_env())?;
        if let Some(written) = self.record.kubeconfig.as_ref().filter(|_| self.restarting) {
            // The user may be editing the file, which is no reason to end a running cluster.
            if let Err(error) = kubeconfig::refresh(&target, &written.context, &entry) {
                progress.warn(&format!("{:#}", anyhow::Error::from(error)));
            }
            return Ok(written.clone());
        }
        let context = kubeconfig::add(&target, &entry)?;
        Ok(KubeconfigEntry { path: target.path, context })
    }

    fn write_record(
        &mut self,
        backend: &Backend,
        kubeconfig: &KubeconfigEntry,
    ) -> anyhow::Result<()> {
        // A node that once ran here leaves traces that `down` must find, also after a `--no-node`.
        let node = self.config.node.is_some().then(|| NodeTrace::of(self.ranges, &self.footprint));
        let record = Record {
            store: backend.access.clone(),
            kubeconfig: Some(kubeconfig.clone()),
            ranges: Some(self.ranges),
            node: node.or_else(|| self.record.node.clone()),
        };
        if record != self.record {
            let path = self.data.path();
            let written = record.write(path);
            written
                .with_context(|| format!("cannot write to data directory {}", path.display()))?;
            self.record = record;
        }
        Ok(())
    }
}

fn stop_early(mode: ShutdownMode, progress: &Progress) -> anyhow::Result<Outcome> {
    progress.print("Stopped before it was ready; pods stay as they are.");
    anyhow::ensure!(mode != ShutdownMode::StopPods, "interrupted");
    Ok(Outcome::Stopped)
}

async fn start_store(
    config: &Config,
    pki: &Pki,
    data: &DataDir,
    progress: &mut Progress,
) -> anyhow::Result<Backend> {
    let backend = Backend::start(&config.store, pki, data.path()).await?;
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
    Ok(backend)
}

/// Chooses the cluster's address ranges, and prints the preflight warnings.
async fn choose_ranges(
    config: &Config,
    before: Option<&Record>,
    footprint: &Footprint,
    progress: &Progress,
) -> anyhow::Result<Ranges> {
    if config.node.is_none() {
        return config.ranges.or(before.map(Record::ranges).unwrap_or_default());
    }
    let ranges = claim::claim(config.ranges, before, footprint).await?;
    claim::overlaps(ranges, footprint).await.iter().for_each(|overlap| progress.warn(overlap));
    for finding in pod_network::preflight(&footprint.bridge) {
        progress.warn(&finding.to_string());
    }
    if let Some(error) = kubelet::DeviceFilter::load().and_then(|filter| filter.error()) {
        progress.warn(&format!("only privileged containers can start: {error}"));
    }
    Ok(ranges)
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
