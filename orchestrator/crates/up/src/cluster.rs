//! The parts of a cluster above its store, in stages that start in order.
//!
//! | stage | parts | stopped |
//! |---|---|---|
//! | `front` | API server | after the pods, if they stop: people look on |
//! | `control` | scheduler, controllers, ingress | first: they would replace every pod that stops |
//! | `edge` | proxy, DNS, the shared address, the node's caches | last: they serve pods and clients |
//! | `node` | kubelet | second if the pods stop, else last |

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::config::{Config, StoreConfig};
use super::footprint::Footprint;
use super::node::{self, LEASE_NAMESPACE, NodeKeys, NodeSetup};
use super::options::UpOptions;
use super::progress::Progress;
use super::ranges::Ranges;
use super::settings::Follower;
use super::signals::{ShutdownMode, Signals};
use super::{federating, host, monitoring, vip};
use api::{Key, user};
use apiserver::{Pem, StaticToken};
use controller_runtime::view::{Namespace, View};
use controller_runtime::{Cache, Context};
use join::{Membership, Transport};
use kubelet::ShutdownHandle;
use pki::{Identity, Pki, Role};
use registry::{Actor, Registry};
use store_client::Store;
use tasks::Tasks;

/// How long a stage may take to stop.
const STAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pods may take as long as their grace periods say; this only keeps the number finite.
const PODS_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The settings that the components are started with.
pub(super) struct Setup<'a> {
    pub(super) config: &'a Config,
    pub(super) options: &'a UpOptions,
    pub(super) ranges: Ranges,
    /// This machine's part of the pod range, and the cluster's settings.
    pub(super) membership: &'a Membership,
    pub(super) footprint: &'a Footprint,
    pub(super) pki: &'a Pki,
    pub(super) data_dir: &'a Path,
    /// Where the `kubernetes` Service leads to.
    pub(super) advertise: SocketAddr,
    pub(super) node_ip: IpAddr,
    /// Answers the other masters about the store's members.
    pub(super) members: Arc<super::members::Service>,
    /// Whether the cluster is the hub of a federation.
    pub(super) is_hub: bool,
}

impl Setup<'_> {
    /// Where other machines reach the API server.
    fn api_for_machines(&self) -> SocketAddr {
        let api = self.config.api;
        if host::is_specific(api.ip()) { api } else { SocketAddr::new(self.node_ip, api.port()) }
    }

    /// Where the pods of a cluster of one reach it. A CNI plugin has no bridge that we know of.
    fn api_for_pods(&self) -> SocketAddr {
        match self.membership.settings.transport {
            Transport::Cni => self.api_for_machines(),
            Transport::Vxlan { .. } | Transport::Direct => self.advertise,
        }
    }

    /// The settings of this master's own node.
    fn node(&self) -> anyhow::Result<NodeSetup<'_>> {
        let Self { config, options, membership, footprint, data_dir, node_ip, pki, .. } = *self;
        let keys = NodeKeys::of_master(pki)?;
        Ok(NodeSetup { config, options, membership, footprint, data_dir, node_ip, keys })
    }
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
pub(super) fn share(listener: &std::net::TcpListener) -> std::io::Result<TcpListener> {
    TcpListener::from_std(listener.try_clone()?)
}

/// A running cluster.
pub(super) struct Cluster {
    pub(super) root: Tasks,
    pub(super) front: Tasks,
    control: Tasks,
    pub(super) edge: Tasks,
    pub(super) node: Tasks,
    pub(super) shutdown: ShutdownHandle,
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
        let registry = &Registry::new(store, registry_config(setup.ranges));
        let node = self.has_node.then_some((&*setup.config.node_name, setup.membership.pod_cidr));
        if Box::pin(super::range_change::apply(registry, setup.ranges, node)).await? {
            progress.warn("the Service range has changed; a Service keeps its address until you create it again");
        }
        self.start_front(setup, registry, listeners)?;

        let context = Context::new(registry.clone(), &self.control, &self.root)
            .with_leader_election(&setup.config.node_name);
        let control = controllers::Config {
            root_ca: setup.pki.ca_pem.clone(),
            signer: setup.options.join.signer(setup.pki),
            token_keys: setup.pki.token_keys.clone(),
        };
        let stage = (&self.control, &self.root);
        let of = |job| setup.options.metrics.expose(job, &context, setup.data_dir, stage);
        let controllers = if setup.is_hub {
            controllers::run_for_hub(of(&monitoring::CONTROLLERS)?, control)
        } else {
            self.control.spawn(
                "scheduler",
                &self.root,
                scheduler::run(of(&monitoring::SCHEDULER)?),
            );
            let grace_periods = setup.options.controllers.grace_periods();
            controllers::run_with(of(&monitoring::CONTROLLERS)?, control, grace_periods)
        };
        self.control.spawn("controllers", &self.root, controllers);
        // The node's heartbeat is an object in this namespace, which the API server makes.
        let namespaces: Cache<Namespace> = context.caches.get();
        let lease_namespace = Key::cluster(LEASE_NAMESPACE);
        wait_until(&namespaces, || namespaces.get(&lease_namespace).is_some()).await;
        progress.done("control plane", &format!("https://{}", setup.config.api));
        super::snapshot::start(setup, &context, &self.control, &self.root)?;
        monitoring::start_discovery(setup, &context, &self.control, &self.root);
        super::addons::start(setup, &context, &self.control, &self.root)?;

