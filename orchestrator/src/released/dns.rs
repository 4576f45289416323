//! `orchestrator::dns` as it was released.

use std::convert::Infallible;
use std::net::SocketAddrV4;

pub use ::dns::{Config, Custom, Error, Options};
use ::master_runtime::Context;
use tokio_util::sync::CancellationToken;

#[tasks::boxed]
pub async fn run(context: Context, config: Config, stop: CancellationToken) -> Result<(), Error> {
    ::dns::run(context.into(), config, stop).await
}

#[tasks::boxed]
pub async fn run_with(
    context: Context,
    config: Config,
    options: Options,
    stop: CancellationToken,
) -> Result<(), Error> {
    ::dns::run_with(context.into(), config, options, stop).await
}

#[tasks::boxed]
pub async fn publish(
    context: Context,
    config: Config,
    server: Option<SocketAddrV4>,
) -> Result<(), Infallible> {
    ::dns::publish(context.into(), config, server).await
}

pub struct Server(::dns::Server);

impl Server {
    pub fn bind(config: Config) -> Result<Self, Error> {
        ::dns::Server::bind(config).map(Self)
    }

    pub fn address(&self) -> SocketAddrV4 {
        self.0.address()
    }

    #[tasks::boxed]
    pub async fn run(
        self,
        context: Context,
        options: Options,
        stop: CancellationToken,
    ) -> Result<(), Infallible> {
        self.0.run(context.into(), options, stop).await
    }
}
