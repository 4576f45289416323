//! Runs one component as a process of its own, against a store that runs elsewhere.
//!
//! The log goes to standard error, and the process ends with the first signal or the first failure.
//! The component connects to the store with the flags given, or with the certificates that `up` or
//! `apiserver` left in the data directory.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use super::cluster::ApiserverSetup;
use super::config::{self, absolute};
use super::data_dir::DataDir;
use super::footprint::Footprint;
use super::monitoring::{self, Job, MetricsOptions};
use super::network::{DnsOptions, ResolverOptions};
use super::node::{self, KubeletSetup, NodeKeys};
use super::options::{FlowControlOptions, HistoryOptions, KubeletOptions};
use super::ranges::{Ranges, RequestedRanges};
use super::record::{NodeTrace, Record};
use super::signals::{ShutdownMode, Signals};
use super::{backend, cluster, host, node_name};
use crate::args;
use anyhow::Context as _;
use controller_runtime::Context;
use kubelet::ShutdownHandle;
use pki::Pki;
use registry::Registry;
use store_client::Store;
use tasks::Tasks;

/// Where a store of ours listens unless told otherwise.
const STORE_DEFAULT: &str = "https://127.0.0.1:2379";
/// How long a component may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The registry, context and task tree of a standalone component.
struct Component {
    shutdown: ShutdownHandle,
    registry: Registry,
    context: Context,
    tasks: Tasks,
}

impl Component {
    /// A context with leader election: another process may run the same component against the same
    /// store. The identity is new with every start, so that a process never takes its predecessor's
    /// lease for its own.
    fn leader_elected(&self) -> anyhow::Result<Context> {
        let host = host::name().context("cannot read the host name")?;
        Ok(self.context.clone().with_leader_election(&format!("{host}_{}", uuid::Uuid::new_v4())))
    }

    /// Gives the component a registry of metrics, and serves it if the flag says so.
    fn expose(
        &self,
        job: &Job,
        context: &Context,
        data: &args::Data,
        metrics: MetricsOptions,
    ) -> anyhow::Result<Context> {
        metrics.expose(job, context, &absolute(&data.data_dir)?, (&self.tasks, &self.tasks))
    }
}

/// [`apiserver_with`] the default options.
pub fn apiserver(args: &args::Apiserver) -> anyhow::Result<()> {
    apiserver_with(args, &HistoryOptions::default())
}

/// [`apiserver_with_flow_control`] turned on.
pub fn apiserver_with(args: &args::Apiserver, history: &HistoryOptions) -> anyhow::Result<()> {
    apiserver_with_flow_control(args, history, &FlowControlOptions::default())
}

/// Runs the API server alone.
pub fn apiserver_with_flow_control(
    args: &args::Apiserver,
    history: &HistoryOptions,
    flow_control: &FlowControlOptions,
) -> anyhow::Result<()> {
    let (ranges, _) = ranges_and_footprint(&args.cidrs, &args.component.data)?;
    let address = SocketAddr::new(args.api_address, args.api_port);
    run(&args.component, Some(ranges), async |component| {
        let listener = cluster::bind("--api-port", address).await?;
        let pki = open_pki(&args.component, ranges, None, address.ip())?;
        let advertise = host::advertised(address, ranges).context("cannot list addresses")?;
        let compact_every = Duration::from_secs(args.compaction_interval);
        let setup = ApiserverSetup { pki: &pki, advertise, compact_every, access: &args.access };
        let config = setup.config(component.registry.clone(), listener)?;
        let stop = component.tasks.token();
        let mut options = apiserver::Options::default();
        options.registrar = Some(crate::joining::JoinOptions::default().registrar(&pki)?);
        options.history_retention = history.retention();
        options.is_flow_control_disabled = flow_control.is_disabled();
        let api = apiserver::run_with(config, options, Box::new(|validator| validator), stop);
        component.tasks.spawn("API server", &component.tasks, api);
        Ok(())
    })
}

/// [`scheduler_with`] the default options.
pub fn scheduler(args: &args::Component) -> anyhow::Result<()> {
    scheduler_with(args, MetricsOptions::default())
}

