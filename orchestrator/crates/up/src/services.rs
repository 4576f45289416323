//! The parts that give the pods of a node their Services and names: proxy and DNS.

use super::cluster::Cluster;
use super::monitoring::{DNS, PROXY};
use super::node::{NodeSetup, dns_config, proxy_config};
use super::ranges::Ranges;
use controller_runtime::Context;
use join::{Membership, Role, Transport};

/// Starts both, and on a master the candidate that publishes `kube-dns`.
pub(super) fn start(
    cluster: &Cluster,
    setup: &NodeSetup<'_>,
    context: &Context,
) -> anyhow::Result<()> {
    let Cluster { root, edge, .. } = cluster;
    let Membership { role, pod_cidr, settings, .. } = setup.membership;
    let (name, ranges) = (&setup.config.node_name, Ranges::of(settings));
    let of = |job| setup.options.metrics.expose(job, context, setup.data_dir, (edge, root));

    let mut config = dns_config(ranges, *pod_cidr, &settings.domain)?;
    // With a CNI plugin there is no bridge of ours to listen on.
    if let (Transport::Cni, std::net::IpAddr::V4(address)) = (settings.transport, setup.node_ip) {
        config.listen = address;
    }
    let server = dns::Server::bind(config.clone())?;
    let address = server.address();
    let options = setup.options.dns.build(&setup.options.kubelet.network.resolver)?;
    edge.spawn("cluster DNS", root, server.run(of(&DNS)?, options, edge.token()));
    if *role == Role::Master {
        let candidate = context.separate().with_leader_election(name);
        edge.spawn("kube-dns", root, dns::publish(candidate, config, Some(address)));
    }

    let mut options = proxy::Options::default();
    (options.name_server, options.is_master) = (Some(address), *role == Role::Master);
    let config = proxy_config(name, ranges, setup.footprint);
    edge.spawn("proxy", root, proxy::run_with(of(&PROXY)?, config, options, edge.token()));
    Ok(())
}
