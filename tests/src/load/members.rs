//! The members of one cluster under measurement: who leads, and how long a change of leader takes.

use std::path::Path;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::drive::Tally;
use super::endpoint::{Endpoint, TlsFiles};
use super::failure::Failure;
use crate::server::{Program, Server};

/// How long a cluster may take to elect a leader, or a member to catch up.
const PATIENCE: Duration = Duration::from_secs(120);

/// The interval of the puts that find out when writes succeed again.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// One to seven processes on the loopback interface.
pub struct Members {
    /// Ordered by [`Members::settle`]: the leader first.
    pub servers: Vec<Server>,
}

impl Members {
    /// Starts `count` members with their data at `dir`, and waits until they serve.
    pub fn start(program: Program, dir: &Path, count: usize, flags: &[&str]) -> Self {
        let servers = match count {
            1 => vec![Server::start(program, dir, flags)],
            _ => Server::start_cluster(&program, dir, count, flags),
        };
        Self { servers }
    }

    /// Waits until every member answers linearizable reads, and moves the leader to the front.
    ///
    /// # Errors
    /// When that takes minutes.
    pub async fn settle(&mut self) -> Result<(), Failure> {
        let begin = Instant::now();
        while begin.elapsed() < PATIENCE {
            if let Ok(Some(leader)) = self.leader().await {
                self.servers.swap(0, leader);
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Err(Failure::Late("the members do not agree on a leader".to_owned()))
    }

    async fn leader(&self) -> Result<Option<usize>, Failure> {
        let mut leader = None;
        for (nth, server) in self.servers.iter().enumerate() {
            let channel = channel(server).await?;
            let id = member_id(channel.clone()).await?;
            let status = MaintenanceClient::new(channel).status(pb::StatusRequest {}).await?;
            if status.into_inner().leader == id {
                leader = Some(nth);
            }
        }
        Ok(leader)
    }

    /// Kills the leader `times` times; each latency is the time until a follower acknowledges a put.
    ///
    /// # Errors
    /// When the cluster does not recover.
    pub async fn fail_over(&mut self, times: u32) -> Result<Tally, Failure> {
        let mut tally = Tally::new();
        for _ in 0..times {
            self.settle().await?;
            let follower = channel(&self.servers[1]).await?;
            first_put(follower.clone()).await?;
            let begin = Instant::now();
            self.servers[0].process.kill();
            first_put(follower).await?;
            tally.record(begin.elapsed());
            self.servers[0].start_again();
        }
        Ok(tally)
    }

    /// Transfers leadership `times` times; each latency is the time from MoveLeader until the new
    /// leader has acknowledged a put.
    ///
    /// # Errors
    /// When a transfer is refused.
    pub async fn transfer(&mut self, times: u32) -> Result<Tally, Failure> {
        let mut tally = Tally::new();
        for _ in 0..times {
            self.settle().await?;
            let mut leader = MaintenanceClient::new(channel(&self.servers[0]).await?);
            let successor = channel(&self.servers[1]).await?;
            let target_id = member_id(successor.clone()).await?;
            let begin = Instant::now();
            // etcd answers MoveLeader at its next tick, long after writes have resumed.
            let resumed = async {
                let mut asked = MaintenanceClient::new(successor.clone());
                while asked.status(pb::StatusRequest {}).await?.into_inner().leader != target_id {
                    if begin.elapsed() > PATIENCE {
                        return Err(Failure::Late("leadership does not move".to_owned()));
                    }
                }
                first_put(successor).await.map(|()| begin.elapsed())
            };
            let moved =
                async { Ok(leader.move_leader(pb::MoveLeaderRequest { target_id }).await?) };
            tally.record(tokio::try_join!(moved, resumed)?.1);
        }
        Ok(tally)
    }
}

/// An endpoint whose connections go to `servers` in turn.
///
/// # Errors
/// When there is none.
pub fn endpoint(servers: &[Server]) -> Result<Endpoint, Failure> {
    let urls: Vec<String> = servers.iter().map(Server::url).collect();
    Endpoint::new(&urls.join(","), &TlsFiles::default())
}

pub(super) async fn channel(server: &Server) -> Result<Channel, Failure> {
    endpoint(std::slice::from_ref(server))?.channel().await
}

/// Asks by a linearizable read, so an answer also says that the member has caught up.
async fn member_id(channel: Channel) -> Result<u64, Failure> {
    let get = pb::RangeRequest { key: "probe".into(), ..Default::default() };
    Ok(KvClient::new(channel).range(get).await?.into_inner().header.unwrap_or_default().member_id)
}

/// Sends puts at a fixed interval until one succeeds: one that went to a dead leader may hang.
async fn first_put(channel: Channel) -> Result<(), Failure> {
    let (begin, mut puts) = (Instant::now(), JoinSet::new());
    let mut due = tokio::time::interval(PROBE_INTERVAL);
    while begin.elapsed() < PATIENCE {
        tokio::select! {
            _ = due.tick() => {
                let mut kv = KvClient::new(channel.clone());
                let put = pb::PutRequest { key: "probe".into(), ..Default::default() };
                puts.spawn(async move { kv.put(put).await.is_ok() });
            }
            Some(ended) = puts.join_next() => if matches!(ended, Ok(true)) {
                return Ok(());
            },
        }
    }
    Err(Failure::Late("no put succeeds".to_owned()))
}
