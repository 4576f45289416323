//! The parts of a cluster above its store, in stages that start in order and stop backwards.
//!
//! | stage | parts | stopped |
//! |---|---|---|
//! | `front` | API server | last: the others write until they end, and people look on |
//! | `control` | scheduler, controllers, ingress | first: they would replace every pod that stops |
//! | `edge` | proxy, DNS, and the caches of the node | third: they serve as long as there are pods |
//! | `node` | kubelet | second, with the pods or without |

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::config::{Config, StoreConfig};
use super::footprint::Footprint;
use super::options::UpOptions;
use super::progress::Progress;
use super::ranges::Ranges;
use super::signals::{ShutdownMode, Signals};
use api::{Key, user};
use apiserver::{Pem, StaticToken};
use client::view::{Lease, Namespace, Node, View};
use client::{Cache, Context};
use etcd::Store;
use images::Sources;
use kubelet::{Dns, KubeletConfig, ServerTls, ShutdownHandle, TeardownConfig};
use pki::{Identity, Pki, Role};
use pod_network::NetworkConfig;
use proxy::ProxyConfig;
use registry::{Actor, Registry};
use tasks::Tasks;

/// How long a stage may take to stop.
const STAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pods may take as long as their grace periods say; this only keeps the number finite.
const PODS_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

const LOG_DIR: &str = "/var/log/pods";
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The only client a kubelet admits.
const KUBELET_CLIENT: &str = "kube-apiserver-kubelet-client";
const API_SERVICE_PORT: u16 = 443;

/// The settings that the components are started with.
pub(super) struct Setup<'a> {
    pub(super) config: &'a Config,
    pub(super) options: &'a UpOptions,
    pub(super) ranges: Ranges,
    pub(super) footprint: &'a Footprint,
    pub(super) pki: &'a Pki,
    pub(super) data_dir: &'a Path,
    /// Where the `kubernetes` Service leads to.
    pub(super) advertise: SocketAddr,
    pub(super) node_ip: IpAddr,
}

/// The sockets, taken before anything else is touched. They stay open while the parts restart, so
/// that clients wait and are not refused.
pub(super) struct Listeners {
    api: std::net::TcpListener,
    kubelet: Option<std::net::TcpListener>,
}

impl Listeners {
    pub(super) async fn bind(config: &Config) -> anyhow::Result<Self> {
        let api = bind("--api-port", config.api).await?.into_std()?;
        let kubelet = match &config.node {
            Some(node) => {
                let address = SocketAddr::from(([0, 0, 0, 0], node.kubelet_port));
                Some(bind("--kubelet-port", address).await?.into_std()?)
            }
            None => None,
        };
        if let StoreConfig::Embedded(listen) = &config.store {
            // Only a check: the store binds the address itself, after other steps have run.
            drop(bind("--store-listen", listen.address).await?);
        }
        Ok(Self { api, kubelet })
    }
}

/// Binds one socket; the error names the flag that would choose another.
pub(super) async fn bind(flag: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    let bound = TcpListener::bind(address).await;
    bound.with_context(|| format!("cannot listen on {address} (choose another with {flag})"))
}

/// A handle to the socket for one run of a part.
fn share(listener: &std::net::TcpListener) -> std::io::Result<TcpListener> {
    TcpListener::from_std(listener.try_clone()?)
}

/// A running cluster.
pub(super) struct Cluster {
    root: Tasks,
    front: Tasks,
    control: Tasks,
    edge: Tasks,
    node: Tasks,
    shutdown: ShutdownHandle,
    /// Set when this machine is a node.
    has_node: bool,
}

impl Cluster {
    /// A cluster of which no part runs yet.
    pub(super) fn new(has_node: bool) -> Self {
        let root = Tasks::new();
        Self {
            front: root.stage(),
            control: root.stage(),
            edge: root.stage(),
            node: root.stage(),
            shutdown: ShutdownHandle::default(),
            has_node,
            root,
        }
    }

