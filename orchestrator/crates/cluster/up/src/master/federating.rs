//! The role of `up` in a federation: the controllers of a hub, or else the agent of a member.
//!
//! A cluster is a hub from its first start on, or never. Its store says so, and therefore every
//! master and every snapshot: no controller ever makes pods from a hub's templates.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::BoxFuture;

use super::start::Setup;
use crate::components::{Stage, wait_until};
use api::Key;
use controller_runtime::view::Namespace;
use federation::Api;
use federation::agent::PodNetwork;
use federation::names::SYSTEM_NAMESPACE;
use flags::config::Config;
use host::data_dir::HUB_FILE;
use host::record::Record;
use join::{Settings, Transport};
use master_runtime::Context;
use store_client::{Range, Store, Txn};

/// Exists in the store of a hub.
const HUB_KEY: &str = "/orchestrator/federation-hub";
const RETRY: Duration = Duration::from_secs(1);
const GRACE_PERIOD: Duration = Duration::from_secs(40);

/// Refuses a node in the data directory of a hub, and a hub in that of an ordinary cluster.
pub(crate) fn check(config: &Config) -> anyhow::Result<()> {
    let is_hub = config.data_dir.join(HUB_FILE).exists();
    ensure!(
        is_hub || !config.flags.hub.is_required || Record::read(&config.data_dir)?.is_none(),
        "{} holds an ordinary cluster, which cannot become a hub; choose another --data-dir",
        config.data_dir.display()
    );
    ensure!(
        !config.has_node() || !is_hub,
        "{} holds the hub of a federation, which runs no pods; start it with `{}`, or with \
         --no-node",
        config.data_dir.display(),
        advice::command!("federation up --data-dir {}", config.data_dir.display())
    );
    Ok(())
}

/// Whether the cluster is a hub. An empty one becomes one if that is required.
pub(super) async fn resolve(store: &Store, config: &Config) -> anyhow::Result<bool> {
    if store.get(HUB_KEY).await?.is_none() {
        if !config.flags.hub.is_required {
            return Ok(false);
        }
        let namespaces = Range { count_only: true, ..Range::prefix(registry::key::NAMESPACES) };
        ensure!(
            store.range(&namespaces).await?.count == 0,
            "the store holds an ordinary cluster, which cannot become a hub"
        );
        store.txn(Txn::new().put(HUB_KEY, "")).await?;
    }
    let file = config.data_dir.join(HUB_FILE);
    std::fs::write(&file, "")
        .and_then(|()| base::file::sync_parent(&file))
        .with_context(|| format!("cannot write {}", file.display()))?;
    check(config).map(|()| true)
}

/// Starts the hub's controllers, and returns when clusters can join.
pub(super) async fn start_hub(
    setup: &Setup<'_>,
    address: SocketAddr,
    context: &Context,
    stage: &Stage,
) -> anyhow::Result<()> {
    let mut own = OwnApi::new(setup, address);
    federation::hub::install(&own.connect()?).await;
    let grace_period = setup.config.flags.hub.member_grace_period.unwrap_or(GRACE_PERIOD);
    let metrics = context.metrics().clone();
    let run = move |api| federation::hub::run(api, grace_period, metrics.clone());
    let context = context.clone();
    stage.supervise("federation hub", move |_| {
        lead(context.separate(), "federation-hub", own.clone(), run.clone())
    });
    Ok(())
}

/// Starts the agent once `federation join` has made its namespace. Until then it makes no request.
pub(super) fn start_agent(
    setup: &Setup<'_>,
    address: SocketAddr,
    context: &Context,
    stage: &Stage,
) {
    let network = shared_network(&setup.membership.settings);
    let own = OwnApi::new(setup, address);
    let context = context.separate();
    stage.supervise("federation agent", move |_| run_agent(context.clone(), own.clone(), network));
}

/// The network that other members may reach. They use unencrypted vxlan and IPv4, so a cluster with
/// WireGuard, or with IPv6 as its primary family, has none.
fn shared_network(settings: &Settings) -> Option<PodNetwork> {
    Some(PodNetwork {
        cluster_cidr: settings.cluster_cidr.primary().to_ipv4()?,
        service_cidr: settings.service_cidr.primary().to_ipv4(),
        vxlan_port: match settings.transport {
            Transport::Vxlan { port, .. } => Some(port),
            Transport::Direct => Some(flags::DEFAULT_VXLAN_PORT),
            Transport::Cni => None,
            Transport::Wireguard { .. } => return None,
        },
    })
}

async fn run_agent(context: Context, own: OwnApi, network: Option<PodNetwork>) -> Result<(), !> {
    let namespaces = context.caches.get::<Namespace>();
    let key = Key::cluster(SYSTEM_NAMESPACE);
    let joined = wait_until(&namespaces, || namespaces.get(&key).is_some());
    if context.token().run_until_cancelled(joined).await.is_some() {
        let metrics = context.metrics().clone();
        let run = move |api| federation::agent::run(api, network, metrics.clone());
        lead(context, "federation-agent", own, run).await?;
    }
    Ok(())
}

/// Runs `work` anew in each term of this master, and with each new certificate.
async fn lead(
    context: Context,
    election: &'static str,
    own: OwnApi,
    work: impl Fn(Api) -> BoxFuture<'static, ()>,
) -> Result<(), !> {
    let work = &work;
    let term = |term: tokio_util::sync::CancellationToken| {
        let mut own = own.clone();
        async move {
            while !term.is_cancelled() {
                let running = match own.connect() {
                    Ok(api) => work(api),
                    Err(error) => {
                        tasks::retrying!(
                            "cannot use the administrator's certificate",
                            error,
                            RETRY
                        );
                        Box::pin(tokio::time::sleep(RETRY))
                    }
                };
                tokio::select! {
                    () = running => {}
                    Ok(()) = own.pki.changed() => {}
                    () = term.cancelled() => {}
                }
            }
            Ok(())
        }
    };
    context.lead(election, term).await
}

/// Makes clients of this master's own API server.
#[derive(Clone)]
struct OwnApi {
    address: SocketAddr,
    pki: tokio::sync::watch::Receiver<pki::Pki>,
}

impl OwnApi {
    fn new(setup: &Setup<'_>, mut address: SocketAddr) -> Self {
        if address.ip().is_unspecified() {
            address.set_ip(IpAddr::from([127, 0, 0, 1]));
        }
        Self { address, pki: setup.keys.pki.subscribe() }
    }

    fn connect(&mut self) -> anyhow::Result<Api> {
        let pki = self.pki.borrow_and_update().clone();
        Ok(Api::with_identity(self.address, &pki.server_ca_pem, &pki.identity(pki::Role::Admin)?)?)
    }
}
