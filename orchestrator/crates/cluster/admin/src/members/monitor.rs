//! Looks after the members while a master runs. In a cluster of one it sleeps.
//!
//! It polls, because etcd's API has no watch for members. The calls stay within this process.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use host::progress::Progress;
use store_client::Store;

use crate::datastore::member_file::{MemberFile, MemberState};
use crate::members::roster::Roster;
use crate::members::{LocalMember, is_reachable, read_roster, unreachable};

/// The warning of a master that has exactly one other.
pub(crate) const TWO_MASTERS: &str =
    "two masters tolerate no failure: the cluster stops when either does; join a third";
const POLL: Duration = Duration::from_secs(1);
/// The interval at which the other masters are asked whether the cluster was restored.
const ASK_INTERVAL: Duration = Duration::from_secs(10);
/// A learner that can be reached may take this many join timeouts to get a large store's data.
const TIMEOUTS_TO_CATCH_UP: u32 = 20;
/// The polls without a leader after which a warning is printed. An election takes fewer.
const LEADERLESS_POLLS: u32 = 5;

/// The learner that the leader is waiting for.
struct Learner {
    id: u64,
    first_seen: Instant,
    last_reached: Instant,
}

impl LocalMember {
    /// Runs until this master must stop, and returns why.
    #[tasks::boxed]
    pub async fn monitor(&self, store: &Store) -> anyhow::Error {
        if !self.is_embedded {
            return self.monitor_remote(store).await;
        }
        if !self.knows_other_masters() {
            self.peer_port.opened().await;
        }
        tokio::select! {
            never = self.follow_members(store) => match never {},
            superseded = self.watch_for_restore(store) => superseded,
        }
    }

    /// Whether this master has others, or had some before a restore.
    fn knows_other_masters(&self) -> bool {
        MemberFile::read(&self.data_dir).is_ok_and(|file| !file.api_servers.is_empty())
    }

    /// Keeps the member file and the firewall up to date, and warns of a fragile or lost quorum.
    async fn follow_members(&self, store: &Store) -> ! {
        self.peer_port.opened().await;
        let mut learner = None;
        let mut written = None;
        let mut had_two_voters = false;
        let mut leaderless = 0;
        loop {
            if let Ok(roster) = read_roster(store, false).await {
                let now = self.member_file(&roster);
                if written.as_ref() != Some(&now) {
                    self.admit(&now.api_servers).await;
                    match now.write(&self.data_dir) {
                        Ok(()) => written = Some(now),
                        Err(error) => {
                            tasks::retrying!("cannot save the store's members", error, POLL)
                        }
                    }
                }

                let has_two_voters = roster.voters().count() == 2;
                if has_two_voters && !had_two_voters {
                    logging::warn!("{TWO_MASTERS}");
                    Progress::new().warn_transient(TWO_MASTERS);
                }
                had_two_voters = has_two_voters;

                leaderless = if roster.leader_id == 0 { leaderless + 1 } else { 0_u32 };
                if leaderless == LEADERLESS_POLLS {
                    let lack = roster.describe_quorum(&unreachable(&roster).await);
                    warn(&format!("waiting for a quorum of the store: {lack}"));
                }

                if roster.leader_id != 0 {
                    self.shorten_url(store, &roster).await;
                }
                learner = self.check_learner(store, &roster, learner).await;
            }
            sleep(POLL).await;
        }
    }

    /// Takes the plain URL of this member's address once it is free; see [`Roster::free_url`].
    async fn shorten_url(&self, store: &Store, roster: &Roster) {
        if let Some(own) = roster.get(roster.own_id)
            && let Some(plain) = own.address().map(|address| format!("https://{address}"))
            && plain != own.peer_url
            && plain == roster.free_url(own.id, &plain)
            && let Err(error) = store.member_update(own.id, &plain).await
        {
            logging::debug!(%error, "cannot shorten this master's peer URL");
        }
    }

    pub(crate) fn member_file(&self, roster: &Roster) -> MemberFile {
        let addresses = roster.others().filter_map(|member| member.address());
        let api_servers =
            addresses.map(|peer| SocketAddr::new(peer.ip(), self.api_port).to_string());
        let state = if roster.is_alone() { MemberState::Alone } else { MemberState::Joined };
        MemberFile { state, api_servers: api_servers.collect() }
    }

    /// On the leader: removes a learner that keeps the others waiting.
    async fn check_learner(
        &self,
        store: &Store,
        roster: &Roster,
        known: Option<Learner>,
    ) -> Option<Learner> {
        if roster.leader_id != roster.own_id {
            return None;
        }

        let member = roster.learner()?;
        let id = member.id;
        let now = Instant::now();
        let known = known.filter(|known| known.id == id);
        let mut learner = known.unwrap_or(Learner { id, first_seen: now, last_reached: now });
        if is_reachable(member).await {
            learner.last_reached = now;
        }

        let is_stale = now - learner.last_reached > self.join_timeout
            || now - learner.first_seen > self.join_timeout * TIMEOUTS_TO_CATCH_UP;
        // It may have got its vote during the probe.
        let is_learner = |roster: Roster| roster.get(id).is_some_and(|member| member.is_learner);
        if is_stale && read_roster(store, true).await.is_ok_and(is_learner) {
            match store.member_remove(id).await {
                Ok(()) => warn(&format!("{member} did not finish joining, and was removed")),
                Err(error) => logging::warn!(%error, "cannot remove the learner, {member}"),
            }
        }
        Some(learner)
    }

    /// Returns when the cluster turns out to have been restored without this master. Masters that a
    /// restore has left behind may still be a quorum, and must not serve old data. Of several
    /// masters that were each restored, the last one goes on.
    async fn watch_for_restore(&self, store: &Store) -> anyhow::Error {
        loop {
            if let Ok(own) = read_roster(store, false).await
                && self.knows_other_masters()
                && let Ok(master) = self.masters.newest().await
                && let Err(error) =
                    self.ensure_not_superseded(own.cluster_id, own.revision, &master)
            {
                return error;
            }
            sleep(ASK_INTERVAL).await;
        }
    }
}

fn warn(text: &str) {
    logging::warn!("{text}");
    Progress::new().warn(text);
}