/// Runs the scheduler alone.
pub fn scheduler_with(args: &args::Component, metrics: MetricsOptions) -> anyhow::Result<()> {
    run(args, None, async |component| {
        let context = component.leader_elected()?;
        let context = component.expose(&monitoring::SCHEDULER, &context, &args.data, metrics)?;
        component.tasks.spawn("scheduler", &component.tasks, scheduler::run(context));
        Ok(())
    })
}

/// [`controllers_with`] the default options.
pub fn controllers(args: &args::Component) -> anyhow::Result<()> {
    controllers_with(args, MetricsOptions::default())
}

/// Runs the controllers alone.
pub fn controllers_with(args: &args::Component, metrics: MetricsOptions) -> anyhow::Result<()> {
    let ca = pki_dir(&args.data)?.join("ca.crt");
    run(args, None, async |component| {
        // The root CA is published in every namespace.
        let root_ca = std::fs::read_to_string(&ca).with_context(|| {
            format!("cannot read {} (the API server makes it in its data directory)", ca.display())
        })?;
        let definitions = registry::custom::Definitions::read(&component.registry, false).await?;
        let following = definitions.follow(component.tasks.token());
        component.tasks.spawn("custom resources", &component.tasks, async {
            following.await;
            Ok::<(), std::convert::Infallible>(())
        });
        let signer = pki::signer(&pki_dir(&args.data)?);
        let token_keys = pki::token_keys(&pki_dir(&args.data)?)?;
        let config = controllers::Config { root_ca, token_keys, signer };
        let context = component.leader_elected()?;
        let context = component.expose(&monitoring::CONTROLLERS, &context, &args.data, metrics)?;
        let controllers = controllers::run(context, config);
        component.tasks.spawn("controllers", &component.tasks, controllers);
        Ok(())
    })
}

/// [`kubelet_with`] the default options.
pub fn kubelet(args: &args::Kubelet) -> anyhow::Result<()> {
    kubelet_with(args, &KubeletOptions::default())
}

/// Runs the kubelet alone. Its pods outlive it.
pub fn kubelet_with(args: &args::Kubelet, options: &KubeletOptions) -> anyhow::Result<()> {
    let node_ip = options.node_ip;
    let domain = options.network.resolver.cluster_domain();
    let options = options.build()?;
    let (ranges, footprint) = ranges_and_footprint(&args.cidrs, &args.component.data)?;
    crate::root::require("the node agent")?;
    crate::oom::protect();
    let host_name = host::name().context("cannot read the host name")?;
    let name =
        node_name::resolve(args.node_name.as_deref(), &args.component.data.data_dir, &host_name)?;
    node_ip.map(host::check_node_ip).transpose()?;
    let images = config::image_sources(&args.registries)?;
    // Held until the end: `down` finds the process by this lock, and the node's resources by the
    // record.
    let data = DataDir::open(&absolute(&args.component.data.data_dir)?)?;
    record_node(data.path(), ranges, &footprint)
        .and_then(|()| node_name::record(data.path(), &name))
        .with_context(|| format!("cannot write to data directory {}", data.path().display()))?;
    run(&args.component, Some(ranges), async |component| {
        let any = SocketAddr::from(([0, 0, 0, 0], args.kubelet_port));
        let listener = cluster::bind("--kubelet-port", any).await?;
        let pki = open_pki(&args.component, ranges, Some(&name), any.ip())?;
        let node_ip = host::node_address(ranges, node_ip.map(IpAddr::from), None)
            .context("cannot list addresses")?;
        let setup = KubeletSetup {
            name: &name,
            ranges,
            pod_cidr: ranges.pods(),
            footprint: &footprint,
            data_dir: data.path(),
            keys: &NodeKeys::of_master(&pki)?,
            dns: args.cluster_dns,
            domain,
            images: images.clone(),
        };
        let config = setup.config(component.context.clone(), listener, node_ip)?;
        let stop = component.tasks.token();
        let kubelet = kubelet::run_with(config, options, stop, component.shutdown.clone());
        component.tasks.spawn("kubelet", &component.tasks, kubelet);
        Ok(())
    })
}

