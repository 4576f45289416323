//! The parts that open ports of this machine for objects: ingress controller and cloud controller.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::cluster::Setup;
use crate::args;
use client::Context;
use tasks::Tasks;

const RETRY: Duration = Duration::from_secs(1);

/// Starts both. If one is switched off, the addresses that it published in an earlier run are
/// withdrawn.
pub(super) fn start(setup: &Setup<'_>, context: &Context, tasks: &Tasks, root: &Tasks) {
    let (flags, address) = (setup.config.exposure, setup.node_ip);
    let (bound, ingress_has_ports) = oneshot::channel();
    if !flags.no_ingress {
        let config = ingress_config(flags.ingress, address);
        tasks.spawn("ingress", root, ingress::run(context.separate(), config, bound));
    }
    if !flags.no_cloud_controller {
        let local = cloud::Local::new(&setup.config.node_name, address, setup.footprint.metric);
        let (context, range) = (context.separate(), setup.ranges.cluster);
        tasks.spawn("cloud controller", root, async move {
            // A restart must not hand the ports of Ingresses to a Service that waits for them.
            let _ = ingress_has_ports.await;
            cloud::run(context, Arc::new(local), range).await
        });
    }
    let (context, stop) = (context.separate(), tasks.token());
    let cleanup = async move {
        while let Err(error) = Box::pin(withdraw(&context, flags, address)).await {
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

pub(super) fn ingress_config(flags: args::IngressPorts, node: IpAddr) -> ingress::Config {
    let listen = flags.ingress_address;
    ingress::Config {
        listen,
        advertise: if listen.is_unspecified() { node } else { listen },
        http_port: flags.ingress_http_port.get(),
        https_port: flags.ingress_https_port.get(),
    }
}

async fn withdraw(context: &Context, flags: args::Exposure, node: IpAddr) -> anyhow::Result<()> {
    if flags.no_ingress {
        ingress::withdraw(context, ingress_config(flags.ingress, node).advertise).await?;
    }
    if flags.no_cloud_controller {
        cloud::withdraw(context, node).await?;
    }
    Ok(())
}
