//! Bootstrap: determines the member's ids from flags and directories, and opens and checks its
//! data.

use std::collections::BTreeMap;

use super::{Listeners, StartError, data, history, managed};
use crate::cluster::{corruption, discovery::discover, fence, join, replace::replace};
use crate::config::{
    ClusterConfig, Config, ConfigError, Discovery, Gate, MemberConfig, StorageKind, Url,
};
use crate::engine::Engine;
use crate::fault::Fault;
use crate::ids::{self, Ids};
use crate::image::NewCluster;
use crate::offline::{Takeover, etcd_peers, rejoin};
use crate::raft::{self, Peer, PeerAddress};
use crate::random::Random;
use crate::rpc::{Dialer, History, PeerClient};
use crate::wal::Wal;

/// A member that is ready to start Raft.
pub(super) struct Bootstrapped {
    pub(super) engine: Engine,
    pub(super) wal: Wal,
    pub(super) ids: Ids,
    pub(super) peers: PeerClient,
    /// The initial membership; empty for a member that gets it from the leader.
    pub(super) members: BTreeMap<u64, Peer>,
    /// The last entry of etcd's log, if there is nothing here but etcd's data.
    pub(super) taken_over: Option<u64>,
    pub(super) check: PendingCheck,
}

/// Whether the data are still to be compared once the member has caught up, and why.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PendingCheck {
    None,
    Initial,
    Repaired,
}

fn refused(reason: String) -> StartError {
    StartError::Cluster(ConfigError::Invalid(reason))
}

fn parse(urls: &[String]) -> Vec<Url> {
    urls.iter().filter_map(|url| Url::parse(url).ok()).collect()
}

/// Leaves etcd's data alone while etcd runs on other members: the binary can then just be put back.
pub(super) async fn refuse_partial_takeover(config: &Config) -> Result<(), StartError> {
    if config.disk.storage == StorageKind::Memory {
        return Ok(());
    }
    let data_dir = config.disk.data_dir.clone();
    let urls = tokio::task::spawn_blocking(move || etcd_peers(&data_dir)).await;
    let urls = parse(&urls.expect("reading does not panic"));
    join::refuse_etcd(&Dialer::new(config), &urls).await.map_err(refused)
}

/// Takes over etcd's data, if there are any, with the last writes that only its leader has applied.
async fn take_over(
    config: &Config,
    listeners: &Listeners,
    dialer: &Dialer,
) -> Result<(), StartError> {
    if config.disk.storage == StorageKind::Memory || config.devices.is_some() {
        return Ok(());
    }
    let failed = |reason| StartError::Takeover { path: config.disk.data_dir.clone(), reason };
    let data_dir = config.disk.data_dir.clone();
    let wal_dir = config.disk.wal_dir.clone().unwrap_or_else(|| data_dir.join("member/wal"));
    let begun = tokio::task::spawn_blocking(move || Takeover::begin(&data_dir, &wal_dir)).await;
    let Some(takeover) = begun.expect("converting does not panic").map_err(failed)? else {
        return Ok(());
    };

    let tail = match takeover.tail_request() {
        Some(request) if !config.cluster.force_new_cluster => {
            tracing::info!("waiting for the member that has led etcd, to fetch its last writes");
            // That member first asks whether etcd still runs here, and silence would delay it.
            tokio::select! {
                tail = dialer.fetch_tail(&request) => tail,
                () = listeners.answer_waiting(None) => None,
            }
        }
        _ => None,
    };
    let finished = tokio::task::spawn_blocking(move || takeover.finish(tail)).await;
    finished.expect("converting does not panic").map_err(failed)
}

