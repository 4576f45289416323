//! The process of `up`: what it takes once, and each run of the store and the parts within it.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;

use super::backend::{Backend, is_for_lack_of_quorum, is_for_lack_of_space, is_out_of_reach};
use super::cluster::{Cluster, Listeners, Setup};
use super::config::{Config, StoreConfig};
use super::data_dir::DataDir;
use super::footprint::Footprint;
use super::host_watch::HostWatch;
use super::members::{self, LocalMember, Rejoin, Waiting};
use super::options::UpOptions;
use super::progress::Progress;
use super::ranges::Ranges;
use super::record::{KubeconfigEntry, NodeTrace, Record};
use super::signals::{ShutdownMode, Signals};
use super::{
    LOG_FILE, check, claim, federating, host, node_name, notify, secrets_encrypt, settings,
    shared_keys, stall,
};
use api::Cidr;
use join::Membership;
use kubeconfig::{Caller, Entry};
use kubelet::RunningPods;
use pki::{Pki, Role};
use store_client::Store;

/// Between two attempts to reach the store, or to get a place in it.
const STORE_RETRY: Duration = Duration::from_secs(1);

const WAITING_FOR_SPACE: &str = "the store is at its quota and takes no write; waiting for \
    `etcdctl compact`, `defrag` and `alarm disarm` (`orchestrator env` prints its variables)";

/// How one run of the parts ended.
pub(super) enum Outcome {
    Stopped,
    /// They are to be started again, for this reason.
    Restart(String),
}

/// What `up` keeps while its parts restart.
pub(super) struct Process<'a> {
    config: &'a Config,
    options: &'a UpOptions,
    data: &'a DataDir,
    signals: Signals,
    listeners: Listeners,
    footprint: Footprint,
    ranges: Ranges,
    /// The routes that overlap the ranges, as far as they have been reported.
    overlaps: Vec<String>,
    /// As last written; at first that of the process before.
    record: Record,
    /// As last written; `None` before the first master's first start.
    membership: Option<Membership>,
    /// Whether this process has added the cluster to the kubeconfig.
    has_context: bool,
    /// Whether the cluster has been ready in this process.
    was_ready: bool,
    /// Whether this process has ever reached the store.
    had_store: bool,
    /// Whether the store is that of a federation's hub.
    is_hub: bool,
}

/// What one run of the parts stands on.
struct Run {
    backend: Backend,
    member: LocalMember,
    pki: Pki,
    watch: HostWatch,
}

impl Run {
    /// Waits until the embedded store has stopped.
    async fn store_failed(&self, data: &DataDir) -> anyhow::Error {
        match self.backend.failed().await {
            Some(reason) => with_log(&format!("store: {reason}"), data),
            None => self.member.removed(),
        }
    }
}

impl<'a> Process<'a> {
    /// Checks the machine, and takes its ports and address ranges.
    pub(super) async fn start(
        config: &'a Config,
        options: &'a UpOptions,
        data: &'a DataDir,
        progress: &mut Progress,
    ) -> anyhow::Result<Self> {
        let signals = Signals::listen()?;
        let path = data.path().display();
        let unreadable = || format!("cannot read data directory {path}");
        let mut before = Record::read(data.path()).with_context(unreadable)?;
        let membership = Membership::read(data.path()).with_context(unreadable)?;
        let record = before.clone().unwrap_or_default();
        if let Some(joined) = membership.as_ref().filter(|it| it.joined_at.is_some()) {
            before.get_or_insert_default().ranges = Some(Ranges::of(&joined.settings));
        }
        let node = before.as_ref().and_then(|record| record.node.as_ref());
        let footprint = claim::footprint(data.path(), node).await;
        for finding in check::findings(data.path(), config.node.as_ref().map(|_| &footprint)) {
            progress.warn(&finding.text);
        }
        let listeners = match Listeners::bind(config).await {
            Ok(listeners) => listeners,
            Err(error) => return Err(claim::with_neighbours(error, &footprint).await),
        };
        if let Some(node_ip) = options.kubelet.node_ip {
            host::check_node_ip(node_ip)?;
        }
        let ranges = choose_ranges(config, before.as_ref(), &footprint).await?;
        let mut overlaps = Vec::new();
        if config.node.is_some() {
            overlaps = claim::overlaps(ranges, &footprint).await;
            overlaps.iter().for_each(|overlap| progress.warn(overlap));
        }
        Ok(Self {
            config,
            options,
            data,
            signals,
            listeners,
            footprint,
            ranges,
            overlaps,
            record,
            membership,
            has_context: false,
            was_ready: false,
            had_store: false,
            is_hub: false,
        })
    }

