//! How a node finds the masters: it follows the endpoints of the `kubernetes` Service, and keeps
//! them in its data directory for the next start. When none answers, it searches for them.
//!
//! Those endpoints mean nothing at another site. A node at which none of them proves to be a master
//! forgets them, and uses the public addresses of the API that do.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::components::changes;
use crate::external_address::{self, External};
use crate::reach::{MasterAddresses, answering, public_addresses};
use api::{HasFamily as _, IpRanges, Key};
use base::backoff::Backoff;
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
/// Between two attempts at the public addresses that have not answered yet. It doubles.
const SURVEY_PAUSE: Duration = Duration::from_secs(2);
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(60);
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

/// Where a node is, as seen from the masters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Site {
    Unknown,
    /// It uses the masters' own addresses.
    Same,
    /// Only public addresses lead to them.
    Other,
}

/// Follows the masters, for one run of a node's components.
pub(super) struct Follower<'a> {
    config: &'a Config,
    client: &'a component_client::Client,
    membership: &'a Membership,
    contact: Arc<Contact>,
    /// The address from which the masters see the node.
    pub(super) external_ip: External,
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        config: &'a Config,
        client: &'a component_client::Client,
        membership: &'a Membership,
        contact: &Arc<Contact>,
    ) -> Self {
        let external_ip = External::new(external_address::given(&config.flags.node));
        Self { config, client, membership, contact: Arc::clone(contact), external_ip }
    }

    /// Tells the client of the masters as they come and go, and the `host` which of its addresses
    /// reaches them.
    pub(super) async fn run(&self, context: &Context, host: &HostWatch) -> ! {
        let known = watch::Sender::new(self.membership.masters.clone());
        let serving = watch::Sender::new(Vec::new());
        let ways = watch::Sender::new(Vec::new());
        let fixed_ip = host.fixed_ip.and_then(|fixed| fixed.get(host.ranges.primary_family()));
        let settings = &self.membership.settings;
        let nat = external_address::follow_nat(
            self.client,
            host.node_ip.subscribe(),
            settings,
            &self.external_ip,
        );
        tokio::select! {
            never = self.follow_service(context, &serving) => never,
            never = self.keep_ways(host, serving.subscribe(), &known, &ways) => never,
            never = self.search(&known) => never,
            never = self.choose_link(host, ways.subscribe()), if fixed_ip.is_none() => never,
            never = nat => never,
        }
    }

    async fn follow_service(
        &self,
        context: &Context,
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
                serving.send_replace(now.clone());
                last = Some(now);
            }
            changed.notified().await;
        }
    }

    /// Turns the `serving` masters into the `ways` that lead to them from here.
    async fn keep_ways(
        &self,
        host: &HostWatch,
        mut serving: watch::Receiver<Vec<SocketAddr>>,
        known: &watch::Sender<Vec<SocketAddr>>,
        ways: &watch::Sender<Vec<SocketAddr>>,
    ) -> ! {
        let mut node_ip = host.node_ip.subscribe();
        let mut contact = self.client.contact();
        let mut backoff = Backoff::new(SURVEY_PAUSE, SURVEY_PAUSE_MAX);
        let mut site = Site::Unknown;
        loop {
            let own = serving.borrow_and_update().clone();
            // While the line is down, silence proves nothing.
            let has_line =
                matches!(*contact.borrow_and_update(), component_client::Contact::Made(_));
            if site != Site::Same && has_line && !own.is_empty() {
                site = self.survey(site, &own, known).await;
            }
            let now = match site {
                Site::Unknown => Vec::new(),
                Site::Same => {
                    self.prefer(&own, known);
                    own
                }
                Site::Other => known.borrow().clone(),
            };
            ways.send_if_modified(|last| std::mem::replace(last, now) != *last);

            tokio::select! {
                Ok(()) = serving.changed() => {
                    if site == Site::Other {
                        site = Site::Unknown;
                    }
                }
                Ok(()) = node_ip.changed() => site = Site::Unknown,
                Ok(()) = contact.changed(), if site != Site::Same => {}
                () = backoff.wait(), if site != Site::Same => continue,
            }
            backoff.reset();
        }
    }

    /// Finds out where the node is. At another site, makes `known` the public addresses at which a
    /// master has answered. The masters' `own` addresses are tried only while the site is unknown.
    async fn survey(
        &self,
        site: Site,
        own: &[SocketAddr],
        known: &watch::Sender<Vec<SocketAddr>>,
    ) -> Site {
        let data_dir = &self.config.data_dir;
        // A renewal may have brought further addresses.
        let saved = Membership::read(data_dir).ok().flatten();
        let mut public =
            public_addresses(saved.as_ref().unwrap_or(self.membership), own[0].port()).await;
        public.retain(|address| !own.contains(address));
        let before = known.borrow().clone();
        let has_no_other_way = public.is_empty() && before.iter().any(|way| own.contains(way));
        if site == Site::Unknown && (has_no_other_way || !answering(data_dir, own).await.is_empty())
        {
            return Site::Same;
        }

        let mut asked = public.clone();
        asked.retain(|address| site == Site::Unknown || !before.contains(address));
        let found = answering(data_dir, &asked).await;
        let found = self.knowing_this_node(found).await;
        if found.is_empty() {
            return site;
        }
        public.retain(|address| found.contains(address) || before.contains(address));
        if public != before {
            logging::info!(addresses = ?public, "this node reaches the masters from another site");
            self.set_masters(public, known);
        }
        Site::Other
    }

    /// Puts these masters before the `known` ones.
    fn prefer(&self, first: &[SocketAddr], known: &watch::Sender<Vec<SocketAddr>>) {
        let masters = remembered(first, &known.borrow());
        self.set_masters(masters, known);
    }

    fn set_masters(&self, masters: Vec<SocketAddr>, known: &watch::Sender<Vec<SocketAddr>>) {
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

    /// Has the node move when the masters answer only another of the machine's addresses.
    async fn choose_link(&self, host: &HostWatch, mut ways: watch::Receiver<Vec<SocketAddr>>) -> ! {
        let mut node_ip = host.node_ip.subscribe();
        let mut pending = None;
        loop {
            let own = node_ip.borrow_and_update().get(host.ranges.primary_family());
            let masters = ways.borrow_and_update().clone();
            let routes = MasterAddresses::new(&masters, self.membership).await;
            let is_other = |source: &IpAddr| {
                source.family() == host.ranges.primary_family() && Some(*source) != own
            };
            let has_choice = !masters.is_empty() && routes.sources().iter().any(is_other);
            let open =
                if has_choice { routes.open(&self.config.data_dir).await } else { Vec::new() };

            let best = addresses::address_towards(&open, host.ranges, None, own);
            let better = best.ok().filter(|best| !open.is_empty() && Some(*best) != own);
            if better.is_some() && better != pending {
                pending = better;
                sleep(CONFIRM_PAUSE).await;
                continue;
            }
            if better.is_some() {
                host.masters.send_replace(open);
            }

            pending = None;
            tokio::select! {
                Ok(()) = ways.changed() => {}
                Ok(()) = node_ip.changed() => {}
                () = sleep(PROBE_INTERVAL), if has_choice => {}
            }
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