        let api = listeners.api.local_addr()?;
        if setup.is_hub {
            return Box::pin(federating::start_hub(setup, api, &context, stage)).await;
        }
        federating::start_agent(setup, api, &context, stage)?;
        if let Some(listener) = &listeners.kubelet {
            super::exposure::start(setup, &context, &self.control, &self.root);
            let edge = Context::new(registry.clone(), &self.edge, &self.root);
            super::master_tunnels::start(self, setup, &edge, listener.local_addr()?.port())?;
            let state =
                Box::pin(node::start(self, &setup.node()?, &edge, share(listener)?)).await?;
            progress.done("node", &state);
        } else {
            super::exposure::start_for_other_nodes(setup, &context, &self.control, &self.root)?;
        }
        Ok(())
    }

    /// Starts the API server, and what leads to it.
    fn start_front(
        &self,
        setup: &Setup<'_>,
        registry: &Registry,
        listeners: &Listeners,
    ) -> anyhow::Result<()> {
        let follower = Follower::new(setup, registry.store().clone())?;
        let config = ApiserverSetup {
            pki: setup.pki,
            advertise: setup.api_for_pods(),
            access: &setup.config.access,
            compact_every: setup.config.compact_every,
        };
        super::status::record_api_address(setup.data_dir, listeners.api.local_addr()?);
        let config = config.config(registry.clone(), share(&listeners.api)?)?;
        let stop = self.front.token();
        let guard = super::reserve::guard(setup.config, setup.data_dir);
        let mut options = apiserver::Options::default();
        options.registrar = Some(setup.options.join.registrar(setup.pki)?);
        options.admin_paths.push(setup.members.clone());
        options.machine_name = Some(setup.config.node_name.clone());
        options.machine_ip = Some(setup.api_for_machines().ip());
        options.is_store_embedded = matches!(setup.config.store, StoreConfig::Embedded(_));
        options.identities = Some(follower.identity.subscribe());
        options.history_retention = setup.options.history.retention();
        options.is_flow_control_disabled = setup.options.flow_control.is_disabled();
        let api = apiserver::run_with(config, options, guard, stop);
        self.front.spawn("API server", &self.root, api);

        // A server that listens at one address cannot serve at the shared one.
        if setup.config.api.ip().is_unspecified() {
            let candidate = vip::Candidate {
                store: registry.store().clone(),
                name: setup.config.node_name.clone(),
                settings: follower.settings.subscribe(),
                resign: self.control.token(),
                drained: self.edge.token(),
            };
            self.edge.spawn("shared address", &self.root, candidate.run());
        }
        self.front.spawn("settings", &self.root, follower.run(self.front.token()));
        Ok(())
    }

    /// Waits until a component has failed, and returns its error.
    pub(super) async fn failed(&self) -> anyhow::Error {
        self.root.stopping().await;
        let failure = self.root.take_failure();
        failure.map_or_else(|| anyhow::anyhow!("the cluster stopped"), Into::into)
    }

    /// Stops everything and leaves the pods as they are. Other masters take over the elections,
    /// then the API's clients; the proxy must still run to send this machine's pods to them.
    pub(super) async fn abandon(&self) {
        for stage in [&self.control, &self.front] {
            stage.stop();
            // A task that does not stop in time ends with the process.
            let _ = stage.wait(STAGE_TIMEOUT).await;
        }
        self.root.stop();
        for stage in [&self.node, &self.edge] {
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
pub(super) async fn wait_until<T: View>(cache: &Cache<T>, condition: impl Fn() -> bool) {
    let changed = changes(cache);
    while !condition() {
        changed.notified().await;
    }
}

/// Notified after every change of the cache.
pub(super) fn changes<T: View>(cache: &Cache<T>) -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    let notify = Arc::clone(&changed);
    cache.subscribe(move |_| notify.notify_one());
    changed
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

pub(super) fn pem(identity: Identity) -> Pem {
    Pem { certificates: identity.cert_pem, key: identity.key_pem }
}

/// The token that stands for the person who runs the cluster.
fn admin_token(pki: &Pki) -> StaticToken {
    let user = Actor::new("kubernetes-admin", &[user::MASTERS]);
    StaticToken { token: pki.admin_token.clone(), user }
}
