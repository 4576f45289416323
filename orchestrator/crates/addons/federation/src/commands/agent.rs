//! `orchestrator federation agent`: the agent as a process of its own.

use tokio::signal::unix::{SignalKind, signal};

use super::Target;
use crate::agent::{self, PodNetwork};
use crate::membership::credential::Credential;
use api::Cidr;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The IPv4 range of the cluster's pods. Without it, the cluster exports and imports no Services
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<Cidr>,
    /// The IPv4 range of the cluster's Services
    #[arg(long, value_name = "CIDR", requires = "cluster_cidr")]
    service_cidr: Option<Cidr>,
    /// Verbosity: error, warn, info, debug or trace
    #[arg(long, value_name = "LEVEL", env = "ORCHESTRATOR_LOG", default_value = "info")]
    log_level: String,
    #[command(flatten)]
    target: Target,
}

impl Args {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        logging::to_stderr(&self.log_level)?;
        let local = self.target.connect().await?;
        if !Credential::read(&local).await?.is_some_and(|credential| credential.has_joined()) {
            logging::info!("waiting for `{}`", advice::command!("federation join"));
        }
        let network = self.cluster_cidr.map(|cluster_cidr| PodNetwork {
            cluster_cidr,
            service_cidr: self.service_cidr,
            vxlan_port: None,
        });
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            () = agent::run(local, network, metrics::Registry::default()) => {}
            _ = terminate.recv() => {}
            interrupted = tokio::signal::ctrl_c() => interrupted?,
        }
        Ok(())
    }
}