/// The ranges and names of the data directory's cluster. Standalone components must agree on them,
/// so values set by neither a flag nor an earlier start have fixed defaults.
fn ranges_and_footprint(
    cidrs: &args::Cidrs,
    data: &args::Data,
) -> anyhow::Result<(Ranges, Footprint)> {
    let path = absolute(&data.data_dir)?;
    let requested = RequestedRanges::parse(cidrs)?;
    let record = Record::read(&path)
        .with_context(|| format!("cannot read data directory {}", path.display()))?;
    let ranges = requested.or(record.as_ref().map(Record::ranges).unwrap_or_default())?;
    let trace = record.as_ref().and_then(|record| record.node.as_ref());
    Ok((ranges, Footprint::of(&path, trace)))
}

/// Records that a node runs here.
fn record_node(data_dir: &Path, ranges: Ranges, footprint: &Footprint) -> std::io::Result<()> {
    let mut record = Record::read(data_dir)?.unwrap_or_default();
    record.ranges = Some(ranges);
    record.node = Some(NodeTrace::of(ranges, footprint));
    record.write(data_dir)
}

/// [`proxy_with`] the default options.
pub fn proxy(args: &args::Proxy) -> anyhow::Result<()> {
    proxy_with(args, MetricsOptions::default())
}

/// Runs the Service proxy alone.
pub fn proxy_with(args: &args::Proxy, metrics: MetricsOptions) -> anyhow::Result<()> {
    let (ranges, footprint) = ranges_and_footprint(&args.cidrs, &args.component.data)?;
    crate::root::require("the Service proxy")?;
    let host_name = host::name().context("cannot read the host name")?;
    let node_name =
        node_name::resolve(args.node_name.as_deref(), &args.component.data.data_dir, &host_name)?;
    run(&args.component, Some(ranges), async |component| {
        let config = node::proxy_config(&node_name, ranges, &footprint);
        let stop = component.tasks.token();
        let context = component.expose(
            &monitoring::PROXY,
            &component.context,
            &args.component.data,
            metrics,
        )?;
        let proxy = proxy::run(context, config, stop);
        component.tasks.spawn("proxy", &component.tasks, proxy);
        Ok(())
    })
}

/// [`dns_with`] the default options.
pub fn dns(args: &args::Dns) -> anyhow::Result<()> {
    dns_with(args, &ResolverOptions::default(), &DnsOptions::default())
}

/// [`dns_with_metrics`] that are not exposed.
pub fn dns_with(
    args: &args::Dns,
    resolver: &ResolverOptions,
    options: &DnsOptions,
) -> anyhow::Result<()> {
    dns_with_metrics(args, resolver, options, MetricsOptions::default())
}

/// Runs the cluster's name server alone.
pub fn dns_with_metrics(
    args: &args::Dns,
    resolver: &ResolverOptions,
    options: &DnsOptions,
    metrics: MetricsOptions,
) -> anyhow::Result<()> {
    let options = options.build(resolver)?;
    let (ranges, _) = ranges_and_footprint(&args.cidrs, &args.component.data)?;
    crate::root::require("the cluster's name server (its port is below 1024)")?;
    let mut config = node::dns_config(ranges, ranges.pods(), resolver.cluster_domain())?;
    config.listen = args.dns_address.unwrap_or(config.listen);
    run(&args.component, Some(ranges), async |component| {
        let stop = component.tasks.token();
        let context = component.leader_elected()?;
        let context =
            component.expose(&monitoring::DNS, &context, &args.component.data, metrics)?;
        let dns = dns::run_with(context, config, options, stop);
        component.tasks.spawn("cluster DNS", &component.tasks, dns);
        Ok(())
    })
}

/// Runs the ingress controller alone.
pub fn ingress(args: &args::Ingress) -> anyhow::Result<()> {
    let (ranges, _) = ranges_and_footprint(&args.cidrs, &args.component.data)?;
    let config = super::exposure::ingress_config(args.ports, node_address(ranges)?);
    run(&args.component, Some(ranges), async |component| {
        let (bound, _) = tokio::sync::oneshot::channel();
        let ingress = ingress::run(component.leader_elected()?, config, bound);
        component.tasks.spawn("ingress", &component.tasks, ingress);
        Ok(())
    })
}

