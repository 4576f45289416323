//! `/orchestrator/v1/members`: the changes that a master asks of the others while its own member
//! cannot make them. GET answers with the [`Roster`], POST admits a learner, PUT updates a member.
//!
//! 429 means "ask again"; 409, that only a person can help; 410, that the member has been removed.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use api::Status;
use store_client::{Range, Store, StoreError};

use crate::datastore::peer_probe::peer_address;
use crate::datastore::{maintenance, secrets_encrypt};
use crate::members::duplicate::ensure_vacated;
use crate::members::peer_port::PeerPort;
use crate::members::roster::{Admission, Member, Roster};
use crate::members::{LocalMember, read_roster, unreachable};

pub(crate) const PATH: &str = "/orchestrator/v1/members";

/// The body of a POST.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AdmissionRequest {
    pub(crate) name: String,
    pub(crate) peer_url: String,
}

/// The answer to a POST.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Admitted {
    /// All members, with the new learner.
    pub(crate) members: Vec<Member>,
    /// The key file of Secrets, which may have changed since the master first got it.
    pub(crate) encryption_config: Option<String>,
}

/// The body of a PUT: the member is to have this URL, and a vote.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UpdateRequest {
    pub(crate) cluster_id: u64,
    pub(crate) id: u64,
    pub(crate) peer_url: String,
}

/// The handler of the path.
#[derive(Debug)]
pub struct Service {
    store: Store,
    data_dir: PathBuf,
    api_port: u16,
    /// This master's peer port; `None` with a store that runs elsewhere.
    peer_port: Option<Arc<PeerPort>>,
}

impl apiserver::AdminPath for Service {
    fn path(&self) -> &'static str {
        PATH
    }

    fn handle(&self, method: Method, body: Bytes) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(async move {
            let Some(peer_port) = &self.peer_port else {
                let why =
                    "the cluster's store runs elsewhere: give this master --store-endpoints too";
                return Err(conflict(why));
            };
            match method {
                Method::GET => Ok(json!(self.roster().await?)),
                Method::POST => Ok(json!(self.admit(peer_port, &parse(&body)?).await?)),
                Method::PUT => {
                    self.update(&parse(&body)?).await.map(|()| api::status::success(200))
                }
                _ => Err(Status::no_such_method()),
            }
        })
    }
}

impl Service {
    pub fn new(store: &Store, member: &LocalMember) -> Self {
        let peer_port = member.is_embedded.then(|| Arc::clone(&member.peer_port));
        Self {
            store: store.clone(),
            data_dir: member.data_dir.clone(),
            api_port: member.api_port,
            peer_port,
        }
    }

    async fn roster(&self) -> Result<Roster, Status> {
        read_roster(&self.store, true).await.map_err(|why| Status::unavailable(why.to_string()))
    }

    /// Handles a POST: adds the master as a learner, unless it is one already.
    async fn admit(&self, port: &PeerPort, request: &AdmissionRequest) -> Result<Admitted, Status> {
        let AdmissionRequest { name, peer_url } = request;
        check_url(peer_url)?;
        if name.is_empty() {
            return Err(Status::bad_request("name must not be empty"));
        }

        let roster = self.roster().await?;
        let admission = roster.admission(name, peer_url);
        match admission {
            Admission::Add | Admission::Admitted => {}
            Admission::Replace(member) => {
                if let Err(error) = self.store.member_remove(member.id).await {
                    return Err(self.blocked(&roster, name, &error).await);
                }
            }
            Admission::Queue(learner) => return Err(retry_later(format!("{learner} joins first"))),
            Admission::Conflict(voter) => {
                return Err(conflict(&format!(
                    "{voter} is a master already; give this one its own --node-name or --node-ip, \
                     or, if that one is gone for good, run `{}`",
                    advice::for_client!("node remove {}", voter.name)
                )));
            }
        }

        if admission != Admission::Admitted {
            self.become_reachable(port, &roster).await?;
            if let Err(error) = self.store.member_add_learner(peer_url).await {
                return Err(self.blocked(&roster, name, &error).await);
            }
            logging::info!(name, peer_url, "a master joins the store as a learner");
        }

        // The keys are exported after the admission, since every master can derive any later key.
        let failed = |error: anyhow::Error| retry_later(format!("{error:#}"));
        let _lock = maintenance::lock(&self.data_dir).await.map_err(failed)?;
        let encryption_config =
            secrets_encrypt::key_file(&self.data_dir).export().map_err(failed)?;
        Ok(Admitted { members: self.roster().await?.members, encryption_config })
    }

