//! Cluster DNS: resolves the names of Services and pods, and forwards all other queries.
//!
//! ```text
//! pod ─▶ kube-dns 10.96.0.10:53 ─ nf_tables ─▶ the node's bridge:53 ─▶ server ─▶ reply ─┬▶ zone
//!                                                                                       └▶ forward
//! ```
//!
//! `zone` resolves cluster names from the cached `objects`, `reply` turns a query into a response,
//! `server` owns the sockets, `forward` queries the node's resolvers, and `publish` maintains the
//! `kube-dns` Service. Queries for cluster names are never forwarded.
//!
//! The server runs beside the kubelet and not in a pod: it is there before the first pod is, and the
//! same address leads to the next process after a restart.

mod forward;
mod objects;
mod publish;
mod reply;
mod server;
mod zone;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use hickory_resolver::proto::rr::Name;
use tokio_util::sync::CancellationToken;

use api::Cidr;
use api::cluster_dns::PORT;
use client::Context;
use forward::Forwarder;
use objects::Caches;
use reply::Responder;
use server::Sockets;
use zone::Zone;

/// The name server's configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// `cluster.local`
    pub domain: String,
    pub cluster_cidr: Cidr,
    pub service_cidr: Cidr,
    /// The cluster IP of the `kube-dns` Service.
    pub service: Ipv4Addr,
    /// The address of this node that pods reach.
    pub listen: Ipv4Addr,
}

/// Why the name server cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0:?} cannot be a cluster's domain")]
    Domain(String),
    #[error("cannot listen for questions at {0}")]
    Listen(Ipv4Addr, #[source] io::Error),
}

/// Serves DNS until `stop`.
#[tasks::boxed]
pub async fn run(context: Context, config: Config, stop: CancellationToken) -> Result<(), Error> {
    let domain = Name::from_ascii(format!("{}.", config.domain));
    let domain = domain.map_err(|_| Error::Domain(config.domain.clone()))?;
    let failed = |error| Error::Listen(config.listen, error);
    let sockets = Sockets::open(config.listen, PORT).map_err(failed)?;
    let server = SocketAddrV4::new(config.listen, sockets.port().map_err(failed)?);
    let objects = Caches::of(&context);
    let own = [IpAddr::from(config.service), config.listen.into()];
    let responder = Arc::new(Responder {
        zone: Zone::new(domain, [config.cluster_cidr, config.service_cidr], config.service),
        objects: objects.clone(),
        forwarder: Forwarder::new(move || upstream_servers(&own)),
    });
    tokio::select! {
        () = stop.cancelled() => return Ok(()),
        () = objects.synced() => {}
    }
    let api = context.api("cluster-dns");
    tokio::select! {
        () = sockets.serve(responder, &stop) => {}
        () = publish::run(&api, &objects, config.service, server) => {}
    }
    Ok(())
}

/// The node's resolvers, except this server itself.
fn upstream_servers(own: &[IpAddr]) -> Vec<SocketAddr> {
    let servers = pod_network::resolv_conf::name_servers().into_iter();
    servers.filter(|server| !own.contains(server)).map(|server| (server, PORT).into()).collect()
}
