//! Starts the components that act for the whole cluster. Their context says as whom they stand for
//! election.

use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::Stage;
use crate::monitoring;
use api::Cidr;
use controllers::GracePeriods;
use flags::monitoring::{CONTROLLERS, SCHEDULER};
use flags::{ControllerFlags, IngressPorts, SigningFlags};
use master_runtime::Context;
use pki::jwt::SigningKeys;

pub(crate) fn start_scheduler(stage: &Stage, context: &Context) -> anyhow::Result<()> {
    let context = context.with_own_metrics();
    monitoring::expose(stage, &SCHEDULER, &context)?;
    stage.spawn("scheduler", scheduler::run(context));
    Ok(())
}

/// What the controllers are started with.
pub(crate) struct Controllers<'a> {
    pub(crate) flags: &'a ControllerFlags,
    pub(crate) signing: SigningFlags,
    /// Published in every namespace.
    pub(crate) root_ca: String,
    pub(crate) signer: Option<pki::Signer>,
    pub(crate) rotated: Option<tokio::sync::watch::Receiver<controllers::Authority>>,
    pub(crate) token_keys: SigningKeys,
    pub(crate) is_hub: bool,
}

impl Controllers<'_> {
    pub(crate) fn start(self, stage: &Stage, context: &Context) -> anyhow::Result<()> {
        let Self { flags, signing, root_ca, signer, rotated, token_keys, is_hub } = self;
        let signer = signer.map(|signer| signer.with_duration(signing.cluster_signing_duration));
        let mut grace_periods = GracePeriods::default();
        if let Some(period) = flags.node_monitor_grace_period {
            grace_periods.silent_node = period;
        }
        let context = context.clone();
        monitoring::expose(stage, &CONTROLLERS, &context)?;
        let config =
            controllers::Config { root_ca, token_keys, signer, rotated, grace_periods, is_hub };
        stage.spawn("controllers", controllers::run(context, config));
        Ok(())
    }
}

/// What the ingress controller is started with.
#[derive(Clone)]
pub(crate) struct Ingress {
    pub(crate) ports: IngressPorts,
    pub(crate) node_ip: IpAddr,
    /// `None` if it runs alone.
    pub(crate) node_name: Option<String>,
}

impl Ingress {
    /// The receiver resolves once it holds the ports that the present Ingresses need.
    pub(crate) fn start(&self, stage: &Stage, context: Context) -> oneshot::Receiver<()> {
        let (bound, has_ports) = oneshot::channel();
        stage.spawn("ingress", ingress::run(context, self.config(), bound));
        has_ports
    }

    /// Withdraws the addresses that it has published in an earlier run.
    pub(crate) async fn withdraw(&self, context: &Context) -> anyhow::Result<()> {
        Ok(ingress::withdraw(context, self.config()).await?)
    }

    fn config(&self) -> ingress::Config {
        let listen = self.ports.ingress_address;
        ingress::Config {
            listen,
            advertise: if listen.is_unspecified() { self.node_ip } else { listen },
            http_port: self.ports.ingress_http_port.get(),
            https_port: self.ports.ingress_https_port.get(),
            node_name: self.node_name.clone(),
        }
    }
}

/// Starts the cloud controller for the pod range `pods`, once `ready` has resolved.
pub(crate) fn start_cloud_controller(
    stage: &Stage,
    context: Context,
    provider: cloud::Local,
    pods: Cidr,
    ready: impl Future<Output = ()> + Send + 'static,
) {
    stage.spawn("cloud controller", async move {
        if context.token().run_until_cancelled(ready).await.is_none() {
            return Ok(());
        }
        cloud::run(context, Arc::new(provider), pods).await
    });
}
