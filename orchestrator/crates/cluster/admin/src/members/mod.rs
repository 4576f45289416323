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
//! | `firewall` | admits the other masters to the peer port |
//! | `peer_port` | the port for Raft, which a cluster of one does not open |
//! | `service`, `masters` | the path above, and its client |
//! | `startup` | from the data directory to a member with a vote and a quorum |
//! | `search` | finds masters whose addresses have changed, without a quorum |
//! | `monitor` | while it runs: removes stale learners, notices that the cluster was restored |
//! | `remote` | the same for a master with `--store-endpoints`, which has no member |
//! | `duplicate` | refuses the clone of a running master |
//! | `commands`, `retire` | `orchestrator node` |
//! | `token` | `orchestrator token` |
//! | `certificate/` | `orchestrator certificate` |

mod roster;
mod firewall;
mod peer_port;
mod service;
mod masters;
mod startup;
mod search;
mod monitor;
mod remote;
mod duplicate;
mod commands;
mod retire;
pub mod token;
pub mod certificate;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;

use self::firewall::StoreFirewall;
use self::peer_port::PeerPort;
use self::roster::{Member, Roster};
use api::IpFamily;
use flags::config::Config;
use host::footprint::Footprint;
use host::ranges::Ranges;
use store_client::{Store, StoreError};

pub use self::commands::{Command, Remove, run};
pub(crate) use self::masters::{Masters, admin_client};
pub use self::service::Service;
pub use self::startup::Rejoin;

/// How long a member may take to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// This machine's member, for one run of the components.
#[derive(Debug)]
pub struct LocalMember {
    name: String,
    /// Whether the store runs in this process.
    is_embedded: bool,
    /// Whether the member began this run without a vote.
    is_new: AtomicBool,
    peer_port: Arc<PeerPort>,
    data_dir: PathBuf,
    /// Where the API server listens.
    api_ip: IpAddr,
    api_port: u16,
    /// The family of the masters' addresses.
    family: IpFamily,
    join_timeout: Duration,
    masters: Masters,
    firewall: Option<StoreFirewall>,
}

impl LocalMember {
    /// `node_ip` is the machine's address; `None` while it has none that others can reach.
    pub fn new(
        config: &Config,
        footprint: &Footprint,
        ranges: Ranges,
        node_ip: Option<IpAddr>,
    ) -> Self {
        let flags = &config.flags.store.member;
        let listen = SocketAddr::new(ranges.listen_address(config.api.ip()), flags.store_peer_port);
        let advertise = if listen.ip().is_unspecified() { node_ip } else { Some(listen.ip()) };
        Self {
            name: config.node_name.clone(),
            is_embedded: config.has_embedded_store(),
            is_new: AtomicBool::new(false),
            peer_port: Arc::new(PeerPort::new(listen, advertise)),
            data_dir: config.data_dir.clone(),
            api_ip: config.api.ip(),
            api_port: config.api.port(),
            family: ranges.primary_family(),
            join_timeout: flags.store_join_timeout,
            masters: Masters::of(&config.data_dir).with_hint(config.flags.join.join.clone()),
            firewall: config.has_node().then(|| StoreFirewall::new(footprint, &config.flags)),
        }
    }

    /// Lets the masters at these `IP:PORT`s through the host's firewall.
    async fn admit(&self, masters: &[String]) {
        if let Some(firewall) = &self.firewall {
            firewall.admit(masters).await;
        }
    }

    /// Whether the store depends on other machines, so that it may be out of reach for a while.
    pub fn has_others(&self) -> bool {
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

/// The ids of the other members whose peer ports take no connections, or are now another member's.
async fn unreachable(roster: &Roster) -> Vec<u64> {
    let probes = Vec::from_iter(roster.others().map(is_reachable));
    let answers = join_all(probes).await.into_iter().zip(roster.others());
    let away = answers.filter(|(is_reached, member)| !is_reached || roster.is_displaced(member));
    away.map(|(_, member)| member.id).collect()
}
