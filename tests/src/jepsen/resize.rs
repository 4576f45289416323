//! The fault `resize`: the cluster shrinks to one member and grows again, as after a disaster.
//!
//! Between one member and two, each decides the quorum alone. So that is where a database hangs: the
//! survivor's while the last other member is removed, and the first newcomer's while it joins.
//!
//! The same steps make a member a learner for the length of a run.

use std::time::Duration;

use proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep, timeout};

use super::client::{Client, Setting};
use super::history::Outcome;
use super::run::single;
use super::supervisor::Supervisor;
use super::{operator, wire};

/// How long one change of the members may take, while other faults go on.
const CHANGE: Duration = Duration::from_secs(60);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(100);
/// Time for a leader to append a change of the members, or to give a newcomer its vote.
const HANG: Duration = Duration::from_millis(1500);
/// More puts of [`Cluster::ballast_bytes`](super::cluster::Cluster::ballast_bytes) than memtables hold.
const BALLAST_PUTS_MAX: usize = 80;
/// An apply counts as stalled when so many committed entries wait for it.
const STALLED_BACKLOG: u64 = 5;

/// The steps of one resize. Their errors say what the cluster failed to do.
pub(super) struct Resize<'a> {
    pub(super) supervisor: &'a Supervisor,
    pub(super) setting: &'a Setting,
    pub(super) survivor: usize,
}