/// Runs the cloud controller alone, with the provider of this machine.
pub fn cloud_controller(args: &args::Proxy) -> anyhow::Result<()> {
    let (ranges, footprint) = ranges_and_footprint(&args.cidrs, &args.component.data)?;
    crate::root::require("the cloud controller")?;
    let host_name = host::name().context("cannot read the host name")?;
    let node_name =
        node_name::resolve(args.node_name.as_deref(), &args.component.data.data_dir, &host_name)?;
    let local = cloud::Local::new(&node_name, node_address(ranges)?, footprint.metric);
    let membership = join::Membership::read(&absolute(&args.component.data.data_dir)?)?;
    let local = local.with_routes(membership.is_none());
    run(&args.component, Some(ranges), async |component| {
        let provider = std::sync::Arc::new(local);
        let cloud = cloud::run(component.leader_elected()?, provider, ranges.cluster);
        component.tasks.spawn("cloud controller", &component.tasks, cloud);
        Ok(())
    })
}

fn node_address(ranges: Ranges) -> anyhow::Result<IpAddr> {
    host::node_address(ranges, None, None).context("cannot list addresses")
}

/// Connects to the store, starts the component, and waits for a signal or a failure.
fn run(
    args: &args::Component,
    ranges: Option<Ranges>,
    start: impl AsyncFnOnce(&Component) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    logging::to_stderr(&args.log.log_level)?;
    super::runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        let store = connect(args).await?;
        registry::claim(&store).await?;
        let tasks = Tasks::new();
        let config = ranges.map(cluster::registry_config).unwrap_or_default();
        let registry = Registry::new(store, config);
        let context = Context::new(registry.clone(), &tasks, &tasks);
        let component = Component { shutdown: ShutdownHandle::default(), registry, context, tasks };
        start(&component).await?;
        let mut timeout = STOP_TIMEOUT;
        tokio::select! {
            mode = signals.next() => if mode == ShutdownMode::ShutDownNode {
                mode.request(&component.shutdown);
                // The kubelet keeps to its --shutdown-grace-period.
                timeout = Duration::from_secs(24 * 3600);
            },
            () = component.tasks.stopping() => {}
        }
        component.tasks.stop();
        Ok(component.tasks.wait(timeout).await?)
    })
}

/// The store of the flags; without them the one that `up` runs on this machine.
async fn connect(args: &args::Component) -> anyhow::Result<Store> {
    let mut requested = args.store.clone();
    if requested.store_endpoints.is_empty() {
        let dir = pki_dir(&args.data)?;
        let [ca, cert, key] = pki::store_client_files(&dir)
            .context("no --store-endpoints given, and this machine has no store of its own")?;
        requested = args::Store {
            store_endpoints: vec![STORE_DEFAULT.to_owned()],
            store_cacert: Some(ca),
            store_cert: Some(cert),
            store_key: Some(key),
        };
    }
    config::check_endpoints(&requested)?;
    let (store, _) = backend::connect(&requested).await?;
    Ok(super::secrets_encrypt::with_keys(&store, &absolute(&args.data.data_dir)?))
}

fn pki_dir(data: &args::Data) -> anyhow::Result<std::path::PathBuf> {
    Ok(absolute(&data.data_dir)?.join("pki"))
}

/// Opens the certificates, making them on a machine that has none.
fn open_pki(
    args: &args::Component,
    ranges: Ranges,
    node: Option<&str>,
    api: IpAddr,
) -> anyhow::Result<Pki> {
    let data_dir = absolute(&args.data.data_dir)?;
    DataDir::prepare(&data_dir)?;
    let host_name = host::name().context("cannot read the host name")?;
    let node_name = node_name::resolve(node, &data_dir, &host_name)?;
    let names = host::names(&host_name, &node_name, ranges, api)
        .context("cannot list this machine's addresses")?;
    Ok(Pki::open(&data_dir.join("pki"), &names, time::OffsetDateTime::now_utc())?)
}
