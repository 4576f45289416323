//! How a node finds the masters: it follows the endpoints of the `kubernetes` Service, and keeps
//! them in its data directory for the next start. When none answers, it searches for them.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::components::changes;
use crate::reach::{MasterAddresses, answering};
use api::{IpRanges, Key};
use controller_runtime::Context;
use controller_runtime::view::discovery::EndpointSlice;
use flags::config::Config;
use host::progress::Progress;
use host::watch::HostWatch;
use host::{addresses, discovery};
use join::Membership;

/// How many masters are remembered that the Service no longer names.
const FORMER_MAX: usize = 4;
/// Before each search. A master's restart is over by then.
const SEARCH_PAUSE: Duration = Duration::from_secs(5);
/// Another address must be the better one twice, this far apart.
const CONFIRM_PAUSE: Duration = Duration::from_secs(2);
/// Between two probes of a node that has several ways to the masters.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
const LOST: &str = "no master answers at a known address or name, or to a broadcast on the \
    local networks; if the masters have new addresses, start `up` once with \
    `--join ADDRESS` of one of them";

/// What the follower of the masters and the renewal of certificates tell each other.
#[derive(Default)]
pub(super) struct Contact {
    /// A renewal has reached no master.
    pub(super) lost: Notify,
    /// A master has started, so the cluster's settings may be new.
    pub(super) has_news: AtomicBool,
}

/// The servers to connect to: the masters, and the address at which the node has joined.
pub(super) fn servers(membership: &Membership) -> Vec<String> {
    let mut servers = Vec::from_iter(membership.masters.iter().map(ToString::to_string));
    servers.extend(membership.joined_at.clone().filter(|server| !servers.contains(server)));
    servers
}

/// Follows the masters, for one run of a node's components.
pub(super) struct Follower<'a> {
    pub(super) config: &'a Config,
    pub(super) client: &'a component_client::Client,
    pub(super) membership: &'a Membership,
    pub(super) contact: Arc<Contact>,
}