    /// Starts every part and waits until it does its work, however long that takes.
    pub(super) async fn start(
        &self,
        setup: &Setup<'_>,
        store: Store,
        listeners: &Listeners,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        registry::claim(&store).await?;
        let registry = &Registry::new(store, registry_config(setup.ranges));
        let node = self.has_node.then_some(setup.config.node_name.as_str());
        if Box::pin(super::range_change::apply(registry, setup.ranges, node)).await? {
            progress.warn("the Service range has changed; a Service keeps its address until you create it again");
        }
        let config = ApiserverSetup {
            pki: setup.pki,
            advertise: setup.advertise,
            access: &setup.config.access,
            compact_every: setup.config.compact_every,
        };
        super::status::record_api_address(setup.data_dir, listeners.api.local_addr()?);
        let config = config.config(registry.clone(), share(&listeners.api)?)?;
        let stop = self.front.token();
        let guard = super::reserve::guard(setup.config, setup.data_dir);
        self.front.spawn("API server", &self.root, apiserver::run_guarded(config, guard, stop));

        let context = Context::new(registry.clone(), &self.control, &self.root);
        let control = controllers::Config {
            root_ca: setup.pki.ca_pem.clone(),
            signer: setup.pki.signer(),
            token_keys: setup.pki.token_keys.clone(),
        };
        self.control.spawn("scheduler", &self.root, scheduler::run(context.clone()));
        self.control.spawn("controllers", &self.root, controllers::run(context.clone(), control));
        // The node's heartbeat is an object in this namespace, which the API server makes.
        let namespaces: Cache<Namespace> = context.caches.get();
        let lease_namespace = Key::cluster(LEASE_NAMESPACE);
        wait_until(&namespaces, || namespaces.get(&lease_namespace).is_some()).await;
        progress.done("control plane", &format!("https://{}", setup.config.api));
        super::snapshot::start(setup, &context, &self.control, &self.root)?;
        super::addons::start(setup, &context, &self.control, &self.root)?;

        if let Some(listener) = &listeners.kubelet {
            super::exposure::start(setup, &context, &self.control, &self.root);
            let edge = Context::new(registry.clone(), &self.edge, &self.root);
            self.start_node(setup, &edge, share(listener)?).await?;
            progress.done("node", &format!("{} is Ready", setup.config.node_name));
        }
        Ok(())
    }

    /// Starts kubelet, proxy and DNS, and waits until the node is Ready.
    async fn start_node(
        &self,
        setup: &Setup<'_>,
        context: &Context,
        listener: TcpListener,
    ) -> anyhow::Result<()> {
        let name = &setup.config.node_name;
        // The Node may be from an earlier run; only a new heartbeat shows that this kubelet is up.
        let leases: Cache<Lease> = context.caches.get();
        let lease = Key::namespaced(LEASE_NAMESPACE, name);
        let heartbeat = || leases.get(&lease).and_then(|lease| lease.spec.renew_time);
        leases.synced().await;
        let last_heartbeat = heartbeat();

        let resolver = &setup.options.kubelet.network.resolver;
        let images = setup.config.node.as_ref().map(|node| node.images.clone());
        let config = KubeletSetup {
            name,
            ranges: setup.ranges,
            footprint: setup.footprint,
            data_dir: setup.data_dir,
            pki: setup.pki,
            dns: Some(dns_service(setup.ranges)?.into()),
            domain: resolver.cluster_domain(),
            images: images.unwrap_or_default(),
        };
        let config = config.config(context.clone(), listener, setup.node_ip)?;
        let options = super::node_flags::control_plane(setup.options.kubelet.build()?);
        let kubelet = kubelet::run_with(config, options, self.node.token(), self.shutdown.clone());
        self.node.spawn("kubelet", &self.root, kubelet);

        let config = proxy_config(name, setup.ranges, setup.footprint);
        let proxy = proxy::run(context.clone(), config, self.edge.token());
        self.edge.spawn("proxy", &self.root, proxy);
        let config = dns_config(setup.ranges, resolver.cluster_domain())?;
        let options = setup.options.dns.build(resolver)?;
        let names = dns::run_with(context.clone(), config, options, self.edge.token());
        self.edge.spawn("cluster DNS", &self.root, names);

        wait_until(&leases, || heartbeat().is_some_and(|at| Some(at) != last_heartbeat)).await;
        let nodes: Cache<Node> = context.caches.get();
        let key = Key::cluster(name);
        wait_until(&nodes, || nodes.get(&key).is_some_and(|node| is_ready(&node))).await;
        Ok(())
    }

