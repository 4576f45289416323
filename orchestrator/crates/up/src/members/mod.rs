//! The masters' members of the embedded store: how they join, move and leave.
//!
//! ```text
//! a new master                          a master of the cluster, at /orchestrator/v1/members
//!   POST name, peer URL  ───────────▶   opens its peer port if it was alone; adds a learner
//!   starts its member    ◀── Raft ───   the leader sends the data
//!   PUT id, peer URL     ───────────▶   promotes the learner once it has caught up
//! ```
//!
//! The store takes one learner at a time, so simultaneous joins queue. Both requests can be repeated
//! after a crash at any point. The same PUT tells the cluster of a master's new address.
//!
//! | file | job |
//! |---|---|
//! | `roster` | *pure*: the list of members, and what may be done with it |
//! | `standing` | what this machine remembers of its member |
//! | `peer_port` | the port for Raft, which a cluster of one does not open |
//! | `service`, `masters` | the path above, and its client |
//! | `startup` | from the data directory to a member with a vote and a quorum |
//! | `keeper` | while it runs: removes stale learners, notices that the cluster was restored |
//! | `remote` | the same for a master with `--store-endpoints`, which has no member |
//! | `commands`, `drain` | `orchestrator node` |

mod roster;
mod standing;
mod peer_port;
mod service;
mod masters;
mod startup;
mod keeper;
mod remote;
mod commands;
mod drain;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;

pub use self::commands::{Command, Remove, run};
pub(crate) use self::masters::Masters;
use self::peer_port::PeerPort;
use self::roster::{Member, Roster};
pub(crate) use self::service::Service;
pub(crate) use self::standing::{Remembered, Standing};
pub(crate) use self::startup::{Rejoin, Waiting};
use crate::config::{Config, StoreConfig};
use crate::pod_flags::duration;
use store_client::{Store, StoreError};

const PEER_PORT: u16 = 2380;
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a member may take to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Flags of a master's member of the embedded store.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct MemberOptions {
    /// Port on which the masters' stores reach each other; it is opened when a second master joins
    #[arg(long, value_name = "PORT", default_value_t = PEER_PORT,
        value_parser = clap::value_parser!(u16).range(1..))]
    pub store_peer_port: u16,
    /// How long a joining master may be out of reach before its place goes to the next
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub store_join_timeout: Duration,
}

impl Default for MemberOptions {
    fn default() -> Self {
        Self { store_peer_port: PEER_PORT, store_join_timeout: JOIN_TIMEOUT }
    }
}

/// This machine's member, for one run of the parts.
#[derive(Debug)]
pub(crate) struct LocalMember {
    name: String,
    /// Whether the store runs in this process.
    is_embedded: bool,
    /// Whether it began this run without a vote.
    is_new: AtomicBool,
    peer_port: Arc<PeerPort>,
    data_dir: PathBuf,
    api_port: u16,
    join_timeout: Duration,
    masters: Masters,
    pub(crate) firewall: Option<crate::network::StoreFirewall>,
}

impl LocalMember {
    /// `node_ip` is the machine's address; `None` while it has none that others can reach.
    pub(crate) fn new(config: &Config, options: &MemberOptions, node_ip: Option<IpAddr>) -> Self {
        let listen = SocketAddr::new(config.api.ip(), options.store_peer_port);
        let advertise = Some(listen.ip()).filter(|ip| !ip.is_unspecified()).or(node_ip);
        Self {
            name: config.node_name.clone(),
            is_embedded: matches!(config.store, StoreConfig::Embedded(_)),
            is_new: AtomicBool::new(false),
            peer_port: Arc::new(PeerPort::new(listen, advertise)),
            data_dir: config.data_dir.clone(),
            api_port: config.api.port(),
            join_timeout: options.store_join_timeout,
            masters: Masters::of(&config.data_dir),
            firewall: None,
        }
    }

    /// Lets the masters at these `IP:PORT`s through the host's firewall.
    async fn admit(&self, masters: &[String]) {
        if let Some(firewall) = &self.firewall {
            firewall.admit(masters).await;
        }
    }

    /// Whether the store depends on other machines, so that it may be out of reach for a while.
    pub(crate) fn has_others(&self) -> bool {
        !self.is_embedded || self.peer_port.is_open()
    }
}

/// Reads the members. Unless `linearizable`, it is the view of the member that answers.
async fn read_roster(store: &Store, linearizable: bool) -> Result<Roster, StoreError> {
    let members = store.member_list(linearizable).await?.into_iter().map(|member| Member {
        id: member.id,
        name: member.name,
        peer_url: member.peer_ur_ls.into_iter().next().unwrap_or_default(),
        is_learner: member.is_learner,
    });
    let status = store.status().await?;
    let header = status.header.unwrap_or_default();
    Ok(Roster {
        cluster_id: header.cluster_id,
        revision: header.revision,
        own_id: header.member_id,
        leader_id: status.leader,
        members: members.collect(),
    })
}

/// Whether a member's peer port takes connections.
async fn is_reachable(member: &Member) -> bool {
    let Some(address) = member.address() else { return false };
    matches!(tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// The ids of the other members whose peer ports take no connections.
async fn unreachable(roster: &Roster) -> Vec<u64> {
    let probes = roster.others().map(async |it| (!is_reachable(it).await).then_some(it.id));
    join_all(probes).await.into_iter().flatten().collect()
}
