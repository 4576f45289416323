//! `orchestrator::proxy` as it was released.

use ::master_runtime::Context;
pub use ::proxy::{
    Error, KernelError, Options, ProxyConfig, SHARED_TABLE, claim, install_service_route,
    preflight, teardown,
};
use tokio_util::sync::CancellationToken;

#[tasks::boxed]
pub async fn run(
    context: Context,
    config: ProxyConfig,
    stop: CancellationToken,
) -> Result<(), Error> {
    ::proxy::run(context.into(), config, stop).await
}

#[tasks::boxed]
pub async fn run_with(
    context: Context,
    config: ProxyConfig,
    options: Options,
    stop: CancellationToken,
) -> Result<(), Error> {
    ::proxy::run_with(context.into(), config, options, stop).await
}