    /// Waits until a component has failed, and returns its error.
    pub(super) async fn failed(&self) -> anyhow::Error {
        self.root.stopping().await;
        let failure = self.root.take_failure();
        failure.map_or_else(|| anyhow::anyhow!("the cluster stopped"), Into::into)
    }

    /// Stops everything and leaves the pods as they are.
    pub(super) async fn abandon(&self) {
        self.root.stop();
        for stage in [&self.control, &self.node, &self.edge, &self.front] {
            // A task that does not stop in time ends with the process.
            let _ = stage.wait(STAGE_TIMEOUT).await;
        }
    }

    /// Stops everything in order, including the pods if `mode` says so.
    pub(super) async fn stop(
        &self,
        mode: ShutdownMode,
        signals: &mut Signals,
        progress: &mut Progress,
    ) {
        if mode == ShutdownMode::LeavePods || !self.has_node {
            progress.print(if self.has_node { mode.announcement() } else { "Stopping." });
            return self.abandon().await;
        }
        progress.begin(mode.announcement());
        self.control.stop();
        let _ = self.control.wait(STAGE_TIMEOUT).await;
        mode.request(&self.shutdown);
        self.node.stop();
        tokio::select! {
            _ = self.node.wait(PODS_TIMEOUT) => progress.done("pods", "stopped"),
            () = show_left(&self.shutdown, progress) => {}
            _ = signals.next() => progress.print("Pods that still run stay."),
        }
        self.abandon().await;
    }
}

/// Prints the number of pods still stopping, whenever it changes; never returns.
async fn show_left(shutdown: &ShutdownHandle, progress: &Progress) {
    let mut left = shutdown.left();
    loop {
        let count = *left.borrow_and_update();
        if let Some(count) = count.filter(|count| *count > 0) {
            progress.print(&format!("  {count} left"));
        }
        if left.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns once the condition holds; it is checked after every change of the cache.
async fn wait_until<T: View>(cache: &Cache<T>, condition: impl Fn() -> bool) {
    let changed = Arc::new(Notify::new());
    let notify = Arc::clone(&changed);
    cache.subscribe(move |_| notify.notify_one());
    while !condition() {
        changed.notified().await;
    }
}

fn is_ready(node: &Node) -> bool {
    let conditions = &node.status.conditions;
    conditions.iter().any(|condition| condition.kind == "Ready" && condition.status == "True")
}

/// The input of the API server's configuration.
pub(super) struct ApiserverSetup<'a> {
    pub(super) pki: &'a Pki,
    /// Where the `kubernetes` Service leads to.
    pub(super) advertise: SocketAddr,
    pub(super) compact_every: Duration,
    pub(super) access: &'a crate::args::Access,
}

impl ApiserverSetup<'_> {
    /// The API server's configuration.
    pub(super) fn config(
        &self,
        registry: Registry,
        listener: TcpListener,
    ) -> anyhow::Result<apiserver::Config> {
        Ok(apiserver::Config {
            listeners: vec![listener],
            identity: pem(self.pki.identity(Role::Apiserver)?),
            front_proxy: apiserver::FrontProxy {
                identity: pem(self.pki.identity(Role::FrontProxyClient)?),
                authority: self.pki.front_proxy_ca_pem.clone(),
            },
            kubelet_client: pem(self.pki.identity(Role::ApiserverKubeletClient)?),
            authority: self.pki.ca_pem.clone(),
            oidc: super::access::oidc(self.access)?,
            audit: super::access::audit(self.access)?,
            tokens: vec![admin_token(self.pki)],
            token_keys: self.pki.token_keys.clone(),
            registry,
            advertise: self.advertise,
            compact_every: self.compact_every,
        })
    }
}

