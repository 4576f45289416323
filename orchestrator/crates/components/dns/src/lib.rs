//! Cluster DNS: resolves the names of Services and pods, and forwards all other queries.
//!
//! ```text
//! pod ─▶ kube-dns 10.96.0.10:53 ─ nf_tables ─▶ the node's bridge:53 ─▶ server ─▶ reply ─┬▶ zone
//!                                                                                       └▶ forward
//! ```
//!
//! `zone` resolves cluster names from the cached `objects`, `reply` turns a query into a response,
//! `server` owns the sockets, `forward` queries the node's resolvers through a `cache`, and
//! `publish` maintains the `kube-dns` Service and the `endpoints` of all that select CoreDNS. Queries
//! for cluster names are never forwarded. `custom` holds the administrator's own names and
//! forwarders, from flags and from a `config_map`. `clients` says who may ask.
//!
//! Each node [`run`]s a server for its own pods, beside the kubelet and not in a pod: it is there
//! before the first pod is, and the same address leads to the next process after a restart. A server
//! writes nothing; the masters [`publish()`].

mod cache;
mod clients;
mod config_map;
mod custom;
mod dialer;
mod endpoints;
mod forward;
mod instruments;
mod objects;
mod publish;
mod reply;
mod server;
mod zone;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hickory_resolver::proto::rr::Name;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use custom::Custom;

use api::IpRanges;
use api::cluster_dns::PORT;
use base::resolv_conf;
use clients::Clients;
use controller_runtime::Context;
use forward::Forwarder;
use objects::Caches;
use reply::Responder;
use server::Sockets;
use zone::Zone;

const COMPONENT: &str = "cluster-dns";

/// The DNS server's configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// The cluster's domain, such as `cluster.local`.
    pub domain: String,
    pub cluster_cidr: IpRanges,
    pub service_cidr: IpRanges,
    /// The cluster IP of the `kube-dns` Service.
    pub service: IpAddr,
    /// The address of this node that pods reach, in the family of `service`.
    pub listen: IpAddr,
    /// The node's packet filter lets only pods and nodes reach `listen`.
    pub is_filtered: bool,
    /// The file that names the upstream servers, instead of `/etc/resolv.conf`.
    pub resolv_conf: Option<PathBuf>,
    /// The names and forwarders from flags, to which those of the ConfigMap are added.
    pub custom: Custom,
}

/// Why the DNS server cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0:?} cannot be a cluster's domain")]
    Domain(String),
    #[error("cannot listen for DNS queries at {0}")]
    Listen(IpAddr, #[source] io::Error),
}

/// Maintains the Service `kube-dns` and reports mistakes in the ConfigMap, while this process is
/// the elected leader. `server` is the address of this process's DNS server, if it has one.
#[tasks::boxed]
pub async fn publish(
    context: Context,
    config: Config,
    server: Option<SocketAddr>,
) -> Result<(), !> {
    let api = context.api(COMPONENT);
    let work = async || {
        let services = context.caches.get();
        services.synced().await;
        tokio::join!(
            publish::run(&api, config.service, server),
            config_map::warn_of_problems(&api, &config.domain),
            config_map::warn_of_coredns(&api, &services),
        );
    };

    // A master without a server leaves the slice alone, so it must not keep others from writing it.
    let election = if server.is_some() { COMPONENT } else { "cluster-dns-service" };
    let term = |term: CancellationToken| {
        let work = Box::pin(term.run_until_cancelled_owned(work()));
        async {
            work.await;
            Ok(())
        }
    };
    context.lead(election, term).await
}

/// Removes the Service `kube-dns` and the slices that [`publish()`] has made, for a cluster whose
/// built-in DNS is turned off. The objects of another DNS server stay.
#[tasks::boxed]
pub async fn withdraw(context: &Context) {
    publish::withdraw(&context.api(COMPONENT)).await;
}

/// The sockets of a DNS server. A clone keeps them open for the next [`run`].
#[derive(Clone)]
pub struct Listener {
    domain: Name,
    sockets: Sockets,
    address: SocketAddr,
}

impl Listener {
    /// Checks the domain and opens the sockets. Must be called inside a runtime.
    pub fn bind(config: &Config) -> Result<Self, Error> {
        let domain = Name::from_ascii(format!("{}.", config.domain));
        let domain = domain.map_err(|_| Error::Domain(config.domain.clone()))?;

        let failed = |error| Error::Listen(config.listen, error);
        let sockets = Sockets::open(config.listen, PORT).map_err(failed)?;
        let address = SocketAddr::new(config.listen, sockets.port().map_err(failed)?);
        Ok(Self { domain, sockets, address })
    }

    /// The address of the sockets. The port is 53 unless another program has that.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Answers the queries that reach `listener`, until `stop`.
#[tasks::boxed]
pub async fn run(
    context: Context,
    config: Config,
    listener: Listener,
    stop: CancellationToken,
) -> Result<(), !> {
    let Listener { domain, sockets, .. } = listener;
    let objects = Caches::of(&context);
    let own = [config.service, config.listen];
    let clients = match config.is_filtered {
        true => Clients::All,
        false => Clients::new(config.listen, config.cluster_cidr),
    };
    let (current, mut custom) = watch::channel(Arc::default());
    let resolvers = move || upstream_servers(config.resolv_conf.as_deref(), &own);
    let responder = Arc::new(Responder {
        zone: Zone::new(domain, [config.cluster_cidr, config.service_cidr], config.service),
        objects: objects.clone(),
        custom: custom.clone(),
        forwarder: Forwarder::new(resolvers, context.metrics().get()),
    });

    let api = context.api(COMPONENT);
    let serving = async {
        // Answer nothing before all is known: a client would keep a wrong NXDOMAIN.
        let _ = tokio::join!(objects.synced(), custom.changed());
        sockets.serve(responder, clients).await;
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = serving => {}
        () = config_map::follow(&api, &config.domain, &config.custom, &current) => {}
    }
    Ok(())
}

/// The resolvers of the node, or of `file`, except this server itself.
fn upstream_servers(file: Option<&Path>, own: &[IpAddr]) -> Vec<SocketAddr> {
    let mut servers = file.map_or_else(resolv_conf::servers_of_node, resolv_conf::servers_in);
    servers.retain(|server| !own.contains(&server.ip()));
    servers
}
