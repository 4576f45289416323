//! The controller of the Gateway API. It compiles Gateways and routes for the proxy.
//!
//! ```text
//!                       ┌─▶ routes, listeners ──▶ Router
//! objects ──▶ plan ─────┼─▶ sockets ──▶ slices                       on every master
//!            (pure)     └─▶ publish: class, Services, statuses       on the elected one
//! ```
//!
//! Two Gateways may give different answers on the same port, so each needs an address of its own.
//! That is the ClusterIP of a Service whose endpoints are `sockets` on the masters. A listener is also
//! reached at the machines' addresses, for the hosts that `host_owners` allows its namespace.

mod objects;
mod plan;
mod publish;
mod serve;
mod slices;
mod sockets;
mod withdrawal;

use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use api::{HasFamily as _, IpRanges, Ips};
use controller_runtime::Controller as _;
use master_runtime::Context;
use publish::Publisher;
use reverse_proxy::is_routable;
use serve::Server;
use slices::Slices;

use crate::router::{Hold, Router, is_restarting};

/// The `controllerName` of its GatewayClasses.
const CONTROLLER: &str = "orchestrator.local/gateway";
/// The GatewayClass that it creates.
const CLASS: &str = "orchestrator";
/// How long a master that stops tries to tell the nodes.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the controller knows of its master.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) node_name: String,
    /// Where the nodes reach the sockets of Gateways: at most one address of each family.
    pub(crate) addresses: Vec<IpAddr>,
    /// The machine's addresses, if the sockets move with them.
    pub(crate) node_ip: Option<watch::Receiver<Ips>>,
    /// Whether the sockets are on the pod network.
    pub(crate) is_on_pod_network: bool,
    /// The ports of Ingresses for HTTP and for HTTPS.
    pub(crate) shared_ports: [u16; 2],
}

impl Config {
    /// `None` if this proxy serves no Gateways.
    pub(crate) fn of(proxy: &crate::Config, service_cidr: IpRanges) -> Option<Self> {
        if !proxy.is_master {
            return None;
        }

        let mut addresses = usable(proxy.advertise, service_cidr);
        if let Some(others) = proxy.pod_network_addresses
            && !addresses.is_empty()
        {
            addresses = usable(others, service_cidr);
        }
        let is_at_node_ip = proxy.listen.is_unspecified() && proxy.pod_network_addresses.is_none();
        Some(Self {
            node_ip: if is_at_node_ip { proxy.node_ip.clone() } else { None },
            node_name: proxy.node_name.clone()?,
            addresses,
            is_on_pod_network: proxy.pod_network_addresses.is_some(),
            shared_ports: [proxy.http_port, proxy.https_port],
        })
    }
}

/// The addresses to which a Service can lead.
fn usable(addresses: Ips, service_cidr: IpRanges) -> Vec<IpAddr> {
    let is_usable = |ip: &IpAddr| service_cidr.get(ip.family()).is_some() && is_routable(*ip);
    addresses.iter().filter(is_usable).collect()
}

/// Runs until the context stops. `hold` is dropped once the router has all listeners and routes.
#[tasks::boxed]
pub(crate) async fn run(
    context: Context,
    config: Config,
    router: Router,
    hold: Hold,
) -> Result<(), !> {
    let slices = Slices::new(&context, &config);
    let stop = context.token();
    let mut server = Server::new(&context, &config, router, &slices);
    if stop.run_until_cancelled(Box::pin(server.start())).await.is_none() {
        return Ok(());
    }
    drop(hold);
    let shared = server.shared();
    let api = context.api(Slices::NAME);
    let publishing = context
        .lead(Publisher::NAME, |term| Box::pin(Publisher::run(&context, &shared, &slices, term)));
    let announcing = async {
        slices.run(&api, stop.clone()).await;
        if !is_restarting() {
            // After a failure, the elected master does it for this one.
            let _ = tokio::time::timeout(LEAVE_TIMEOUT, slices.leave(&api)).await;
        }
    };
    let serving = stop.run_until_cancelled(Box::pin(server.follow()));
    tokio::join!(Box::pin(publishing), Box::pin(announcing), serving).0
}

/// Takes a master that no longer runs the controller out of the Services of Gateways. The last
/// such master deletes those Services and the default class.
#[tasks::boxed]
pub(crate) async fn withdraw(
    context: &Context,
    config: &Config,
    is_last: bool,
) -> Result<(), controller_runtime::Error> {
    let slices = Slices::new(context, config);
    let api = context.api(Slices::NAME);
    context.caches.synced().await;
    for service in slices.keys() {
        slices.reconcile(&service, &api).await?;
    }
    if is_last {
        withdrawal::run(&context.caches.get(), &slices, &context.api(Publisher::NAME)).await?;
    }
    Ok(())
}