/// The registry's configuration.
pub(super) fn registry_config(ranges: Ranges) -> registry::Config {
    registry::Config { service_cidr: ranges.service, ..registry::Config::default() }
}

fn pem(identity: Identity) -> Pem {
    Pem { certificates: identity.cert_pem, key: identity.key_pem }
}

/// The token that stands for the person who runs the cluster.
fn admin_token(pki: &Pki) -> StaticToken {
    let user = Actor::new("kubernetes-admin", &[user::MASTERS]);
    StaticToken { token: pki.admin_token.clone(), user }
}

/// The input of the kubelet's configuration.
pub(super) struct KubeletSetup<'a> {
    pub(super) name: &'a str,
    pub(super) ranges: Ranges,
    pub(super) footprint: &'a Footprint,
    pub(super) data_dir: &'a Path,
    pub(super) pki: &'a Pki,
    /// The name server that pods are given; none leaves them the node's own.
    pub(super) dns: Option<IpAddr>,
    pub(super) domain: &'a str,
    pub(super) images: Sources,
}

impl KubeletSetup<'_> {
    /// The kubelet's configuration.
    pub(super) fn config(
        &self,
        context: Context,
        listener: TcpListener,
        node_ip: IpAddr,
    ) -> anyhow::Result<KubeletConfig> {
        let identity = self.pki.identity(Role::KubeletServer)?;
        let api_service = self.ranges.service.nth(1).context("the Service range is too small")?;
        Ok(KubeletConfig {
            context,
            node_name: self.name.to_owned(),
            node_ip,
            data_dir: self.data_dir.to_owned(),
            log_dir: LOG_DIR.into(),
            cgroup_root: self.footprint.cgroup_root.clone(),
            program: std::env::current_exe().context("cannot find this program's file")?,
            images: self.images.clone(),
            network: NetworkConfig {
                cluster_cidr: self.ranges.cluster,
                pod_cidr: self.ranges.pods(),
                bridge: self.footprint.bridge.clone(),
                owner: self.data_dir.display().to_string(),
                metric: self.footprint.metric,
            },
            dns: Dns { server: self.dns, domain: self.domain.to_owned() },
            api_service: (api_service, API_SERVICE_PORT),
            listener,
            token_keys: self.pki.token_keys.clone(),
            tls: ServerTls {
                certificate: identity.cert_pem,
                key: identity.key_pem,
                client_ca: self.pki.ca_pem.clone(),
                admitted: [KUBELET_CLIENT.to_owned()].into(),
            },
        })
    }
}

/// The configuration of the Service proxy of node `name`.
pub(super) fn proxy_config(name: &str, ranges: Ranges, footprint: &Footprint) -> ProxyConfig {
    ProxyConfig {
        node_name: name.to_owned(),
        cluster_cidr: ranges.cluster,
        service_cidr: ranges.service,
        table: footprint.table.clone(),
        metric: footprint.metric,
    }
}

/// Where pods find the cluster's name server: by custom the tenth address of the Service range.
fn dns_service(ranges: Ranges) -> anyhow::Result<Ipv4Addr> {
    ranges.service.nth(10).context("the Service range is too small")
}

/// The configuration of the cluster's name server. It listens at the node's address on the
/// cluster's own bridge.
pub(super) fn dns_config(ranges: Ranges, domain: &str) -> anyhow::Result<dns::Config> {
    Ok(dns::Config {
        domain: domain.to_owned(),
        cluster_cidr: ranges.cluster,
        service_cidr: ranges.service,
        service: dns_service(ranges)?,
        listen: ranges.bridge(),
    })
}

/// The configuration for tearing the node down, for `down`.
pub(super) fn teardown_config(data_dir: PathBuf, footprint: &Footprint) -> TeardownConfig {
    TeardownConfig {
        data_dir,
        log_dir: LOG_DIR.into(),
        cgroup_root: footprint.cgroup_root.clone(),
        bridge: footprint.bridge.clone(),
    }
}
