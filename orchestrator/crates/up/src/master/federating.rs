//! The role of `up` in a federation: the controllers of a hub, or else the agent of a member.
//!
//! A cluster is a hub from its first start on, or never. Its store says so, and therefore every
//! master and every snapshot: no controller ever makes pods from a hub's templates.

use std::convert::Infallible;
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
use join::Transport;
use master_runtime::Context;
use store_client::{Range, Store, Txn};

/// Exists in the store of a hub.
const HUB_KEY: &str = "/orchestrator/federation-hub";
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
        "{} holds the hub of a federation, which runs no pods; start it with `orchestrator \
         federation up`, or with --no-node",
        config.data_dir.display()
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
    let api = own_api(setup, address)?()?;
    federation::hub::install(&api).await;
    let grace_period = setup.config.flags.hub.member_grace_period.unwrap_or(GRACE_PERIOD);
    let metrics = context.metrics().clone();
    let run = move || federation::hub::run(api.clone(), grace_period, metrics.clone());
    stage.spawn("federation hub", lead(context.separate(), "federation-hub", run));
    Ok(())
}

/// Starts the agent once `federation join` has made its namespace. Until then it makes no request.
pub(super) fn start_agent(
    setup: &Setup<'_>,
    address: SocketAddr,
    context: &Context,
    stage: &Stage,
) -> anyhow::Result<()> {
    let settings = &setup.membership.settings;
    let network = PodNetwork {
        cluster_cidr: settings.cluster_cidr,
        service_cidr: Some(settings.service_cidr),
        vxlan_port: match settings.transport {
            Transport::Vxlan { port, .. } => Some(port),
            Transport::Direct => Some(flags::DEFAULT_VXLAN_PORT),
            Transport::Cni => None,
        },
    };
    let connect = own_api(setup, address)?;
    let context = context.separate();
    stage.spawn("federation agent", async move {
        let namespaces = context.caches.get::<Namespace>();
        let key = Key::cluster(SYSTEM_NAMESPACE);
        let joined = wait_until(&namespaces, || namespaces.get(&key).is_some());
        if context.token().run_until_cancelled(joined).await.is_some() {
            let api = connect()?;
            let metrics = context.metrics().clone();
            let run = move || federation::agent::run(api.clone(), Some(network), metrics.clone());
            lead(context, "federation-agent", run).await?;
        }
        anyhow::Ok(())
    });
    Ok(())
}

/// Runs `work` anew in each term of this master.
async fn lead(
    context: Context,
    election: &'static str,
    work: impl Fn() -> BoxFuture<'static, ()>,
) -> Result<(), Infallible> {
    let term = |term: tokio_util::sync::CancellationToken| {
        let work = term.run_until_cancelled_owned(work());
        async move {
            work.await;
            Ok(())
        }
    };
    context.lead(election, term).await
}

/// Makes a client of this master's own API server, which listens at `address`.
fn own_api(
    setup: &Setup<'_>,
    mut address: SocketAddr,
) -> anyhow::Result<impl FnOnce() -> Result<Api, federation::Error> + use<>> {
    if address.ip().is_unspecified() {
        address.set_ip(IpAddr::from([127, 0, 0, 1]));
    }
    let ca = setup.pki.ca_pem.clone();
    let admin = setup.pki.identity(pki::Role::Admin)?;
    Ok(move || Api::with_identity(address, &ca, &admin))
}
