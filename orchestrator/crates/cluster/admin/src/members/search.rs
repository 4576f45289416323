//! Looks for the other masters while this one has no quorum, since they may have new addresses.
//!
//! The store itself tries every address that its members have had. This adds names, `--join` and
//! the machine's links. Once there is a quorum, each master records its own address (`startup`).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::sleep;

use base::backoff::Backoff;
use host::discovery;
use join::Membership;

use crate::datastore::backend::Backend;
use crate::members::roster::{Member, Roster};
use crate::members::{LocalMember, read_roster};

const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// The rounds that try only known addresses, so that an ordinary election causes no DNS queries.
const QUIET_ROUNDS: u32 = 2;

impl LocalMember {
    /// Lets other machines find this master, and finds the other masters. One that `is_starting`
    /// searches even if it knows a leader, which it may not reach.
    #[tasks::boxed]
    pub async fn discover(&self, backend: &Backend, is_starting: bool) -> ! {
        let store_id = loop {
            match backend.store.status().await {
                Ok(status) => break status.header.unwrap_or_default().cluster_id,
                Err(_) => sleep(PAUSE).await,
            }
        };

        let api = SocketAddr::new(self.api_ip, self.api_port);
        tokio::select! {
            never = discovery::respond(store_id, api, self.family) => never,
            never = self.search(backend, is_starting) => never,
        }
    }

    async fn search(&self, backend: &Backend, is_starting: bool) -> ! {
        self.peer_port.opened().await;
        let Some(own_url) = self.peer_port.url() else { std::future::pending().await };

        let mut has_admitted = false;
        let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
        loop {
            backoff.wait().await;
            match read_roster(&backend.store, false).await {
                Ok(roster) if is_starting || roster.leader_id == 0 => {
                    let mut candidates = Vec::new();
                    if backoff.failures() > QUIET_ROUNDS {
                        candidates = self.candidates(&roster).await;
                        has_admitted = true;
                    }
                    backend.locate_peers(&own_url, candidates).await;
                }
                // The search is over, so close the firewall to all but the members.
                Ok(roster) if std::mem::take(&mut has_admitted) => {
                    self.admit(&self.member_file(&roster).api_servers).await;
                }
                _ => backoff.reset(),
            }
        }
    }

    /// The peer URLs at which the others may be.
    async fn candidates(&self, roster: &Roster) -> Vec<String> {
        let Ok(Some(membership)) = Membership::read(&self.data_dir) else { return Vec::new() };
        let (named, neighbours) = tokio::join!(
            discovery::by_name(&membership, self.masters.hint(), self.api_port),
            discovery::on_links(roster.cluster_id, self.api_port, self.family),
        );

        // This master's former address may be another's now. A broadcast opens no firewall.
        let listed = Vec::from_iter(roster.members.iter().filter_map(Member::address));
        let admitted = Vec::from_iter(listed.iter().chain(&named).map(SocketAddr::to_string));
        self.admit(&admitted).await;

        let ports = BTreeSet::from_iter(listed.iter().map(SocketAddr::port));
        let mut urls = Vec::new();
        for server in named.iter().chain(&neighbours) {
            let peers = ports.iter().map(|port| SocketAddr::new(server.ip(), *port));
            urls.extend(peers.map(|peer| format!("https://{peer}")));
        }
        urls
    }
}