    /// Why the store has refused to change its members for the master `joiner`. It does not say
    /// which voter it misses. One that hangs takes connections, but has lost its API server's key.
    async fn blocked(&self, roster: &Roster, joiner: &str, error: &StoreError) -> Status {
        let unreachable = unreachable(roster).await;
        let mut obstacles = Vec::new();
        for voter in roster.others().filter(|other| !other.is_learner && other.name != joiner) {
            let server = Range::prefix(registry::key::api_server(&format!("{}:", voter.name)));
            if unreachable.contains(&voter.id)
                || self.store.range(&server).await.is_ok_and(|found| found.count == 0)
            {
                obstacles.push(format!(
                    "{voter} does not serve; start it or, if it is gone for good, run `{}` on a \
                     master",
                    advice::for_client!("node remove {}", voter.name)
                ));
            }
        }

        retry_later(if obstacles.is_empty() {
            format!("{error}; if that lasts, run `{}` on a master", advice::elsewhere!("status"))
        } else {
            format!("{}. This one then joins by itself", obstacles.join(". "))
        })
    }

    /// Opens this master's peer port and publishes its URL, which a member that was alone has not.
    async fn become_reachable(&self, port: &PeerPort, roster: &Roster) -> Result<(), Status> {
        let own =
            roster.get(roster.own_id).ok_or_else(|| retry_later("this master was removed"))?;
        let failed = |why: &str| conflict(&format!("the master {}: {why}", own.name));
        let url = port.url().ok_or_else(|| failed("it has no address; give it --node-ip"))?;
        port.open().await.map_err(|error| failed(&format!("{error:#}")))?;

        let url = roster.free_url(own.id, &url);
        if own.peer_url != url {
            self.store.member_update(own.id, &url).await.map_err(retry_later)?;
        }
        Ok(())
    }

    /// Handles a PUT: records a member's new URL, and promotes it if it is a learner.
    async fn update(&self, request: &UpdateRequest) -> Result<(), Status> {
        let UpdateRequest { cluster_id, id, peer_url } = request;
        check_url(peer_url)?;
        let roster = self.roster().await?;
        if roster.cluster_id != *cluster_id {
            return Err(conflict("the member belongs to another incarnation of the cluster"));
        }
        let member = roster.get(*id).ok_or_else(|| Status::expired("there is no such member"))?;

        if member.address() != peer_address(peer_url) {
            let vacated = ensure_vacated(&self.data_dir, self.api_port, *cluster_id, member).await;
            vacated.map_err(|duplicate| conflict(&duplicate.to_string()))?;
        }
        if member.peer_url != *peer_url {
            self.store.member_update(*id, peer_url).await.map_err(retry_later)?;
            logging::info!(name = member.name, peer_url, "a master has a new address");
        }

        if member.is_learner {
            self.store.member_promote(*id).await.map_err(|error| match error {
                StoreError::Refused(_) => retry_later(format!(
                    "the data have not arrived yet; the other masters must be able to reach TCP {}",
                    peer_url.trim_start_matches("https://")
                )),
                error => retry_later(error),
            })?;
            logging::info!(peer_url, "a new master has caught up and has a vote");
        }
        Ok(())
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| Status::bad_request(error.to_string()))
}

fn check_url(peer_url: &str) -> Result<(), Status> {
    match peer_address(peer_url) {
        Some(_) => Ok(()),
        None => Err(Status::bad_request(format!("peerUrl {peer_url:?} is not https://IP:PORT"))),
    }
}

/// A 429 without `Retry-After`. With that header the client would retry for long, and not say why.
fn retry_later(why: impl std::fmt::Display) -> Status {
    Status::new(429, "TooManyRequests", why.to_string())
}

fn conflict(why: &str) -> Status {
    Status::new(409, "Conflict", why)
}