impl Follower<'_> {
    /// Tells the client of the masters as they come and go. Returns when they are reached from
    /// another address than the node's, with that address.
    pub(super) async fn run(&self, context: &Context, host: &HostWatch) -> IpAddr {
        let known = watch::Sender::new(self.membership.masters.clone());
        let (serving, seen) = watch::channel(Vec::new());
        let fixed_ip = host.fixed_ip.and_then(|fixed| fixed.get(host.ranges.primary_family()));
        tokio::select! {
            never = self.follow_service(context, &known, &serving) => match never {},
            never = self.search(&known) => match never {},
            address = self.better_address(host, seen), if fixed_ip.is_none() => address,
        }
    }

    async fn follow_service(
        &self,
        context: &Context,
        known: &watch::Sender<Vec<SocketAddr>>,
        serving: &watch::Sender<Vec<SocketAddr>>,
    ) -> ! {
        let slices = context.caches.get();
        let key = Key::namespaced("default", "kubernetes");
        let pods = self.membership.settings.cluster_cidr;
        let changed = changes(&slices);
        let mut last: Option<Vec<SocketAddr>> = None;
        loop {
            if let Some(now) = slices.get(&key).map(|slice| endpoints(&slice, pods))
                && last.as_ref() != Some(&now)
            {
                let before = last.as_ref().unwrap_or(&self.membership.masters);
                let has_new = now.iter().any(|master| !before.contains(master));
                self.contact.has_news.fetch_or(has_new, Ordering::Relaxed);
                self.prefer(&now, known);
                serving.send_replace(now.clone());
                last = Some(now);
            }
            changed.notified().await;
        }
    }

    /// Puts these masters before the `known` ones.
    fn prefer(&self, first: &[SocketAddr], known: &watch::Sender<Vec<SocketAddr>>) {
        let masters = remembered(first, &known.borrow());
        if let Err(error) = save(&self.config.data_dir, &masters) {
            logging::warn!(%error, "cannot save the masters' addresses");
        }
        known.send_replace(masters.clone());
        self.client.set_servers(servers(&Membership { masters, ..self.membership.clone() }));
    }

    async fn search(&self, known: &watch::Sender<Vec<SocketAddr>>) -> ! {
        let data_dir = &self.config.data_dir;
        let mut was_lost = false;
        loop {
            self.contact.lost.notified().await;
            sleep(SEARCH_PAUSE).await;
            // A renewal may have brought newer settings than those of this run.
            let Ok(Some(membership)) = Membership::read(data_dir) else { continue };
            if !MasterAddresses::new(&membership.masters, &membership)
                .await
                .open(data_dir)
                .await
                .is_empty()
            {
                was_lost = false;
                continue;
            }
            let found = answering(data_dir, &self.candidates(&membership).await).await;
            let found = self.knowing_this_node(found).await;
            if !found.is_empty() {
                logging::info!(?found, "found masters at new addresses");
                self.prefer(&found, known);
            } else {
                logging::warn!("{LOST}");
                if !was_lost {
                    Progress::new().warn(LOST);
                }
            }
            was_lost = found.is_empty();
        }
    }

    /// A copy of the cluster from before this node joined has the same CA and store id. It would tell
    /// the node that it was deleted, and the node would stop its pods.
    async fn knowing_this_node(&self, servers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let Config { data_dir, node_name, .. } = self.config;
        let probes = servers.into_iter().map(|server| async move {
            join::knows_node(data_dir, node_name, server).await.then_some(server)
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    async fn candidates(&self, membership: &Membership) -> Vec<SocketAddr> {
        let port = membership.masters.first().unwrap_or(&self.config.api).port();
        let hint = self.config.flags.join.join.as_deref();
        let mut candidates = discovery::by_name(membership, hint, port).await;
        if let Some(store_id) = membership.settings.store_id {
            let family = membership.settings.cluster_cidr.families().primary();
            candidates.extend(discovery::on_links(store_id, port, family).await);
        }
        candidates.sort();
        candidates.dedup();
        candidates
    }

    /// Waits until the `serving` masters answer only another address than the node's.
    async fn better_address(
        &self,
        host: &HostWatch,
        mut serving: watch::Receiver<Vec<SocketAddr>>,
    ) -> IpAddr {
        let node_ip = host.node_ip.primary();
        let mut pending = None;
        loop {
            let masters = serving.borrow_and_update().clone();
            let ways = MasterAddresses::new(&masters, self.membership).await;
            if masters.is_empty() || ways.sources().iter().all(|source| *source == node_ip) {
                pending = None;
                // The sender outlives this future.
                let _ = serving.changed().await;
                continue;
            }
            let open = ways.open(&self.config.data_dir).await;
            let best = addresses::address_towards(&open, host.ranges, None, Some(node_ip));
            let better = best.ok().filter(|best| !open.is_empty() && *best != node_ip);
            match better {
                Some(address) if better == pending => return address,
                Some(_) => sleep(CONFIRM_PAUSE).await,
                None => drop(timeout(PROBE_INTERVAL, serving.changed()).await),
            }
            pending = better;
        }
    }
}

/// An address on a master's bridge is of no use before the pod network works.
fn endpoints(slice: &EndpointSlice, pods: IpRanges) -> Vec<SocketAddr> {
    let port = slice.ports.iter().find_map(|port| u16::try_from(port["port"].as_u64()?).ok());
    let addresses = slice.endpoints.iter().map(|endpoint| endpoint.address());
    let addresses = addresses.filter_map(|address| address.parse::<IpAddr>().ok());
    addresses.filter(|ip| !pods.contains(*ip)).filter_map(|ip| Some((ip, port?).into())).collect()
}

/// The masters that serve, then those that have left most recently: when all masters stop in turn,
/// any of them may be the first to come back.
fn remembered(serving: &[SocketAddr], known: &[SocketAddr]) -> Vec<SocketAddr> {
    let former = known.iter().filter(|master| !serving.contains(master));
    let kept = if serving.is_empty() { known.len() } else { FORMER_MAX };
    serving.iter().chain(former.take(kept)).copied().collect()
}

/// Reads the file again, since a renewal may have written newer settings into it.
fn save(data_dir: &Path, masters: &[SocketAddr]) -> std::io::Result<()> {
    let outdated = Membership::read(data_dir)?.filter(|saved| saved.masters != masters);
    let Some(membership) = outdated else { return Ok(()) };
    Membership { masters: masters.to_vec(), ..membership }.write(data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masters_that_have_left_are_remembered_but_not_all_of_them() {
        let at =
            |last: &[u8]| Vec::from_iter(last.iter().map(|byte| ([192, 0, 2, *byte], 1).into()));
        assert_eq!(remembered(&at(&[2]), &at(&[1, 2, 3])), at(&[2, 1, 3]));
        assert_eq!(remembered(&at(&[9]), &at(&[1, 2, 3, 4, 5])), at(&[9, 1, 2, 3, 4]));
        assert_eq!(remembered(&[], &at(&[1, 2, 3, 4, 5])), at(&[1, 2, 3, 4, 5]));
    }
}
