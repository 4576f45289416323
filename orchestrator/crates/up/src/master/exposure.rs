//! The components that open ports of this machine for objects: ingress controller and cloud controller.

use std::convert::Infallible;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::start::Setup;
use crate::components::Stage;
use crate::components::control_plane::{Ingress, start_cloud_controller};
use controller_runtime::view::Node;
use master_runtime::Context;

const RETRY: Duration = Duration::from_secs(1);

/// Starts both. If one is switched off, the addresses that it published in an earlier run are
/// withdrawn.
pub(super) fn start(setup: &Setup<'_>, context: &Context, stage: &Stage) {
    let flags = setup.config.flags.exposure;
    let ingress = Ingress {
        ports: flags.ingress,
        node_ip: setup.node_ip,
        node_name: Some(setup.config.node_name.clone()),
    };
    let ingress_has_ports = (!flags.no_ingress).then(|| ingress.start(stage, context.separate()));
    start_load_balancers(setup, context, stage, async move {
        // A restart must not hand the ports of Ingresses to a Service that waits for them.
        if let Some(has_ports) = ingress_has_ports {
            let _ = has_ports.await;
        }
    });
    let context = context.separate();
    let cleanup = async move {
        while let Err(error) = Box::pin(withdraw(&context, flags, &ingress)).await {
            logging::warn!(%error, "cannot clean up after a controller that is switched off");
            tokio::time::sleep(RETRY).await;
        }
    };
    let stop = stage.token();
    stage.spawn("cleanup", async move {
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
    stage: &Stage,
) -> anyhow::Result<()> {
    let dns = setup.node()?.dns_server().config()?;
    let context = context.separate();
    let has_node = CancellationToken::new();
    let found = has_node.clone();
    context.caches.get::<Node>().subscribe(move |change| {
        if change.new.is_some_and(|node| !node.spec.pod_cidr.is_empty()) {
            found.cancel();
        }
    });
    start_load_balancers(setup, &context, stage, has_node.clone().cancelled_owned());
    stage.spawn("kube-dns", async move {
        if context.token().run_until_cancelled(has_node.cancelled()).await.is_none() {
            return Ok(());
        }
        dns::publish(context.separate().into(), dns, None).await
    });
    Ok(())
}

/// Starts the cloud controller unless it is switched off. The pod network makes the routes.
fn start_load_balancers(
    setup: &Setup<'_>,
    context: &Context,
    stage: &Stage,
    ready: impl Future<Output = ()> + Send + 'static,
) {
    if setup.config.flags.exposure.no_cloud_controller {
        return;
    }
    let provider =
        cloud::Local::new(&setup.config.node_name, setup.node_ip, setup.footprint.metric)
            .with_routes(false);
    start_cloud_controller(stage, context.separate(), provider, setup.ranges.cluster, ready);
}

async fn withdraw(
    context: &Context,
    flags: flags::Exposure,
    ingress: &Ingress,
) -> anyhow::Result<()> {
    if flags.no_ingress {
        ingress.withdraw(context).await?;
    }
    if flags.no_cloud_controller {
        cloud::withdraw(context, ingress.node_ip).await?;
    }
    Ok(())
}
