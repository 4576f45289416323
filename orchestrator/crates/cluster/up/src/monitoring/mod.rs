//! `--expose-metrics`: the ports at which Prometheus scrapes the components that have no server of
//! their own.
//!
//! `server` answers at the port of a [`Job`] from the component's own registry. Our components are no
//! pods, so no selector finds them; `discovery` keeps a Service with their addresses instead.

mod discovery;
mod server;

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Context as _;

use self::server::{Security, Server};
use crate::components::Stage;
use controller_runtime::Context;
use flags::monitoring::{HTTPS, Job};
use host::data_dir::PKI;

/// With the flag, serves the metrics of `context` at the port of `job` until `stage` stops.
pub(crate) fn expose(stage: &Stage, job: &Job, context: &Context) -> anyhow::Result<()> {
    if !stage.metrics.expose_metrics {
        return Ok(());
    }
    let Job { name, port, port_name, .. } = *job;
    let security = (port_name == HTTPS).then(|| Security::read(&stage.data_dir.join(PKI)));
    let security = security.transpose()?;
    let address = stage.ranges.listen_address(Ipv4Addr::UNSPECIFIED.into());
    let listener = host::listen((address, port).into())
        .map(Arc::new)
        .with_context(|| format!("--expose-metrics: cannot listen on port {port} for {name}"))?;

    let context = context.separate();
    stage.supervise("metrics", move |stop| {
        Server::new(context.clone(), security.clone()).run(Arc::clone(&listener), stop)
    });
    Ok(())
}

/// On a master: keeps the jobs' Services, or without the flag removes those of an earlier run.
/// The cluster does not run the `absent` jobs.
pub(crate) fn start_discovery(
    stage: &Stage,
    context: Context,
    pods: api::IpRange,
    absent: Vec<&'static Job>,
) {
    if stage.metrics.expose_metrics {
        stage.supervise("discovery of metrics", move |_| {
            discovery::publish(context.clone(), pods, absent.clone())
        });
    } else {
        stage.supervise("discovery of metrics", move |_| {
            discovery::withdraw_all(context.clone(), absent.clone())
        });
    }
}
