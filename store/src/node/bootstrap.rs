//! Bootstrap: determines the member's ids from flags and directories, and opens and checks its
//! data.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use store_config::{ClusterConfig, Config, ConfigError, Discovery, Gate, MemberConfig, Url};
use store_engine::engine::Engine;
use store_engine::fault::Fault;
use store_engine::random::Random;
use store_engine::wal::Wal;
use store_etcd_files::NewCluster;
use store_raft::{self as raft, Peer, PeerAddress};
use store_server::ids::{self, Ids};
use store_server::listen::waiting::Waiting;
use store_server::rpc::{Dialer, History, PeerClient};
use store_tools::offline::rejoin;
use tokio::time::Instant;

use super::{Listeners, StartError, data, history, managed, takeover};
use crate::cluster::{corruption, discovery::discover, fence, join, repair, replace::replace};

/// A member that is ready to start Raft.
pub(super) struct Bootstrapped {
    pub(super) engine: Engine,
    pub(super) wal: Wal,
    pub(super) ids: Ids,
    pub(super) peers: PeerClient,
    /// The initial membership; empty for a member that gets it from the leader.
    pub(super) members: BTreeMap<u64, Peer>,
    pub(super) check: PendingCheck,
    /// The earliest time to stop for a repair: later, if this start has left the files damaged.
    pub(super) repair_at: Instant,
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

fn unusable(directory: &Path, error: &io::Error) -> StartError {
    StartError::Directory { path: directory.to_owned(), reason: error.to_string() }
}

fn parse(urls: &[String]) -> Vec<Url> {
    urls.iter().filter_map(|url| Url::parse(url).ok()).collect()
}

pub(super) async fn bootstrap(
    config: &Config,
    listeners: &Listeners,
    random: &Random,
) -> Result<Bootstrapped, StartError> {
    let data_dir = &config.disk.data_dir;
    let dialer = Dialer::new(config);
    Box::pin(takeover::replace_database(config, listeners, &dialer)).await?;
    let directories = data::Directories::prepare(config).await?;
    let new = directories.as_ref().is_none_or(|directories| directories.new);
    let rejoining = match directories {
        Some(_) => rejoin::requested(data_dir).map_err(|error| unusable(data_dir, &error))?,
        None => None,
    };
    let mut member = config.member.clone();
    let discovery = config.cluster.discovery.as_ref();
    let force_new = config.cluster.force_new_cluster;
    let ids = match &config.cluster.desired_members_file {
        _ if !new => derive(&member),
        Some(_) if force_new => return Err(refused(managed::NO_SURVIVOR.to_owned())),
        Some(path) => managed::identify(config, path, listeners, ids::added_id(random)).await,
        None => identify(&mut member, discovery, &dialer, rejoining.as_deref(), random).await?,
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
    let is_taken_over =
        takeover::is_imported(&engine) && engine.installed() > Some(NewCluster::RESTORED.index);
    let has_log = wal.state().last.is_some();
    let start = history::Start {
        disk: database,
        reader: reader.clone(),
        has_log,
        is_taken_over,
        members: members.len(),
        force_new_cluster: force_new,
        random: u64::from_be_bytes(random.secret()),
    };
    let mut history = open_history(start).await.inspect_err(|_| wal.close())?;
    history.process = Some(u64::from_be_bytes(random.secret()));
    let peers = PeerClient::new(ids, config.raft.election_timeout, dialer.with_history(history));
    let (engine, wal) = takeover::adopt_log(config, engine, wal).await?;

    let others = members.iter().filter(|(id, _)| **id != ids.member.0 && !force_new);
    let others: Vec<_> =
        others.map(|(id, peer)| PeerAddress { id: *id, urls: peer.urls.clone() }).collect();
    let (engine, wal) = Box::pin(repair_files(engine, wal, listeners, &peers, &others)).await?;
    let delay = if reader.needs_repair()? { repair::RETRY_DELAY } else { Duration::ZERO };
    let repair_at = Instant::now() + delay;

    let mut check = if rejoining.is_some() { PendingCheck::Repaired } else { PendingCheck::None };
    let is_due = !new && rejoining.is_none() && config.gates.enabled(Gate::InitialCorruptCheck);
    // The members of a cluster compare their data after every move; one that is alone, on request.
    let checks_move = is_taken_over && (!others.is_empty() || is_due && !has_log);
    if checks_move {
        // The check reads all data, so it runs once etcd's clients are served again.
        check = PendingCheck::Initial;
    } else if is_due {
        match corruption::initial_check(ids.member.0, &reader, &peers, &others).await {
            Ok(true) => {}
            Ok(false) => check = PendingCheck::Initial,
            Err(reason) => {
                wal.close();
                return Err(Fault::Damaged(reason).into());
            }
        }
    }
    Ok(Bootstrapped { engine, wal, ids, peers, members, check, repair_at })
}

/// Replaces damaged files by a snapshot of another member. If none sends one, the member goes on with
/// the files that it has, unless they are of no use.
async fn repair_files(
    mut engine: Engine,
    wal: Wal,
    listeners: &Listeners,
    peers: &PeerClient,
    others: &[PeerAddress],
) -> Result<(Engine, Wal), StartError> {
    let reader = engine.reader();
    let mut fetched = None;
    if !others.is_empty() && reader.needs_repair()? {
        reader.recall_damage();
        // Peers are refused at once meanwhile, so that they do not wait for a timeout.
        fetched = tokio::select! {
            fetched = repair::fetch(&reader, peers, others) => fetched,
            () = listeners.answer_waiting(Waiting::Busy) => None,
        };
    }

    let Some(snapshot) = fetched else {
        let Some(fault) = reader.fault().borrow().clone() else { return Ok((engine, wal)) };
        wal.close();
        return Err(fault.into());
    };
    let installed = tokio::task::spawn_blocking(move || {
        engine.install(snapshot)?;
        data::catch_up_vote(&engine, &wal)?;
        tracing::info!(entry = engine.installed(), "replaced this member's damaged files");
        Ok((engine, wal))
    });
    installed.await.expect("installing does not panic")
}

async fn open_history(start: history::Start) -> Result<History, StartError> {
    let opened = tokio::task::spawn_blocking(|| start.open());
    let history = opened.await.expect("opening does not panic")?;
    let is_fenced = history.record.borrow().fenced;
    if is_fenced { Err(refused(fence::fenced())) } else { Ok(history) }
}

/// Determines the ids of a member without data. `rejoining` has the peer URLs from its old data.
async fn identify(
    member: &mut MemberConfig,
    discovery: Option<&Discovery>,
    dialer: &Dialer,
    rejoining: Option<&[String]>,
    random: &Random,
) -> Result<Ids, StartError> {
    if rejoining.is_none_or(<[String]>::is_empty) {
        discover(member, discovery).await.map_err(refused)?;
    }
    let ids = match rejoining {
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
