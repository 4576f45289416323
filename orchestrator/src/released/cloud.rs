//! `orchestrator::cloud` as it was released.

use std::net::IpAddr;
use std::sync::Arc;

use crate::client::{Context, Error};
use ::api::Cidr;
pub use ::cloud::{Call, Instance, Local, Provider};

/// Runs the controllers of load balancers, nodes and routes with `provider`, until the context's
/// token ends.
#[tasks::boxed]
pub async fn run(
    context: Context,
    provider: Arc<dyn Provider>,
    cluster_cidr: Cidr,
) -> Result<(), Error> {
    let config = ::cloud::Config { provider, cluster_cidr: cluster_cidr.into() };
    ::cloud::run(context.for_master(), config).await
}

/// See [`::cloud::withdraw`].
#[tasks::boxed]
pub async fn withdraw(context: &Context, address: IpAddr) -> Result<(), Error> {
    ::cloud::withdraw(&context.for_master(), address).await
}
