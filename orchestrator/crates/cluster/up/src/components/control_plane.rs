//! Starts the components that act for the whole cluster. Their context says as whom they stand for
//! election.

use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::oneshot;

use api::Cidr;
use controllers::GracePeriods;
use flags::monitoring::{CONTROLLERS, SCHEDULER};
use flags::{AcmeFlags, ControllerFlags, HistoryFlags, IngressPorts, SigningFlags};
use ingress::{acme, gateway};
use master_runtime::Context;
use pki::jwt::SigningKeys;

use super::Stage;
use crate::monitoring;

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
    pub(crate) history: HistoryFlags,
    pub(crate) is_hub: bool,
}

impl Controllers<'_> {
    pub(crate) fn start(self, stage: &Stage, context: &Context) -> anyhow::Result<()> {
        let Self { flags, signing, root_ca, signer, rotated, token_keys, history, is_hub } = self;
        let signer = signer.map(|signer| signer.with_duration(signing.cluster_signing_duration));
        let mut grace_periods = GracePeriods::default();
        if let Some(period) = flags.node_monitor_grace_period {
            grace_periods.silent_node = period;
        }
        let context = context.clone();
        monitoring::expose(stage, &CONTROLLERS, &context)?;
        let config = controllers::Config {
            root_ca,
            token_keys,
            signer,
            rotated,
            grace_periods,
            history_retention: history.retention(),
            is_hub,
        };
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
    pub(crate) acme: AcmeFlags,
    /// Without the answers to challenges.
    pub(crate) settings: ingress::Settings,
}

/// Lets the kubelet report what the ingress proxy has counted.
pub(crate) struct RouteUsage(pub(crate) Arc<ingress::Traffic>);

impl std::fmt::Debug for RouteUsage {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("RouteUsage")
    }
}

impl kubelet::RouteUsage for RouteUsage {
    fn report(&self, query: &str) -> String {
        self.0.report(query)
    }
}

impl Ingress {
    /// The receiver resolves once it holds the ports that the present Ingresses need.
    pub(crate) fn start(&self, stage: &Stage, context: Context) -> oneshot::Receiver<()> {
        let (bound, has_ports) = oneshot::channel();
        let challenges = start_acme(stage, &context, &self.acme, &self.settings.owners);
        let settings = ingress::Settings { challenges, ..self.settings.clone() };
        let router = ingress::Router::new(&context, settings);
        if let Some(config) = self.gateway_config() {
            let (router, hold) = (router.clone(), router.hold());
            stage.spawn("gateway", gateway::run(context.separate(), config, router, hold));
        }
        stage.spawn("ingress", ingress::run(context, self.config(), router, bound));
        has_ports
    }

    /// Withdraws the addresses that it has published in an earlier run.
    pub(crate) async fn withdraw(&self, context: &Context) -> anyhow::Result<()> {
        if let Some(config) = self.gateway_config() {
            gateway::withdraw(context, &config).await?;
        }
        Ok(ingress::withdraw(context, self.config()).await?)
    }

    /// Only a master serves Gateways.
    fn gateway_config(&self) -> Option<gateway::Config> {
        let ingress::Config { advertise, http_port, https_port, node_name, .. } = self.config();
        let shared_ports = [http_port, https_port];
        Some(gateway::Config { node_name: node_name?, address: advertise, shared_ports })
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

/// Orders certificates if the flags name an issuer. Returns the answers to its challenges.
fn start_acme(
    stage: &Stage,
    context: &Context,
    flags: &AcmeFlags,
    owners: &ingress::Owners,
) -> Option<ingress::Challenges> {
    let config = acme::Config {
        email: flags.acme_email.clone()?,
        directory: flags.directory().to_owned(),
        ca: flags.ca.clone(),
        namespace_limit: flags.namespace_limit(),
    };
    stage.spawn("acme", acme::run(context.clone(), config, owners.clone()));
    Some(acme::follow_challenges(context))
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
