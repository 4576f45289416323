//! Brings this machine's member from its data directory to a vote and a quorum.
//!
//! [`LocalMember::peering`] comes before the store starts, and [`LocalMember::settle`] after.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use http::Method;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use api::Status;
use base::backoff::Backoff;
use host::data_dir::STORE;
use host::notify;
use host::progress::Progress;
use store_client::Store;

use crate::datastore::backend::{NotAdmitted, Peering, Waiting};
use crate::datastore::member_file::{MemberFile, MemberState, has_data};
use crate::datastore::secrets_encrypt;
use crate::members::masters::Answer;
use crate::members::service::{AdmissionRequest, Admitted, PATH, UpdateRequest};
use crate::members::{LocalMember, read_roster, unreachable};

const POLL: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(2);
/// The time limit of a read. One that began without a leader may hang for longer than the election.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after which a wait is explained to the user. An election takes a second or two.
pub(crate) const PATIENCE: Duration = Duration::from_secs(3);

/// The error of a learner that was removed before it had a vote. It may begin again.
#[derive(Debug, thiserror::Error)]
#[error("the other masters have given up waiting for this one")]
pub struct Rejoin;

impl LocalMember {
    /// Fails if this master has been removed.
    pub fn ensure_not_removed(&self) -> anyhow::Result<()> {
        match MemberFile::read(&self.data_dir)?.state {
            MemberState::Removed(why) => Err(with_remedy(&why)),
            _ => Ok(()),
        }
    }

    /// How the store is to start. For a new member this asks the cluster for a place.
    #[tasks::boxed]
    pub async fn peering(&self) -> anyhow::Result<Peering> {
        let MemberFile { state, api_servers } = MemberFile::read(&self.data_dir)?;
        if !api_servers.is_empty() {
            self.admit(&api_servers).await;
        }

        let listen = match &state {
            MemberState::Removed(why) => return Err(with_remedy(why)),
            MemberState::Alone => self.peer_port.standby(&self.data_dir),
            MemberState::Learner | MemberState::Joined if !has_data(&self.data_dir) => {
                return Err(with_remedy("its store is gone"));
            }
            MemberState::Joining | MemberState::Learner | MemberState::Joined => {
                Some(self.peer_port.direct()?)
            }
        };

        let mut initial_cluster = Vec::new();
        if state == MemberState::Joining {
            initial_cluster = self.ask_for_admission().await?;
        }
        Ok(Peering { name: self.name.clone(), listen, initial_cluster })
    }

    /// Asks a master to add this one as a learner. Returns the names and peer URLs of all members,
    /// this one among them.
    async fn ask_for_admission(&self) -> anyhow::Result<Vec<(String, String)>> {
        let peer_url = self.peer_port.url();
        let peer_url = peer_url.ok_or_else(|| Waiting("this machine has no address".into()))?;
        let request =
            json!(AdmissionRequest { name: self.name.clone(), peer_url: peer_url.clone() });
        let answer = async {
            let master = self.masters.newest().await?;
            anyhow::Ok(master.client.json(Method::POST, PATH, Some(&request)).await?)
        };
        let answer = answer.await.map_err(|error| match error.downcast_ref::<Status>() {
            Some(status) if status.code < 500 && status.code != 429 => error,
            _ => Waiting(format!("{error:#}")).into(),
        });
        let admitted: Admitted = serde_json::from_value(answer.context(NotAdmitted)?)?;

        secrets_encrypt::key_file(&self.data_dir).import(admitted.encryption_config.as_deref())?;
        MemberState::Joining.record(&self.data_dir)?;

        // A new learner must start empty, whatever an interrupted join has left.
        let store = self.data_dir.join(STORE);
        if store.exists() {
            let removed = std::fs::remove_dir_all(&store);
            removed.with_context(|| format!("cannot remove {}", store.display()))?;
        }

        let addresses = admitted.members.iter().filter_map(|member| member.address());
        self.admit(&Vec::from_iter(addresses.map(|address| address.to_string()))).await;

        // The store finds members by their URLs; the names need only differ.
        let named = admitted.members.into_iter().map(|member| match member.peer_url == peer_url {
            true => (self.name.clone(), member.peer_url),
            false => (format!("#{:x}", member.id), member.peer_url),
        });
        Ok(named.collect())
    }

    /// Waits until the member has a vote and a quorum, and the others know its address.
    #[tasks::boxed]
    pub async fn settle(&self, store: &Store) -> anyhow::Result<()> {
        if !self.is_embedded {
            return self.settle_remote(store).await;
        }

        let is_joining = MemberFile::read(&self.data_dir)?.state.is_joining();
        if is_joining {
            MemberState::Learner.record(&self.data_dir)?;
            self.is_new.store(true, Ordering::Relaxed);
        } else {
            if read_roster(store, false).await.is_ok_and(|roster| roster.is_alone()) {
                return Ok(());
            }
            self.peer_port.open().await?;
        }

        tokio::select! {
            () = self.await_quorum(store) => MemberState::Joined.record(&self.data_dir),
            failure = self.ask_others(store, is_joining) => failure.map(|never| match never {}),
        }
    }

