//! One part alone, as a process of its own, against a store that runs elsewhere.
//!
//! The log goes to standard error, and the process ends with the first signal or the first failure. The
//! part reaches the store with the flags given, or with the certificates that `up` or `apiserver` left
//! in the data directory.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use super::cluster::{ApiserverSetup, KubeletSetup};
use super::config::{self, absolute};
use super::data_dir::DataDir;
use super::footprint::Footprint;
use super::ranges::{Ranges, Wanted};
use super::record::{NodeTrace, Record};
use super::signals::Signals;
use super::{backend, cluster, host};
use crate::args;
use anyhow::Context as _;
use client::Context;
use etcd::Store;
use kubelet::AtEnd;
use pki::Pki;
use registry::Registry;
use tasks::Tasks;

/// Where a store of ours listens unless told otherwise.
const STORE_DEFAULT: &str = "https://127.0.0.1:2379";
/// How long a part may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A part about to run: its store, its tasks, and the surroundings most parts want.
struct Part {
    registry: Registry,
    context: Context,
    tasks: Tasks,
}

impl Part {
    /// The context of a component that works only while it leads: another process may run the same
    /// one against the same store. The identity is new with every start, so that a process never
    /// takes the lease of the one before it for its own.
    fn one_of_several(&self) -> anyhow::Result<Context> {
        let host = host::name().context("cannot read the host name")?;
        Ok(self.context.clone().among_others(&format!("{host}_{}", uuid::Uuid::new_v4())))
    }
}

/// Runs the API server alone.
pub fn apiserver(args: &args::Apiserver) -> anyhow::Result<()> {
    let (ranges, _) = known(&args.cidrs, &args.component.data)?;
    let address = SocketAddr::new(args.api_address, args.api_port);
    run(&args.component, Some(ranges), async |part| {
        let listener = cluster::bind("--api-port", address).await?;
        let pki = open_pki(&args.component, ranges, None, address.ip())?;
        let advertise = host::advertised(address, ranges).context("cannot list addresses")?;
        let compact_every = Duration::from_secs(args.compaction_interval);
        let setup = ApiserverSetup { pki: &pki, advertise, compact_every, access: &args.access };
        let config = setup.config(part.registry.clone(), listener)?;
        let stop = part.tasks.token();
        part.tasks.spawn("API server", &part.tasks, apiserver::run(config, stop));
        Ok(())
    })
}

/// Runs the scheduler alone.
pub fn scheduler(args: &args::Component) -> anyhow::Result<()> {
    run(args, None, async |part| {
        let context = part.one_of_several()?;
        part.tasks.spawn("scheduler", &part.tasks, scheduler::run(context));
        Ok(())
    })
}

/// Runs the controllers alone.
pub fn controllers(args: &args::Component) -> anyhow::Result<()> {
    let ca = pki_dir(&args.data)?.join("ca.crt");
    run(args, None, async |part| {
        // Every namespace tells its pods which authority signs for the API.
        let root_ca = std::fs::read_to_string(&ca).with_context(|| {
            format!("cannot read {} (the API server makes it in its data directory)", ca.display())
        })?;
        let definitions = registry::custom::Definitions::read(&part.registry, false).await?;
        let learning = definitions.follow(part.tasks.token());
        part.tasks.spawn("custom resources", &part.tasks, async {
            learning.await;
            Ok::<(), std::convert::Infallible>(())
        });
        let signer = pki::signer(&pki_dir(&args.data)?);
        let token_keys = pki::token_keys(&pki_dir(&args.data)?)?;
        let config = controllers::Config { root_ca, token_keys, signer };
        let controllers = controllers::run(part.one_of_several()?, config);
        part.tasks.spawn("controllers", &part.tasks, controllers);
        Ok(())
    })
}

/// Runs the kubelet alone. Its pods outlive it.
pub fn kubelet(args: &args::Kubelet) -> anyhow::Result<()> {
    let (ranges, footprint) = known(&args.cidrs, &args.component.data)?;
    crate::root::require("the node agent")?;
    let host_name = host::name().context("cannot read the host name")?;
    let name = config::node_name(args.node_name.as_deref(), &host_name)?;
    let images = config::image_sources(&args.registries)?;
    // Held until the end: `down` finds the process by it, and what the node left by the record.
    let data = DataDir::open(&absolute(&args.component.data.data_dir)?)?;
    leave_trace(data.path(), ranges, &footprint)
        .with_context(|| format!("cannot write to data directory {}", data.path().display()))?;
    run(&args.component, Some(ranges), async |part| {
        let any = SocketAddr::from(([0, 0, 0, 0], args.kubelet_port));
        let listener = cluster::bind("--kubelet-port", any).await?;
        let pki = open_pki(&args.component, ranges, Some(&name), any.ip())?;
        let api = SocketAddr::new(any.ip(), args.api_port);
        let api = host::advertised(api, ranges).context("cannot list addresses")?;
        let setup = KubeletSetup {
            name: &name,
            ranges,
            footprint: &footprint,
            data_dir: data.path(),
            pki: &pki,
            dns: args.cluster_dns,
            images: images.clone(),
        };
        let config = setup.config(part.context.clone(), listener, api)?;
        let stop = part.tasks.token();
        let kubelet = kubelet::run(config, stop, AtEnd::default());
        part.tasks.spawn("kubelet", &part.tasks, kubelet);
        Ok(())
    })
}

