//! `orchestrator::dns` as it was released.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;

use super::ipv4;
use crate::client::Context;
use ::api::Cidr;
pub use ::dns::Custom;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Clone)]
pub struct Config {
    pub domain: String,
    pub cluster_cidr: Cidr,
    pub service_cidr: Cidr,
    pub service: Ipv4Addr,
    pub listen: Ipv4Addr,
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Options {
    pub resolv_conf: Option<PathBuf>,
    pub custom: Custom,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0:?} cannot be a cluster's domain")]
    Domain(String),
    #[error("cannot listen for DNS queries at {0}")]
    Listen(Ipv4Addr, #[source] std::io::Error),
}

impl Error {
    fn of(error: ::dns::Error) -> Self {
        match error {
            ::dns::Error::Domain(domain) => Self::Domain(domain),
            ::dns::Error::Listen(address, cause) => Self::Listen(ipv4::address(address), cause),
        }
    }
}

impl Config {
    fn with(self, options: Options) -> ::dns::Config {
        ::dns::Config {
            domain: self.domain,
            cluster_cidr: self.cluster_cidr.into(),
            service_cidr: self.service_cidr.into(),
            service: self.service.into(),
            listen: self.listen.into(),
            is_filtered: false,
            resolv_conf: options.resolv_conf,
            custom: options.custom,
        }
    }
}

#[tasks::boxed]
pub async fn run(context: Context, config: Config, stop: CancellationToken) -> Result<(), Error> {
    run_with(context, config, Options::default(), stop).await
}

#[tasks::boxed]
pub async fn run_with(
    context: Context,
    config: Config,
    options: Options,
    stop: CancellationToken,
) -> Result<(), Error> {
    let server = Server::bind(config.clone())?;
    let published = publish(context.separate(), config, Some(server.address()));
    let served = server.run(context, options, stop.clone());
    let _ = tokio::join!(served, stop.run_until_cancelled(published));
    Ok(())
}

#[tasks::boxed]
pub async fn publish(
    context: Context,
    config: Config,
    server: Option<SocketAddrV4>,
) -> Result<(), !> {
    ::dns::publish(context.for_node(), config.with(Options::default()), server.map(Into::into))
        .await
}

pub struct Server {
    config: Config,
    listener: ::dns::Listener,
}

impl Server {
    pub fn bind(config: Config) -> Result<Self, Error> {
        let listener =
            ::dns::Listener::bind(&config.clone().with(Options::default())).map_err(Error::of)?;
        Ok(Self { config, listener })
    }

    pub fn address(&self) -> SocketAddrV4 {
        let address = self.listener.address();
        SocketAddrV4::new(ipv4::address(address.ip()), address.port())
    }

    #[tasks::boxed]
    pub async fn run(
        self,
        context: Context,
        options: Options,
        stop: CancellationToken,
    ) -> Result<(), !> {
        ::dns::run(context.for_node(), self.config.with(options), self.listener, stop).await
    }
}
