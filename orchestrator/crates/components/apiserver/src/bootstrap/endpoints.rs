//! The Endpoints and the slice of the `kubernetes` Service, which lead to the API servers.
//!
//! Each server keeps its address in the store, on the lease of its process. Every server computes
//! the same objects from these keys, so none undoes another's write. While the cluster is one
//! machine, its server publishes the address by which pods reach it even when the machine's changes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{NAMESPACE, RETRY, SERVICE};
use api::kinds::{ENDPOINT_SLICE, ENDPOINTS, endpoints};
use api::{Key, Kind, Object, Status};
use controller_runtime::api::uid_precondition;
use registry::codec::store_error;
use registry::{Actor, Registry, Subresource, WriteOptions, key};
use store_client::{Range, StoreError, Txn, WatchFrom, prefix_end};

/// Without a quorum a server cannot leave; its lease then ends by itself.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a server goes on serving after it has left, so that all proxies learn of it.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(2);

/// This server among the endpoints.
pub(crate) struct Endpoint {
    registry: Registry,
    key: String,
    /// For other machines.
    address: SocketAddr,
    /// For the pods of a cluster of one.
    pub(super) local: SocketAddr,
}

impl Endpoint {
    pub(crate) fn new(config: &crate::Config) -> Self {
        let local = config.advertise;
        let address =
            SocketAddr::new(config.machine_ip.unwrap_or_else(|| local.ip()), local.port());
        let name = config.machine_name.clone().unwrap_or_else(|| address.ip().to_string());
        let key = key::api_server(&format!("{name}:{}", address.port()));
        Self { registry: config.registry.clone(), key, address, local }
    }

