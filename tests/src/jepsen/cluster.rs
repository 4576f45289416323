//! What can be done to the members of a cluster, be they processes ([`super::members`]) or simulated.

use super::delay::Delays;
use super::network::Loss;

/// Milliseconds between heartbeats, and without one until an election: etcd's defaults.
const HEARTBEAT_MS: u64 = 100;
/// See [`HEARTBEAT_MS`].
pub const ELECTION_MS: u64 = 1000;

/// Members, numbered from 1, with their network, disks and clocks.
pub trait Cluster: Send + Sync {
    /// How many there are.
    fn count(&self) -> usize;
    /// Where clients reach a member.
    fn url(&self, member: usize) -> String;
    /// Where other members do.
    fn peer_url(&self, member: usize) -> String;
    /// Those that `--initial-cluster` names: at first, all.
    fn listed(&self) -> Vec<usize>;
    /// Names others there, for the members that start from now on.
    fn set_listed(&self, members: &[usize]);

    /// Starts a member, if it is down.
    fn launch(&self, member: usize);
    /// Ends a member as a crash would.
    fn kill(&self, member: usize);
    /// Asks a member to end, as SIGTERM does.
    fn terminate(&self, member: usize);
    /// Freezes a member, or lets it go on.
    fn pause(&self, member: usize, paused: bool);
    /// Members that have ended since the last call without being killed, and why, unless they were
    /// asked to. They stay down.
    fn ended(&self) -> Vec<(usize, Option<String>)>;

    /// Takes away all that a member which is down has written.
    fn wipe(&self, member: usize);
    /// Takes away what it has not synced.
    fn lose_power(&self, member: usize);
    /// Lets a member's disk hang, or go on.
    fn stall(&self, member: usize, stalled: bool);
    /// The same for the disk of its log alone.
    fn stall_log(&self, member: usize, stalled: bool);
    /// The same for the disk of its database alone. Its apply stalls once its memtables are full.
    fn stall_database(&self, member: usize, stalled: bool);
    /// The size of a value of which some dozens fill a member's memtables.
    fn ballast_bytes(&self) -> usize;
    /// Makes writes to a member's disk fail, or succeed again.
    fn fill(&self, member: usize, full: bool);
    /// Makes a member's clock so many seconds fast, or slow.
    fn set_clock(&self, member: usize, seconds: i64);

    /// Loses packets on links, each named by where it comes from and where it goes.
    fn lose(&self, links: &[(usize, usize)], loss: Loss);
    /// Loses none any more.
    fn reconnect(&self);
    /// The delays of the connections between members; none where they cannot be delayed.
    fn delays(&self) -> Option<&Delays> {
        None
    }

    /// The flags that tell a member who it is. One that has no data and is no founder joins the others.
    fn flags(&self, member: usize, is_founder: bool) -> Vec<String> {
        let all = self.listed().into_iter().map(|n| format!("n{n}={}", self.peer_url(n)));
        vec![
            format!("--name=n{member}"),
            format!("--initial-cluster={}", all.collect::<Vec<_>>().join(",")),
            format!("--initial-cluster-state={}", if is_founder { "new" } else { "existing" }),
            format!("--initial-advertise-peer-urls={}", self.peer_url(member)),
            format!("--advertise-client-urls={}", self.url(member)),
            format!("--heartbeat-interval={HEARTBEAT_MS}"),
            format!("--election-timeout={ELECTION_MS}"),
        ]
    }
}