    /// Starts the store and the parts, and runs them until they are to stop or to restart.
    pub(super) async fn serve(&mut self, progress: &mut Progress) -> anyhow::Result<Outcome> {
        if self.config.node.is_some() {
            let renamed = node_name::record(self.data.path(), &self.config.node_name);
            if let Some(warning) = renamed.with_context(|| self.cannot_write())? {
                progress.warn(&warning);
            }
        }
        let mut reported = String::new();
        let run = loop {
            let (pki, watch) = self.survey()?;
            match pki.renewed.len() {
                0 if !reported.is_empty() => {}
                0 => progress.done("certificates", ""),
                count => progress.done("certificates", &format!("{count} made")),
            }
            let address = Some(watch.node_ip).filter(|ip| *ip != self.ranges.bridge());
            let mut member = LocalMember::new(self.config, &self.options.member, address);
            let firewall = || super::network::StoreFirewall::new(&self.footprint, self.options);
            member.firewall = self.config.node.is_some().then(firewall);
            match Box::pin(start_store(self.config, self.options, &pki, &member, progress)).await {
                Err(error) if self.may_pass(&error) => {
                    let line = format!("waiting for the store: {error:#}");
                    if std::mem::replace(&mut reported, line) != reported {
                        logging::warn!("{reported}");
                        progress.warn(&reported);
                    }
                }
                started => break Run { backend: started?, member, pki, watch },
            }
            if let Ok(mode) = tokio::time::timeout(STORE_RETRY, self.signals.next()).await {
                notify::stopping();
                return self.stop_without_parts(mode, progress).await;
            }
        };
        self.had_store = true;
        let outcome = Box::pin(self.run(&run, progress)).await;
        let outcome = match outcome {
            Err(error) if error.is::<Rejoin>() => Ok(Outcome::Restart(error.to_string())),
            Err(error) if run.member.has_others() && is_for_lack_of_quorum(&error) => {
                Ok(Outcome::Restart(format!("the store was out of reach ({error:#})")))
            }
            outcome => outcome,
        };
        if outcome.is_err() && !self.was_ready {
            Box::pin(run.member.withdraw(&run.backend.store)).await;
        }
        run.backend.shutdown().await;
        outcome
    }

    /// Whether a store that could not be started is worth another attempt. The change that caused
    /// a restart may also have cut off the store.
    fn may_pass(&self, error: &anyhow::Error) -> bool {
        error.is::<Waiting>() || (self.had_store && is_out_of_reach(&self.config.store, error))
    }

    /// Waits for the store's quorum, for however long, and then runs the parts.
    async fn run(&mut self, run: &Run, progress: &mut Progress) -> anyhow::Result<Outcome> {
        tokio::select! {
            settled = run.member.settle(&run.backend.store) => settled?,
            failure = run.store_failed(self.data) => return Err(failure),
            change = run.watch.changed(&mut self.overlaps) => return Ok(Outcome::Restart(change)),
            mode = self.signals.next() => {
                notify::stopping();
                return self.stop_without_parts(mode, progress).await;
            }
        }
        let (encryption, data_dir) = (&self.options.encryption, self.data.path());
        let store =
            secrets_encrypt::start(encryption, &run.backend.store, data_dir, progress).await?;
        let mut warned = false;
        let membership = loop {
            match Box::pin(self.register(&store, &run.pki)).await {
                // The store must keep running, or nobody could make room in it.
                Err(error) if is_for_lack_of_space(&error) => {
                    if !std::mem::replace(&mut warned, true) {
                        logging::warn!("{WAITING_FOR_SPACE}");
                        progress.warn(WAITING_FOR_SPACE);
                    }
                }
                registered => break registered?,
            }
            if let Ok(mode) = tokio::time::timeout(STORE_RETRY, self.signals.next()).await {
                notify::stopping();
                return self.stop_without_parts(mode, progress).await;
            }
        };
        Box::pin(self.run_parts(run, store, &membership, progress)).await
    }

    /// Reads the machine's name and address, and brings the certificates up to date with them.
    fn survey(&self) -> anyhow::Result<(Pki, HostWatch)> {
        let host_name = host::name().context("cannot read the host name")?;
        let api_ip = Some(self.config.api.ip()).filter(|ip| host::is_specific(*ip));
        let fixed_ip = self.options.kubelet.node_ip.map(IpAddr::from).or(api_ip);
        // Before the certificates are made, so that they name this address or a later one.
        let masters = self.membership.as_ref().map(|it| it.masters.clone()).unwrap_or_default();
        let node_ip = host::address_towards(&masters, self.ranges, fixed_ip, None)
            .context("cannot list this machine's addresses")?;
        let pki = self.certificates(&host_name)?;
        let watch = HostWatch {
            host_name,
            node_ip,
            fixed_ip,
            masters,
            certificates_good_for: pki.good_for()?,
            ranges: self.ranges,
            footprint: self.config.node.as_ref().map(|_| self.footprint.clone()),
        };
        Ok((pki, watch))
    }