impl Resize<'_> {
    /// Removes all others. Returns whether the survivor's apply was stalled at the last removal.
    pub(super) async fn shrink(&self, stall: bool) -> Result<bool, String> {
        let others = self.others();
        let mut was_stalled = false;
        for member in &others {
            self.supervisor.excuse(*member, 2 * CHANGE);
            if stall && others.last() == Some(member) {
                was_stalled = self.remove_while_stalled(*member).await;
            }
            self.remove(*member).await?;
            self.destroy(*member);
        }
        Ok(was_stalled)
    }

    /// Adds the others again. Returns whether the first was lost once before it had any data.
    pub(super) async fn grow(&self) -> Result<bool, String> {
        let (mut listed, mut was_lost) = (vec![self.survivor], false);
        for member in self.others() {
            listed.push(member);
            self.supervisor.cluster.set_listed(&listed);
            self.add(member, false).await?;
            if listed.len() == 2 && self.lose_without_data(member).await {
                was_lost = true;
                let cost = |_| format!("n{member} had no data, and its loss has cost the quorum");
                self.remove(member).await.map_err(cost)?;
                self.add(member, false).await?;
            }
            self.wait_for_vote(member).await?;
            self.supervisor.excuse(member, Duration::ZERO);
        }
        Ok(was_lost)
    }

    /// Replaces a member by a learner, and waits until that serves linearizable reads.
    pub(super) async fn demote(&self, member: usize) -> Result<(), String> {
        self.supervisor.excuse(member, 2 * CHANGE);
        self.remove(member).await?;
        self.destroy(member);
        self.add(member, true).await?;
        let (mut client, deadline) = (self.client(member), Instant::now() + CHANGE);
        while !matches!(client.get("kept", "").await, Outcome::Txn { .. }) {
            if Instant::now() > deadline {
                return Err(format!("the learner n{member} serves no read"));
            }
            sleep(PAUSE).await;
        }
        self.supervisor.excuse(member, Duration::ZERO);
        Ok(())
    }

    /// Gives a learner its vote.
    pub(super) async fn promote(&self, member: usize) -> Result<(), String> {
        let deadline = Instant::now() + CHANGE;
        while Instant::now() < deadline {
            match self.find(member).await {
                Ok(Some(found)) if !found.is_learner => return Ok(()),
                Ok(Some(found)) => drop(operator::promote(self.url(self.survivor), found.id).await),
                Ok(None) | Err(_) => {}
            }
            sleep(PAUSE).await;
        }
        Err(format!("n{member} cannot be promoted"))
    }

    /// Has `member` acknowledge writes that the survivor leads and cannot apply, asks for its removal,
    /// and reads at the survivor. The checkers judge that read.
    async fn remove_while_stalled(&self, member: usize) -> bool {
        let (cluster, url) = (&self.supervisor.cluster, self.url(self.survivor));
        let (Ok(Some(stays)), Ok(Some(leaves))) =
            (self.find(self.survivor).await, self.find(member).await)
        else {
            return false;
        };
        // Refused if the survivor leads already.
        let _ = operator::transfer(self.url(member), stays.id).await;
        cluster.stall_database(self.survivor, true);
        let key = wire::ballast_key(cluster.ballast_bytes());
        let is_stalled = self.fill_memtables(member, &key).await;
        let _ = timeout(HANG, operator::remove(url, leaves.id)).await;
        self.client(self.survivor).get(&key, "").await;
        cluster.stall_database(self.survivor, false);
        is_stalled
    }

    /// Writes at `member` until the survivor's apply stalls, and returns whether it did.
    async fn fill_memtables(&self, member: usize, key: &str) -> bool {
        let mut client = self.client(member);
        for _ in 0..BALLAST_PUTS_MAX {
            let unique = self.setting.recorder.now().to_string();
            if !matches!(client.put(key, unique, 0).await, Outcome::Txn { .. }) {
                break;
            }
            let status = operator::status(self.url(self.survivor)).await.unwrap_or_default();
            if status.raft_index >= status.raft_applied_index + STALLED_BACKLOG {
                return true;
            }
        }
        false
    }

    /// Lets a newcomer's database hang as soon as it runs. If it then gets no data, its machine is lost
    /// for good; returns whether it was.
    async fn lose_without_data(&self, member: usize) -> bool {
        let (cluster, url) = (&self.supervisor.cluster, self.url(member));
        let deadline = Instant::now() + HANG;
        while operator::status(url).await.is_none() && Instant::now() < deadline {
            sleep(Duration::from_millis(2)).await;
        }
        cluster.stall_database(member, true);
        sleep(HANG).await;
        // So that it cannot catch up between the question and its end.
        cluster.stall_log(member, true);
        let is_empty = operator::status(url).await.is_some_and(|status| status.raft_index == 0);
        if is_empty {
            self.destroy(member);
        }
        cluster.stall_log(member, false);
        cluster.stall_database(member, false);
        is_empty
    }

    async fn remove(&self, member: usize) -> Result<(), String> {
        let deadline = Instant::now() + CHANGE;
        while Instant::now() < deadline {
            match self.find(member).await {
                Ok(None) => return Ok(()),
                Ok(Some(found)) => drop(operator::remove(self.url(self.survivor), found.id).await),
                Err(_) => {}
            }
            sleep(PAUSE).await;
        }
        Err(format!("n{member} cannot be removed"))
    }

    async fn add(&self, member: usize, is_learner: bool) -> Result<(), String> {
        let (cluster, url) = (&self.supervisor.cluster, self.url(self.survivor));
        let deadline = Instant::now() + CHANGE;
        while Instant::now() < deadline {
            match self.find(member).await {
                Ok(Some(_)) => {
                    // It ends while it reaches nobody who knows of it.
                    self.supervisor.excuse(member, 2 * CHANGE);
                    cluster.launch(member);
                    return Ok(());
                }
                Ok(None) => drop(operator::add(url, cluster.peer_url(member), is_learner).await),
                Err(_) => {}
            }
            sleep(PAUSE).await;
        }
        Err(format!("n{member} cannot be added"))
    }

    /// The API lists a newcomer as a voter from the start. But only a voter can be given the leadership.
    async fn wait_for_vote(&self, member: usize) -> Result<(), String> {
        let deadline = Instant::now() + CHANGE;
        while Instant::now() < deadline {
            match operator::leader(&self.setting.urls).await {
                Some((leader, _)) if leader == member => return Ok(()),
                Some((leader, ids)) => {
                    drop(operator::transfer(self.url(leader), ids[member - 1]).await);
                }
                None => {}
            }
            sleep(PAUSE).await;
        }
        Err(format!("n{member} gets no vote"))
    }

    /// A member in the survivor's linearizable list.
    async fn find(&self, member: usize) -> Result<Option<pb::Member>, tonic::Status> {
        let peer_url = self.supervisor.cluster.peer_url(member);
        let all = operator::members(self.url(self.survivor)).await?;
        Ok(all.into_iter().find(|listed| listed.peer_ur_ls.contains(&peer_url)))
    }

    fn destroy(&self, member: usize) {
        self.supervisor.cluster.kill(member);
        self.supervisor.cluster.wipe(member);
    }

    fn others(&self) -> Vec<usize> {
        (1..=self.setting.urls.len()).filter(|member| *member != self.survivor).collect()
    }

    fn url(&self, member: usize) -> &str {
        &self.setting.urls[member - 1]
    }

    fn client(&self, member: usize) -> Client {
        single(0, self.setting, vec![member])
    }
}