/// The ranges and names of the data directory's cluster. Parts that run alone must agree on them, so what
/// neither a flag nor an earlier start says is the same for all.
fn known(cidrs: &args::Cidrs, data: &args::Data) -> anyhow::Result<(Ranges, Footprint)> {
    let path = absolute(&data.data_dir)?;
    let wanted = Wanted::parse(cidrs)?;
    let record = Record::read(&path)
        .with_context(|| format!("cannot read data directory {}", path.display()))?;
    let ranges = wanted.or(record.as_ref().map(Record::ranges).unwrap_or_default())?;
    let trace = record.as_ref().and_then(|record| record.node.as_ref());
    Ok((ranges, Footprint::of(&path, trace)))
}

/// Records that a node runs here.
fn leave_trace(data_dir: &Path, ranges: Ranges, footprint: &Footprint) -> std::io::Result<()> {
    let mut record = Record::read(data_dir)?.unwrap_or_default();
    record.ranges = Some(ranges);
    record.node = Some(NodeTrace::of(ranges, footprint));
    record.write(data_dir)
}

/// Runs the Service proxy alone.
pub fn proxy(args: &args::Proxy) -> anyhow::Result<()> {
    let (ranges, footprint) = known(&args.cidrs, &args.component.data)?;
    crate::root::require("the Service proxy")?;
    let host_name = host::name().context("cannot read the host name")?;
    let node_name = config::node_name(args.node_name.as_deref(), &host_name)?;
    run(&args.component, Some(ranges), async |part| {
        let config = cluster::proxy_config(&node_name, ranges, &footprint);
        let stop = part.tasks.token();
        let proxy = proxy::run(part.context.clone(), config, stop);
        part.tasks.spawn("proxy", &part.tasks, proxy);
        Ok(())
    })
}

/// Runs the cluster's name server alone.
pub fn dns(args: &args::Dns) -> anyhow::Result<()> {
    let (ranges, _) = known(&args.cidrs, &args.component.data)?;
    crate::root::require("the cluster's name server (its port is below 1024)")?;
    let mut config = cluster::dns_config(ranges)?;
    config.listen = args.dns_address.unwrap_or(config.listen);
    run(&args.component, Some(ranges), async |part| {
        let stop = part.tasks.token();
        let dns = dns::run(part.context.clone(), config, stop);
        part.tasks.spawn("cluster DNS", &part.tasks, dns);
        Ok(())
    })
}

/// Runs the ingress controller alone.
pub fn ingress(args: &args::Ingress) -> anyhow::Result<()> {
    let (ranges, _) = known(&args.cidrs, &args.component.data)?;
    let config = super::exposure::ingress_config(args.ports, node_address(ranges)?);
    run(&args.component, Some(ranges), async |part| {
        let (bound, _) = tokio::sync::oneshot::channel();
        let ingress = ingress::run(part.context.clone(), config, bound);
        part.tasks.spawn("ingress", &part.tasks, ingress);
        Ok(())
    })
}

/// Runs the cloud controller alone, with the provider of this machine.
pub fn cloud_controller(args: &args::Proxy) -> anyhow::Result<()> {
    let (ranges, footprint) = known(&args.cidrs, &args.component.data)?;
    crate::root::require("the cloud controller")?;
    let host_name = host::name().context("cannot read the host name")?;
    let node_name = config::node_name(args.node_name.as_deref(), &host_name)?;
    let local = cloud::Local::new(&node_name, node_address(ranges)?, footprint.metric);
    run(&args.component, Some(ranges), async |part| {
        let provider = std::sync::Arc::new(local);
        let cloud = cloud::run(part.context.clone(), provider, ranges.cluster);
        part.tasks.spawn("cloud controller", &part.tasks, cloud);
        Ok(())
    })
}

fn node_address(ranges: Ranges) -> anyhow::Result<IpAddr> {
    let addresses = host::addresses(ranges.cluster).context("cannot list addresses")?;
    Ok(host::primary(&addresses, ranges.bridge()).into())
}

/// Reaches the store, starts the part, and waits for a signal or a failure.
fn run(
    args: &args::Component,
    ranges: Option<Ranges>,
    start: impl AsyncFnOnce(&Part) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    logging::to_stderr(&args.log.log_level)?;
    super::runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        let store = reach(args).await?;
        registry::claim(&store).await?;
        let tasks = Tasks::new();
        let config = ranges.map(cluster::registry_config).unwrap_or_default();
        let registry = Registry::new(store, config);
        let context = Context::new(registry.clone(), &tasks, &tasks);
        let part = Part { registry, context, tasks };
        start(&part).await?;
        tokio::select! {
            _ = signals.next() => {}
            () = part.tasks.stopping() => {}
        }
        part.tasks.stop();
        Ok(part.tasks.wait(STOP_TIMEOUT).await?)
    })
}

/// The store of the flags; without them the one that `up` runs on this machine.
async fn reach(args: &args::Component) -> anyhow::Result<Store> {
    let mut wanted = args.store.clone();
    if wanted.store_endpoints.is_empty() {
        let dir = pki_dir(&args.data)?;
        let [ca, cert, key] = pki::store_client_files(&dir)
            .context("no --store-endpoints given, and this machine has no store of its own")?;
        wanted = args::Store {
            store_endpoints: vec![STORE_DEFAULT.to_owned()],
            store_cacert: Some(ca),
            store_cert: Some(cert),
            store_key: Some(key),
        };
    }
    config::check_endpoints(&wanted)?;
    Ok(backend::reach(&wanted).await?.0)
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
    let node_name = config::node_name(node, &host_name)?;
    let names = host::names(&host_name, &node_name, ranges, api)
        .context("cannot list this machine's addresses")?;
    Ok(Pki::open(&data_dir.join("pki"), &names, time::OffsetDateTime::now_utc())?)
}