    async fn run_parts(
        &mut self,
        run: &Run,
        store: Store,
        membership: &Membership,
        progress: &mut Progress,
    ) -> anyhow::Result<Outcome> {
        let Run { backend, member, watch, .. } = run;
        let (config, options, data_dir) = (self.config, self.options, self.data.path());
        // The pod range and the settings may have brought further names.
        let pki = &self.certificates(&watch.host_name)?;
        let kubeconfig = self.write_kubeconfig(pki, progress)?;
        self.write_record(backend, &kubeconfig)?;
        self.has_context = true;

        let node_ip = watch.node_ip;
        let api_ip = match config.api.ip() {
            ip if host::is_specific(ip) => ip,
            // Pods reach the API at an address that outlasts those of the machine.
            _ if config.node.is_some() => bridge(membership.pod_cidr),
            _ => node_ip,
        };
        let advertise = SocketAddr::new(api_ip, config.api.port());
        let (ranges, footprint) = (self.ranges, &self.footprint);
        let setup = Setup {
            config,
            options,
            ranges,
            membership,
            footprint,
            pki,
            data_dir,
            advertise,
            node_ip,
            members: Arc::new(members::Service::new(&backend.store, member)),
            is_hub: self.is_hub,
        };
        let cluster = Cluster::new(config.node.is_some());
        let (log, is_ready) = (data_dir.join(LOG_FILE), Cell::new(false));
        let start = async {
            tokio::select! {
                started = Box::pin(cluster.start(&setup, store, &self.listeners, progress)) => started?,
                never = stall::report(&log) => match never {},
            }
            is_ready.set(true);
            notify::ready("The cluster is ready");
            if std::mem::replace(&mut self.was_ready, true) {
                progress.print(&format!("The cluster is ready again after {}.", progress.total()));
            } else {
                print_ready(progress, &kubeconfig, &setup);
            }
            std::future::pending().await
        };
        let outcome = tokio::select! {
            failure = start => failure,
            failure = cluster.failed() => Err(with_log(&format!("{failure:#}"), self.data)),
            failure = run.store_failed(self.data) => Err(failure),
            removal = Box::pin(member.keep(&backend.store)) => Err(removal),
            never = shared_keys::follow(&backend.store, data_dir) => match never {},
            change = watch.changed(&mut self.overlaps) => Ok(Outcome::Restart(change)),
            mode = self.signals.next() => {
                notify::stopping();
                if is_ready.get() {
                    cluster.stop(mode, &mut self.signals, progress).await;
                    Ok(Outcome::Stopped)
                } else {
                    cluster.abandon().await;
                    self.stop_without_parts(mode, progress).await
                }
            }
        };
        cluster.abandon().await;
        outcome
    }

    /// Registers this master in the store, and records its pod range and the cluster's settings.
    async fn register(&mut self, store: &Store, pki: &Pki) -> anyhow::Result<Membership> {
        self.is_hub = federating::resolve(store, self.config, &self.options.hub).await?;
        let settings = settings::resolve(store, self.config, self.options, self.ranges).await?;
        let registry =
            registry::Registry::new(store.clone(), super::cluster::registry_config(self.ranges));
        let (name, data_dir) = (&self.config.node_name, self.data.path());
        let pod_cidr =
            join::register_master(&registry, name, data_dir, pki, self.pod_cidr()).await?;
        // A join at another address may have changed the file.
        let before = Membership::read(self.data.path())?;
        let (joined_at, masters) =
            before.clone().map(|it| (it.joined_at, it.masters)).unwrap_or_default();
        let now = Membership { role: join::Role::Master, joined_at, masters, pod_cidr, settings };
        if before.as_ref() != Some(&now) {
            now.write(self.data.path()).with_context(|| self.cannot_write())?;
        }
        Ok(self.membership.insert(now).clone())
    }

    /// The pod range that this master had last, unless the cluster's range has changed since.
    fn pod_cidr(&self) -> Cidr {
        let last = self.membership.as_ref().map(|membership| membership.pod_cidr);
        let last = last.filter(|range| self.ranges.cluster.contains(range.network()));
        last.unwrap_or_else(|| self.ranges.pods())
    }