    /// Keeps this server's key in the store; never returns.
    pub(super) async fn register(&self) {
        let store = self.registry.store();
        let address = self.address.to_string();
        let session = store.session();
        loop {
            let lease = session.lease().await;
            let put = Txn::new().put_with_lease(self.key.clone(), address.clone(), lease.id());
            match store.txn(put).await {
                Ok(_) => lease.lapsed().await,
                Err(error) => {
                    logging::warn!(%error, "cannot register this API server");
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Takes this server out of the endpoints, and gives clients time to move to the others. The
    /// last server stays in them: its clients have nowhere to go, and will find it again.
    pub(super) async fn leave(&self, actor: &Actor) {
        let leave = async {
            let rest = Range::prefix(key::API_SERVERS);
            let left = self.registry.store().txn(Txn::new().delete(self.key.clone()).read(&rest));
            let has_others = left.await.is_ok_and(|left| left.entry(0).is_some());
            // If this fails, it is because one of the others was quicker.
            let _ = has_others && self.publish(actor).await.is_ok();
            has_others
        };
        if timeout(LEAVE_TIMEOUT, leave).await.unwrap_or(false) {
            sleep(SHUTDOWN_DELAY).await;
        }
    }

    /// Brings both objects up to date.
    pub(super) async fn publish(&self, actor: &Actor) -> Result<(), Status> {
        for kind in [&*ENDPOINT_SLICE, &*ENDPOINTS] {
            while let Err(status) = self.publish_one(actor, kind).await {
                if !status.is_conflict() && !status.is_already_exists() {
                    return Err(status);
                }
            }
        }
        Ok(())
    }

    /// The object is read before the keys, so that older keys never replace newer ones in it.
    async fn publish_one(&self, actor: &Actor, kind: &Kind) -> Result<(), Status> {
        let name = Key::namespaced(NAMESPACE, SERVICE);
        let stored = self.registry.find(kind, &name).await?;
        let servers = self.servers().await.map_err(|error| store_error(&error))?;
        let Some((port, ips)) = choose(&servers) else { return Ok(()) };
        let mut object = stored.clone().unwrap_or_else(|| Object::new(kind, &name));
        fill(&mut object, kind, port, &ips);
        let registry = &self.registry;
        let options = &WriteOptions::strict();
        match stored {
            Some(stored) if stored == object => Ok(()),
            // The cluster has another primary family now, and a slice's address type is immutable.
            // While a finalizer holds the old slice, the update below fails and is retried later.
            Some(stored) if !stored.same_at(&object, "/addressType") && !stored.is_deleting() => {
                registry.delete(actor, kind, &name, &uid_precondition(stored.uid())).await?;
                let mut replacement = Object::new(kind, &name);
                fill(&mut replacement, kind, port, &ips);
                registry.create(actor, kind, replacement, options).await.map(drop)
            }
            Some(_) => registry
                .update(actor, kind, &name, Subresource::Main, object, options)
                .await
                .map(drop),
            None => registry.create(actor, kind, object, options).await.map(drop),
        }
    }

    /// The addresses of the running servers, the one that registered last at the end.
    async fn servers(&self) -> Result<Vec<SocketAddr>, StoreError> {
        let machines = Range { limit: 2, keys_only: true, ..Range::prefix(key::MACHINES) };
        let both = Txn::new().read(&machines).read(&Range::prefix(key::API_SERVERS));
        let mut reads = self.registry.store().txn(both).await?.reads;
        let mut servers = reads.pop().unwrap_or_default();
        let machines = reads.concat().len();
        if servers.iter().all(|server| server.key == self.key.as_bytes()) {
            return Ok(vec![if machines > 1 { self.address } else { self.local }]);
        }
        servers.sort_by_key(|server| server.create_revision);
        let address =
            |server: &store_client::Entry| str::from_utf8(&server.value).ok()?.parse().ok();
        Ok(servers.iter().filter_map(address).collect())
    }

    /// Waits until a server or a machine comes or goes after `revision`.
    pub(super) async fn changed(&self, revision: i64) -> Result<(), Status> {
        let below = async |prefix: &'static str| {
            let key = prefix.into();
            let range_end = prefix_end(prefix.as_bytes());
            let from =
                WatchFrom { key, range_end, start_revision: revision + 1, ..WatchFrom::default() };
            self.registry.store().watch(from).await?.recv().await.transpose()
        };
        let changed = tokio::select! {
            changed = below(key::API_SERVERS) => changed,
            changed = below(key::MACHINES) => changed,
        };
        changed.map(drop).map_err(|error| store_error(&error))
    }
}

/// The port and the addresses to publish. A slice has one port and one family, so those of most
/// servers are taken, or else those of the newest.
fn choose(servers: &[SocketAddr]) -> Option<(u16, BTreeSet<IpAddr>)> {
    let usable =
        servers.iter().filter(|server| endpoints::validate_endpoint_ip(server.ip()).is_none());
    let like = |model: &SocketAddr| {
        let shape = (model.port(), model.is_ipv4());
        usable.clone().filter(move |other| (other.port(), other.is_ipv4()) == shape)
    };
    let chosen = usable.clone().max_by_key(|server| like(server).count())?;
    Some((chosen.port(), like(chosen).map(SocketAddr::ip).collect()))
}

fn fill(object: &mut Object, kind: &Kind, port: u16, ips: &BTreeSet<IpAddr>) {
    let ports = json!([{"name": "https", "protocol": "TCP", "port": port}]);
    let each = |entry: fn(&IpAddr) -> Value| Value::from_iter(ips.iter().map(entry));
    if kind == &*ENDPOINTS {
        object.set_label(endpoints::SKIP_MIRROR, "true");
        object
            .set("/subsets", json!([{"addresses": each(|ip| json!({"ip": ip})), "ports": ports}]));
        return;
    }
    object.set_label("kubernetes.io/service-name", SERVICE);
    object.set("/addressType", if ips.iter().all(IpAddr::is_ipv4) { "IPv4" } else { "IPv6" });
    object.set("/endpoints", each(|ip| json!({"addresses": [ip], "conditions": {"ready": true}})));
    object.set("/ports", ports);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_of_most_servers_is_published_or_else_the_newest() {
        for (servers, expected) in [
            ("10.0.0.2:6443 10.0.0.1:6443 10.0.0.3:7443", "Some((6443, {10.0.0.1, 10.0.0.2}))"),
            ("10.0.0.1:6443 10.0.0.1:7443 127.0.0.1:6443", "Some((7443, {10.0.0.1}))"),
            ("127.0.0.1:6443", "None"),
        ] {
            let servers =
                Vec::from_iter(servers.split(' ').map(|server| server.parse().expect("valid")));
            assert_eq!(format!("{:?}", choose(&servers)), expected);
        }
    }
}
