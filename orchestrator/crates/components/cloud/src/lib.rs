//! The cloud controller manager: load balancers, node metadata and routes from the infrastructure.
//!
//! A [`Provider`] is that infrastructure, modelled on the interface of `k8s.io/cloud-provider`. The
//! controllers `service`, `node` and `route` call it and write the results into objects. [`Local`]
//! is the provider for machines outside any cloud.

mod contest;
mod exposed_nodes;
mod local;
mod node;
mod route;
mod service;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use api::{Cidr, IpRange, IpRanges, Key};
use controller_runtime::view::{Node, Service};
use controller_runtime::{Controller, Describe, Error, WorkQueue, controller};
pub use local::Local;
use master_runtime::{Api, Context};
pub use service::withdraw;

const ELECTION: &str = "cloud-controller";

/// The future that a provider's methods return.
pub type Call<'a, T> = BoxFuture<'a, io::Result<T>>;

/// The infrastructure of a cluster. Every call is idempotent.
pub trait Provider: Send + Sync {
    /// The machine behind a node; `None` if it is not this provider's.
    fn instance<'a>(&'a self, node: &'a Node) -> Call<'a, Option<Instance>>;

    /// Creates or updates the load balancer that leads to `nodes`, and returns its addresses. After
    /// an error of the kind `AddrInUse` or `AddrNotAvailable` the Service has none; after `WouldBlock`
    /// its status stays as it is. In all three cases the call is repeated.
    fn ensure_load_balancer<'a>(
        &'a self,
        service: &'a Service,
        nodes: &'a [Arc<Node>],
    ) -> Call<'a, Vec<IpAddr>>;

    /// Whether its load balancers ask the `healthCheckNodePort`. If not, they are given only the
    /// nodes with endpoints under the external traffic policy `Local`.
    fn checks_health(&self) -> bool {
        true
    }

    /// Whether it leaves a Service to another controller that gives it an address.
    #[doc(hidden)]
    fn gives_way(&self) -> bool {
        false
    }

    /// Tells of each node at the beginning of a term, and then of each change that matters to load
    /// balancers; `node` is `None` once it is deleted. Returns the Services whose load balancers may
    /// change with it, or `None` for all.
    fn update_node(&self, _name: &str, _node: Option<&Arc<Node>>) -> Option<Vec<Key>> {
        None
    }

    /// The nodes that decide the addresses of a Service, by name, or `None` if it needs all.
    fn candidate_nodes(&self, _service: &Service) -> Option<Vec<Arc<Node>>> {
        None
    }

    /// This process begins to lead. What it remembers of load balancers may be out of date.
    fn begin_term(&self) {}

    /// Deletes the load balancer of a Service, if there is one.
    fn delete_load_balancer<'a>(&'a self, service: &'a Key) -> Call<'a, ()>;

    /// Whether it routes the nodes' pod ranges. If not, the methods below are never called.
    fn has_routes(&self) -> bool {
        true
    }

    /// The destinations of the cluster's routes.
    fn routes(&self) -> Call<'_, Vec<Cidr>>;

    /// Routes a node's pod range to that node. Returns false if it needs no route.
    fn ensure_route<'a>(&'a self, node: &'a str, pods: Cidr, via: Ipv4Addr) -> Call<'a, bool>;

    /// Deletes the route to a pod range, if it is one of [`Provider::routes`].
    fn delete_route(&self, pods: Cidr) -> Call<'_, ()>;

    /// [`Provider::routes`] for both families. The released methods above know only IPv4.
    #[doc(hidden)]
    fn ip_routes(&self) -> Call<'_, Vec<IpRange>> {
        Box::pin(async { Ok(self.routes().await?.into_iter().map(IpRange::from).collect()) })
    }

    /// [`Provider::ensure_route`] for both families.
    #[doc(hidden)]
    fn ensure_ip_route<'a>(&'a self, node: &'a str, pods: IpRange, via: IpAddr) -> Call<'a, bool> {
        match (pods.to_ipv4(), via) {
            (Some(pods), IpAddr::V4(via)) => self.ensure_route(node, pods, via),
            _ => Box::pin(async { Err(io::Error::other("IPv6 routes are not supported")) }),
        }
    }

    /// [`Provider::delete_route`] for both families.
    #[doc(hidden)]
    fn delete_ip_route(&self, pods: IpRange) -> Call<'_, ()> {
        match pods.to_ipv4() {
            Some(pods) => self.delete_route(pods),
            None => Box::pin(async { Ok(()) }),
        }
    }
}

/// The metadata of a machine.
#[derive(Debug)]
pub struct Instance {
    pub provider_id: String,
    /// Its type, zone and region, as labels of the node.
    pub labels: Vec<(&'static str, String)>,
}

/// The cloud controller manager's configuration.
pub struct Config {
    /// The infrastructure that the controllers call.
    pub provider: Arc<dyn Provider>,
    /// The ranges of all pod addresses, of which each node has a part.
    pub cluster_cidr: IpRanges,
}

/// Runs the three controllers until the context stops. Those that write for the whole cluster run
/// only while this process is elected.
#[tasks::boxed]
pub async fn run(context: Context, config: Config) -> Result<(), Error> {
    let Config { provider, cluster_cidr } = config;

    let routes = async {
        let routes =
            route::RouteController::new(context.caches.get(), Arc::clone(&provider), cluster_cidr);
        if context.token().run_until_cancelled(context.caches.synced()).await.is_some() {
            drive(&context, routes, context.token()).await;
        }
    };
    let elected = context.lead(ELECTION, |term| Box::pin(lead(&context, &provider, term)));
    tokio::join!(elected, routes).0
}

/// Runs only the node controller. Without a provider, it offers the nodes to a cloud's own controller.
#[tasks::boxed]
pub async fn run_for_nodes(
    context: Context,
    provider: Option<Arc<dyn Provider>>,
) -> Result<(), Error> {
    let lead = async |term: CancellationToken| {
        let nodes = node::NodeController::new(&context, provider.clone());
        if term.run_until_cancelled(context.caches.synced()).await.is_some() {
            drive(&context, nodes, term).await;
        }
        Ok(())
    };
    context.lead(ELECTION, |term| Box::pin(lead(term))).await
}

async fn lead(
    context: &Context,
    provider: &Arc<dyn Provider>,
    term: CancellationToken,
) -> Result<(), Error> {
    provider.begin_term();
    let caches = &context.caches;
    let services = service::ServiceController::new(
        caches.get(),
        caches.get(),
        caches.get(),
        Arc::clone(provider),
    );
    let nodes = node::NodeController::new(context, Some(Arc::clone(provider)));
    if term.run_until_cancelled(context.caches.synced()).await.is_some() {
        services.0.restore().await;
        tokio::join!(drive(context, services, term.clone()), drive(context, nodes, term));
    }
    Ok(())
}

async fn drive<C: Controller<Api, Key: Describe>>(
    context: &Context,
    (controller, work): (C, WorkQueue<C::Key>),
    stop: CancellationToken,
) {
    controller::run(&controller, &work, &context.api(C::NAME), stop).await;
}

fn failed(error: io::Error) -> Error {
    api::Status::internal(format!("cloud provider: {error}")).into()
}