    /// Returns once this member is a voter in a quorum, and is listed with its present URL.
    async fn await_quorum(&self, store: &Store) {
        let mut backoff = Backoff::new(POLL, POLL_MAX);
        loop {
            if let Ok(Ok(roster)) = timeout(READ_TIMEOUT, read_roster(store, true)).await
                && let Some(own) = roster.get(roster.own_id).filter(|own| !own.is_learner)
            {
                // A member that has moved can still lead, since the leader makes the connections.
                let url = self.peer_port.url().map(|url| roster.free_url(own.id, &url));
                let Some(url) = url.filter(|url| *url != own.peer_url) else { return };
                let Err(error) = store.member_update(own.id, &url).await else { return };
                logging::warn!(%error, url, "cannot record this master's new address yet");
                backoff.wait().await;
            }
            sleep(POLL).await;
        }
    }

    /// Asks the other masters for what this member cannot do itself, and says what it waits for.
    async fn ask_others(&self, store: &Store, is_joining: bool) -> anyhow::Result<!> {
        let began = Instant::now();
        let mut backoff = Backoff::new(POLL, POLL_MAX);
        let mut last_printed = String::new();
        loop {
            backoff.wait().await;
            let mut refusal = match self.masters.newest().await {
                Ok(master) => self.announce(store, master).await?,
                Err(error) if is_joining => Some(format!("{error:#}")),
                Err(_) => None,
            };
            if began.elapsed() < PATIENCE {
                continue;
            }

            if refusal.is_none()
                && let Ok(roster) = read_roster(store, false).await
            {
                refusal = Some(roster.describe_quorum(&unreachable(&roster).await));
            }

            let what = if is_joining { "a vote in the store" } else { "a quorum of the store" };
            let Some(why) = refusal else { continue };
            let line = format!("waiting for {what}: {why}");
            logging::warn!("{line}");
            if line != last_printed {
                Progress::new().warn(&line);
                // systemd would kill a process that takes long to start.
                notify::ready(&line);
                last_printed = line;
            }
        }
    }

    /// Asks a master to give this member its vote and its present URL. Returns why that must wait.
    async fn announce(&self, store: &Store, master: Answer) -> anyhow::Result<Option<String>> {
        let own = store.status().await?.header.unwrap_or_default();
        self.ensure_not_superseded(own.cluster_id, own.revision, &master)?;

        let Some(peer_url) = self.peer_port.url() else { return Ok(None) };
        let peer_url = master.roster.free_url(own.member_id, &peer_url);
        let request = UpdateRequest { cluster_id: own.cluster_id, id: own.member_id, peer_url };
        match master.client.json(Method::PUT, PATH, Some(&json!(request))).await {
            Ok(_) => Ok(None),
            Err(status) if status.is_expired() => Err(self.removed()),
            Err(status) => Ok(Some(status.message)),
        }
    }

    /// Fails, for good, if `master` belongs to this cluster after a restore or a reset.
    pub(crate) fn ensure_not_superseded(
        &self,
        cluster_id: u64,
        revision: i64,
        master: &Answer,
    ) -> anyhow::Result<()> {
        if !master.roster.supersedes(cluster_id, revision) {
            return Ok(());
        }

        let why = format!("the cluster was restored or reset without it, at {}", master.server);
        let state = MemberState::Removed(why.clone());
        let api_servers = vec![master.server.clone()];
        MemberFile { state, api_servers }.write(&self.data_dir)?;
        Err(with_remedy(&why))
    }

    /// Takes back the join of a master that fails before it was ever ready, as for a wrong flag. As
    /// the second master it would take the quorum with it.
    #[tasks::boxed]
    pub async fn withdraw(&self, store: &Store) {
        let withdrawn = async {
            let state = MemberFile::read(&self.data_dir)?.state;
            if self.is_new.load(Ordering::Relaxed) && state == MemberState::Joined {
                // The answer may be lost. A learner finds out at its next start, and joins again.
                MemberState::Learner.record(&self.data_dir)?;
                store.member_remove(read_roster(store, false).await?.own_id).await?;
                MemberState::Joining.record(&self.data_dir)?;
            }
            anyhow::Ok(())
        };

        if let Err(error) = withdrawn.await {
            let line = format!("this master may still be a member, and count as failed: {error:#}");
            logging::warn!("{line}");
            Progress::new().warn(&line);
        }
    }

    /// Records that the cluster has removed this master, and returns the error that it ends with.
    pub fn removed(&self) -> anyhow::Error {
        const WHY: &str = "it was removed from the cluster";
        let record = || {
            if MemberFile::read(&self.data_dir)?.state == MemberState::Learner {
                MemberState::Joining.record(&self.data_dir)?;
                bail!(Rejoin);
            }
            MemberState::Removed(WHY.to_owned()).record(&self.data_dir)
        };
        record().err().unwrap_or_else(|| with_remedy(WHY))
    }
}

fn with_remedy(why: &str) -> anyhow::Error {
    anyhow!(
        "this machine is no longer a master: {why}. To make it one again, with its pods and \
         volumes, run `{}` and start it",
        advice::command!("node rejoin")
    )
}
