//! The parts that open ports of this machine for objects: ingress controller and cloud controller.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use super::cluster::Setup;
use crate::args;
use controller_runtime::Context;
use controller_runtime::view::Node;
use tasks::Tasks;

const RETRY: Duration = Duration::from_secs(1);

/// Starts both. If one is switched off, the addresses that it published in an earlier run are
/// withdrawn.
pub(super) fn start(setup: &Setup<'_>, context: &Context, tasks: &Tasks, root: &Tasks) {
    let (flags, address) = (setup.config.exposure, setup.node_ip);
    let (bound, ingress_has_ports) = oneshot::channel();
    let mut options = ingress::Options::default();
    options.node_name = Some(setup.config.node_name.clone());
    if !flags.no_ingress {
        let config = ingress_config(flags.ingress, address);
        let ingress = ingress::run_with(context.separate(), config, options.clone(), bound);
        tasks.spawn("ingress", root, ingress);
    }
    if !flags.no_cloud_controller {
        let local = cloud::Local::new(&setup.config.node_name, address, setup.footprint.metric);
        let (context, range) = (context.separate(), setup.ranges.cluster);
        tasks.spawn("cloud controller", root, async move {
            // A restart must not hand the ports of Ingresses to a Service that waits for them.
            let _ = ingress_has_ports.await;
            cloud::run(context, Arc::new(local.with_routes(false)), range).await
        });
    }
    let (context, stop) = (context.separate(), tasks.token());
    let cleanup = async move {
        while let Err(error) = Box::pin(withdraw(&context, flags, address, &options)).await {
            logging::warn!(%error, "cannot clean up after a controller that is switched off");
            tokio::time::sleep(RETRY).await;
        }
    };
    tasks.spawn("cleanup", root, async move {
        stop.run_until_cancelled(cleanup).await;
        stop.cancelled().await;
        Ok::<(), Infallible>(())
    });
}

/// On a master that is no node: what other nodes need of it, from the first of them on. It runs no
/// ingress proxy, which could not reach the pods.
pub(super) fn start_for_other_nodes(
    setup: &Setup<'_>,
    context: &Context,
    tasks: &Tasks,
    root: &Tasks,
) -> anyhow::Result<()> {
    let join::Membership { pod_cidr, settings, .. } = setup.membership;
    let dns = super::node::dns_config(setup.ranges, *pod_cidr, &settings.domain)?;
    let local = cloud::Local::new(&setup.config.node_name, setup.node_ip, setup.footprint.metric);
    let local =
        (!setup.config.exposure.no_cloud_controller).then(|| Arc::new(local.with_routes(false)));
    let (context, range) = (context.separate(), setup.ranges.cluster);
    tasks.spawn("exposure", root, async move {
        let has_node = Arc::new(Notify::new());
        let found = Arc::clone(&has_node);
        context.caches.get::<Node>().subscribe(move |change| {
            if change.new.is_some_and(|node| !node.spec.pod_cidr.is_empty()) {
                found.notify_one();
            }
        });
        if context.token().run_until_cancelled(has_node.notified()).await.is_none() {
            return Ok(());
        }
        let cloud = async {
            let Some(local) = local else { return Ok(()) };
            cloud::run(context.clone(), local, range).await
        };
        tokio::join!(cloud, dns::publish(context.separate(), dns, None)).0
    });
    Ok(())
}

pub(super) fn ingress_config(flags: args::IngressPorts, node: IpAddr) -> ingress::Config {
    let listen = flags.ingress_address;
    ingress::Config {
        listen,
        advertise: if listen.is_unspecified() { node } else { listen },
        http_port: flags.ingress_http_port.get(),
        https_port: flags.ingress_https_port.get(),
    }
}

async fn withdraw(
    context: &Context,
    flags: args::Exposure,
    node: IpAddr,
    options: &ingress::Options,
) -> anyhow::Result<()> {
    if flags.no_ingress {
        ingress::withdraw_with(context, ingress_config(flags.ingress, node), options.clone())
            .await?;
    }
    if flags.no_cloud_controller {
        cloud::withdraw(context, node).await?;
    }
    Ok(())
}
