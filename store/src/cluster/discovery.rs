//! Finding the first members without `--initial-cluster`: in SRV records, or at a discovery service.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use base::backoff::Backoff;
use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;
use store_config::{ClusterMap, Discovery, DiscoveryService, MemberConfig, Url, urls};
use store_server::ids;
use store_server::rpc::DiscoveryClient;

/// Polling interval while members are missing.
const POLL: Duration = Duration::from_millis(250);

/// The longest pause after a failure; as in etcd, a service that is down is waited for.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Fills in the initial cluster, if it is to be discovered.
pub(crate) async fn discover(
    member: &mut MemberConfig,
    discovery: Option<&Discovery>,
) -> Result<(), String> {
    member.initial_cluster = match discovery {
        None => return Ok(()),
        Some(Discovery::Invalid(reason)) => return Err(reason.clone()),
        Some(Discovery::Dns { domain, name }) => from_dns(member, domain, name.as_deref()).await?,
        Some(Discovery::Service(_)) if member.existing => {
            return Err(
                "discovery URL should not be set when joining existing initial cluster".into()
            );
        }
        Some(Discovery::Service(service)) => {
            member.cluster_token.clone_from(&service.token);
            from_service(member, service).await?
        }
        Some(_) => unreachable!("the configuration has no other way of discovery"),
    };
    tracing::info!(cluster = urls::cluster_text(&member.initial_cluster), "discovered the members");
    Ok(())
}

/// Bootstraps from SRV records. This member is the record that resolves to one of its peer URLs;
/// the others publish their names later.
///
/// A lookup that fails is an error, where etcd goes on with the rest: members that saw different
/// records would found different clusters.
async fn from_dns(
    member: &MemberConfig,
    domain: &str,
    name: Option<&str>,
) -> Result<ClusterMap, String> {
    let resolver = TokioResolver::builder_tokio().and_then(|builder| builder.build());
    let resolver = resolver.map_err(|error| format!("--discovery-srv: {error}"))?;
    let suffix = name.map_or_else(String::new, |name| format!("-{name}"));
    let mut own = Vec::new();
    for url in &member.advertise_peer_urls {
        own.push((url, resolve(url).await?));
    }
    let mut cluster = ClusterMap::new();
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = format!("_{service}{suffix}._tcp.{domain}");
        let records = match resolver.srv_lookup(service.as_str()).await {
            Ok(records) => records,
            Err(error) if error.is_no_records_found() => continue,
            Err(error) => {
                return Err(format!("error querying DNS SRV records for {service}: {error}"));
            }
        };
        for record in records.answers() {
            let RData::SRV(srv) = &record.data else { continue };
            let host = srv.target.to_ascii();
            let url =
                Url::parse(&format!("{scheme}://{}:{}", host.trim_end_matches('.'), srv.port))?;
            // A record whose name does not resolve yet still counts as a member.
            let addresses = resolve(&url).await.unwrap_or_default();
            let name = match own.iter().find(|(_, own)| !own.is_disjoint(&addresses)) {
                Some((own, _)) if own.tls() != url.tls() => {
                    return Err(format!(
                        "bootstrap at {url} from DNS for {service} has scheme mismatch with \
                         expected peer {own}"
                    ));
                }
                Some(_) => member.name.clone(),
                None => url.to_string(),
            };
            cluster.entry(name).or_default().push(url);
        }
    }
    if !cluster.contains_key(&member.name) {
        return Err(format!("cannot find local etcd member {:?} in SRV records", member.name));
    }
    cluster.values_mut().for_each(|urls| urls.sort());
    Ok(cluster)
}

async fn resolve(url: &Url) -> Result<BTreeSet<SocketAddr>, String> {
    let Some(address) = url.host_and_port() else { return Ok(BTreeSet::new()) };
    let found = tokio::net::lookup_host(address).await;
    found.map(Iterator::collect).map_err(|error| format!("cannot resolve {url}: {error}"))
}

/// etcd's v3 discovery protocol: each member registers under the token, and the first `size` of
/// them form the cluster.
async fn from_service(
    member: &MemberConfig,
    service: &DiscoveryService,
) -> Result<ClusterMap, String> {
    let own = ClusterMap::from([(member.name.clone(), member.advertise_peer_urls.clone())]);
    let id = ids::derive(&own, &member.advertise_peer_urls, &service.token).member.0;
    let directory = format!("/_etcd/registry/{}", service.token.trim_matches('/'));
    let key = format!("{directory}/members/{id:x}");
    let mut backoff = Backoff::new(POLL, BACKOFF_MAX);
    for url in service.endpoints.iter().cycle() {
        let attempt = async {
            let mut client = DiscoveryClient::connect(service, url).await?;
            loop {
                let rows = client.list(&directory).await?;
                if let Some(outcome) = registered(&rows, &directory, &key).transpose() {
                    return Ok::<_, String>(outcome);
                }
                if rows.iter().all(|(other, _)| *other != key) {
                    client.put(key.clone(), urls::cluster_text(&own)).await?;
                    tracing::info!(%url, "waiting for peers from discovery service");
                }
                tokio::time::sleep(POLL).await;
            }
        };
        match attempt.await {
            Ok(outcome) => return outcome.map_err(|reason| format!("discovery: {reason}")),
            Err(error) => tracing::warn!(%url, error, "retry connecting to discovery service"),
        }
        tokio::time::sleep(backoff.next_exact()).await;
    }
    Err("--discovery-endpoints is empty".to_owned())
}

/// The cluster, once enough members have registered. `rows` are in the order of their creation.
fn registered(
    rows: &[(String, String)],
    directory: &str,
    own: &str,
) -> Result<Option<ClusterMap>, &'static str> {
    let size = format!("{directory}/_config/size");
    let members = format!("{directory}/members/");
    let (_, size) = rows.iter().find(|(key, _)| *key == size).ok_or("size key not found")?;
    let size = size.parse().ok().filter(|size| *size > 0).ok_or("size key is bad")?;
    let rows = rows.iter().filter(|(key, value)| key.starts_with(&members) && value.contains('='));
    let (keys, values): (Vec<_>, Vec<_>) = rows.take(size).cloned().unzip();
    if keys.len() < size {
        return Ok(None);
    }
    if keys.iter().all(|key| key != own) {
        return Err("cluster is full");
    }
    let cluster = urls::parse_cluster(&values.join(",")).map_err(|_| "invalid peer URL")?;
    if cluster.len() < size { Err("found duplicate name") } else { Ok(Some(cluster)) }
}