pub(super) async fn bootstrap(
    config: &Config,
    listeners: &Listeners,
    random: &Random,
) -> Result<Bootstrapped, StartError> {
    let data_dir = &config.disk.data_dir;
    let dialer = Dialer::new(config);
    let unusable = |error: std::io::Error| StartError::Directory {
        path: data_dir.clone(),
        reason: error.to_string(),
    };
    Box::pin(take_over(config, listeners, &dialer)).await?;
    let directories = data::Directories::prepare(config).await?;
    let new = directories.as_ref().is_none_or(|directories| directories.new);
    let repair = match directories {
        Some(_) => rejoin::requested(data_dir).map_err(unusable)?,
        None => None,
    };
    let mut member = config.member.clone();
    let discovery = config.cluster.discovery.as_ref();
    let force_new = config.cluster.force_new_cluster;
    let ids = match &config.cluster.desired_members_file {
        _ if !new => derive(&member),
        Some(_) if force_new => return Err(refused(managed::NO_SURVIVOR.to_owned())),
        Some(path) => managed::identify(config, path, listeners, ids::added_id(random)).await,
        None => identify(&mut member, discovery, &dialer, repair.as_deref(), random).await?,
    };
    let data::Data { engine, wal, ids, database } =
        data::open(config, directories, ids, random.salt()).await?;
    let kept = raft::describe(engine.applied().1)?.members;
    if !new && kept.is_empty() && wal.state().last.is_none() {
        // The first start ended before it had written who the members are.
        discover(&mut member, discovery).await.map_err(refused)?;
    } else if !new && let Some(flag) = member.discovery {
        tracing::warn!("--{flag} changes nothing: the member has its data already");
    }
    let members = first_members(&member, ids, kept, &config.cluster);
    let reader = engine.reader();
    // Unlike the snapshot of a running cluster, etcd's data come without the members' names.
    let taken_over = engine
        .installed()
        .filter(|entry| *entry > NewCluster::RESTORED.index && reader.view().members().is_empty());
    let start = history::Start {
        disk: database,
        reader: reader.clone(),
        has_log: wal.state().last.is_some(),
        is_taken_over: taken_over.is_some(),
        members: members.len(),
        force_new_cluster: force_new,
        random: u64::from_be_bytes(random.secret()),
    };
    let mut history = open_history(start).await.inspect_err(|_| wal.close())?;
    history.process = Some(u64::from_be_bytes(random.secret()));
    let peers = PeerClient::new(ids, config.raft.election_timeout, dialer.with_history(history));

    let mut check = if repair.is_some() { PendingCheck::Repaired } else { PendingCheck::None };
    let is_due = !new && repair.is_none() && config.gates.enabled(Gate::InitialCorruptCheck);
    if is_due && taken_over.is_some() && wal.state().last.is_none() {
        // The check reads all data, and the clients of etcd are waiting.
        check = PendingCheck::Initial;
    } else if is_due {
        let others = members.iter().filter(|(id, _)| **id != ids.member.0 && !force_new);
        let others: Vec<_> =
            others.map(|(id, peer)| PeerAddress { id: *id, urls: peer.urls.clone() }).collect();
        match corruption::initial_check(ids.member.0, &reader, &peers, &others).await {
            Ok(true) => {}
            Ok(false) => check = PendingCheck::Initial,
            Err(reason) => {
                wal.close();
                return Err(Fault::Damaged(reason).into());
            }
        }
    }
    Ok(Bootstrapped { engine, wal, ids, peers, members, taken_over, check })
}

async fn open_history(start: history::Start) -> Result<History, StartError> {
    let opened = tokio::task::spawn_blocking(|| start.open());
    let history = opened.await.expect("opening does not panic")?;
    let is_fenced = history.record.borrow().fenced;
    if is_fenced { Err(refused(fence::fenced())) } else { Ok(history) }
}

/// Determines the ids of a member without data. `repair` are the peer URLs from its old data.
async fn identify(
    member: &mut MemberConfig,
    discovery: Option<&Discovery>,
    dialer: &Dialer,
    repair: Option<&[String]>,
    random: &Random,
) -> Result<Ids, StartError> {
    if repair.is_none_or(<[String]>::is_empty) {
        discover(member, discovery).await.map_err(refused)?;
    }
    let ids = match repair {
        Some(known) => replace(member, dialer, parse(known), ids::added_id(random)).await,
        None if member.existing && discovery.is_none() && join::other_urls(member).is_empty() => {
            return Err(StartError::Joining);
        }
        None => join::identify(member, dialer, derive(member)).await,
    };
    ids.map_err(refused)
}

/// The member's ids as an initial member of `--initial-cluster`.
fn derive(member: &MemberConfig) -> Ids {
    let own = member.initial_cluster.get(&member.name).unwrap_or(&member.advertise_peer_urls);
    ids::derive(&member.initial_cluster, own, &member.cluster_token)
}

/// The stored membership. The flags are used only if there is none, and only for an initial member.
fn first_members(
    member: &MemberConfig,
    ids: Ids,
    kept: Vec<raft::ClusterMember>,
    cluster: &ClusterConfig,
) -> BTreeMap<u64, Peer> {
    let mut members: BTreeMap<_, _> =
        kept.into_iter().map(|member| (member.id, member.urls)).collect();
    if members.is_empty() && derive(member) == ids && !(member.existing && member.has_others()) {
        members = ids::founders(&member.initial_cluster, &member.cluster_token);
    }
    let founds_alone = cluster.desired_members_file.is_some()
        && members.is_empty()
        && ids == managed::founder_ids(ids.member);
    if cluster.force_new_cluster || founds_alone {
        let own = member.advertise_peer_urls.iter().map(Url::to_string);
        members.entry(ids.member.0).or_insert_with(|| own.collect());
    }
    members.into_iter().map(|(id, urls)| (id, Peer { urls, joins: false })).collect()
}