    /// Obeys a signal that comes while the parts start, when the kubelet may not know the pods yet.
    /// Ctrl-C during the first start only takes that start back.
    async fn stop_without_parts(
        &mut self,
        mode: ShutdownMode,
        progress: &mut Progress,
    ) -> anyhow::Result<Outcome> {
        let shutdown_period = self.options.kubelet.build()?.shutdown.total();
        let limit = match mode {
            ShutdownMode::StopPods if self.was_ready => None,
            ShutdownMode::ShutDownNode if !shutdown_period.is_zero() => Some(shutdown_period),
            _ => {
                progress.print("Stopped before it was ready; pods stay as they are.");
                anyhow::ensure!(mode != ShutdownMode::StopPods, "interrupted");
                return Ok(Outcome::Stopped);
            }
        };
        if self.config.node.is_some() {
            progress.begin(mode.announcement());
            let pods = RunningPods::find(self.data.path()).await;
            tokio::select! {
                () = pods.stop(limit, &|_| ()) => progress.done("pods", "stopped"),
                _ = self.signals.next() => progress.print("Pods that still run stay."),
            }
        }
        Ok(Outcome::Stopped)
    }

    fn cannot_write(&self) -> String {
        format!("cannot write to data directory {}", self.data.path().display())
    }

    fn certificates(&self, host_name: &str) -> anyhow::Result<Pki> {
        let config = self.config;
        let mut names = host::names(host_name, &config.node_name, self.ranges, config.api.ip())
            .context("cannot list this machine's addresses")?;
        names.addresses.push(bridge(self.pod_cidr()));
        let known = self.membership.as_ref().map(|known| settings::api_names(&known.settings));
        let sans = [self.options.tls_san.clone(), known.unwrap_or_default()].concat();
        let now = time::OffsetDateTime::now_utc();
        Ok(Pki::open_with(&self.data.path().join("pki"), &names, &sans, now)?)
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
        let target = kubeconfig::locate(self.config.kubeconfig.as_deref(), &Caller::from_env());
        if let Some(written) = self.record.kubeconfig.as_ref().filter(|_| self.has_context) {
            // The user may be editing the file, which is no reason to end a running cluster.
            let refresh = |target| kubeconfig::refresh(&target, &written.context, &entry);
            if let Err(error) = target.and_then(refresh) {
                progress.warn(&format!("{:#}", anyhow::Error::from(error)));
            }
            return Ok(written.clone());
        }
        let target = target?;
        let context = if self.is_hub {
            kubeconfig::add_as(&target, &entry, federation::hub::CONTEXT)?
        } else {
            kubeconfig::add(&target, &entry)?
        };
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
            record.write(self.data.path()).with_context(|| self.cannot_write())?;
            self.record = record;
        }
        Ok(())
    }
}

async fn start_store(
    config: &Config,
    options: &UpOptions,
    pki: &Pki,
    member: &LocalMember,
    progress: &mut Progress,
) -> anyhow::Result<Backend> {
    let backend =
        Backend::start(&config.store, pki, &config.data_dir, member, options.metrics).await?;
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

fn with_log(failure: &str, data: &DataDir) -> anyhow::Error {
    anyhow::anyhow!("{failure}; the log is {}", data.path().join(LOG_FILE).display())
}

/// A node's address on its bridge: the first of its pod range.
fn bridge(pod_cidr: Cidr) -> IpAddr {
    pod_cidr.nth(1).unwrap_or_else(|| pod_cidr.network()).into()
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

fn print_ready(progress: &Progress, kubeconfig: &KubeconfigEntry, setup: &Setup<'_>) {
    let KubeconfigEntry { path, context } = kubeconfig;
    if notify::is_service() {
        let (total, path) = (progress.total(), path.display());
        return progress
            .print(&format!("The cluster is ready after {total}; its kubeconfig is {path}."));
    }
    if setup.is_hub {
        let (total, path) = (progress.total(), path.display());
        return progress.print(&format!(
            "The hub is ready after {total}; context \"{context}\" in {path} is current.\n  \
             orchestrator federation token     lets clusters join\n  \
             orchestrator federation status    the members, and what runs where\n\
             Ctrl-C stops this process; the members go on without it."
        ));
    }
    progress
        .print(&format!("The cluster is ready after {}. In a second terminal:", progress.total()));
    progress.print(&format!(
        "  orchestrator get nodes    or kubectl; context \"{context}\" in {} is current",
        path.display()
    ));
    progress.print("  orchestrator dashboard    the cluster in a browser");
    progress.print("  orchestrator env          variables for etcdctl");
    progress.print(if setup.config.node.is_some() {
        "Ctrl-C stops the pods and this process; pressed twice, the pods stay."
    } else {
        "Ctrl-C stops this process."
    });
}
