//! `orchestrator::ingress` as it was released.

use std::io;
use std::net::IpAddr;

use crate::client::Context;
use tokio::sync::oneshot;

#[derive(Debug, Clone, Copy)]
pub struct Config {
    pub listen: IpAddr,
    pub advertise: IpAddr,
    pub http_port: u16,
    pub https_port: u16,
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Options {
    pub node_name: Option<String>,
}

impl Config {
    fn with(self, options: Options) -> ::ingress::Config {
        ::ingress::Config {
            listen: self.listen,
            advertise: self.advertise.into(),
            http_port: self.http_port,
            https_port: self.https_port,
            node_name: options.node_name,
            ..::ingress::Config::default()
        }
    }
}

#[tasks::boxed]
pub async fn run(context: Context, config: Config, bound: oneshot::Sender<()>) -> io::Result<()> {
    run_with(context, config, Options::default(), bound).await
}

#[tasks::boxed]
pub async fn run_with(
    context: Context,
    config: Config,
    options: Options,
    bound: oneshot::Sender<()>,
) -> io::Result<()> {
    ::ingress::run(context.for_master(), config.with(options), bound).await
}

#[tasks::boxed]
pub async fn withdraw(
    context: &Context,
    advertise: IpAddr,
) -> Result<(), controller_runtime::Error> {
    let config = Config { listen: advertise, advertise, http_port: 80, https_port: 443 };
    withdraw_with(context, config, Options::default()).await
}

#[tasks::boxed]
pub async fn withdraw_with(
    context: &Context,
    config: Config,
    options: Options,
) -> Result<(), controller_runtime::Error> {
    ::ingress::withdraw(&context.for_master(), &config.with(options)).await
}
