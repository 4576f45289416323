//! Links: framed connections between two members that the Raft thread reads and writes itself
//! (`proto/peer/link.proto`).
//!
//! A gRPC message passes two threads and an HTTP/2 stack on each member. A frame on a link costs one
//! system call at each end, shared with all frames of the same turn.
//!
//! - A member dials a peer that has reported protocol 3 and to which it has no link. Until there is
//!   one, and where a proxy passes only HTTP, Raft's messages use gRPC ([`super::Transport`]).
//! - Both ends make calls on a link, so Raft works as long as either member can connect to the other.
//! - [`connection`]: handshake and keepalive; [`frames`]: the bytes; [`caller`] and [`callee`]: the
//!   two sides of a call.

mod connection;
mod frames;
mod caller;
mod callee;
mod drain;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use proto::peer::Lane;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub(super) use self::caller::Link;
use self::connection::Connection;
pub(crate) use self::connection::PeerStream;
use crate::raft::PeerAddress;
use crate::rpc::Member;

/// The version of the peer protocol that has links.
const PROTOCOL: u64 = 3;

/// The first byte on a link.
pub(crate) const FIRST_BYTE: u8 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LinkId {
    peer: u64,
    lane: Lane,
    /// The member that has connected. If both have, both use the link of the lower id.
    dialer: u64,
}

/// The open links of a member. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Links(watch::Sender<BTreeMap<LinkId, Arc<Link>>>);

impl Links {
    pub(super) fn get(&self, peer: u64, lane: Lane) -> Option<Arc<Link>> {
        let id = |dialer| LinkId { peer, lane, dialer };
        self.0.borrow().range(id(0)..=id(u64::MAX)).next().map(|(_, link)| Arc::clone(link))
    }

    /// Waits until there is a link.
    pub(super) async fn opened(self, peer: u64, lane: Lane) {
        let mut changes = self.0.subscribe();
        while self.get(peer, lane).is_none() && changes.changed().await.is_ok() {}
    }

    /// Adds a link until the guard is dropped. A member dials again only after it has lost a link,
    /// so an older one with this id is dead.
    fn insert(self, id: LinkId, link: &Arc<Link>) -> Open {
        self.0.send_modify(|links| {
            links.insert(id, Arc::clone(link)).inspect(|older| older.close());
        });
        Open { links: self, link: Arc::clone(link) }
    }
}

/// Closes a link when it is dropped.
struct Open {
    links: Links,
    link: Arc<Link>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.links.withdraw(&self.link);
        self.link.close();
    }
}

/// Keeps opening the links that are missing. Runs until dropped.
pub(crate) async fn maintain(member: Arc<Member>) {
    loop {
        sleep(member.election_timeout / 2).await;
        join_all(member.others().iter().map(|other| dial(&member, other))).await;
    }
}

/// Opens the missing links to a peer, if it answers probes.
async fn dial(member: &Arc<Member>, to: &PeerAddress) {
    let stats = member.peers.stats(to);
    let common = member.cluster.versions.negotiate([stats.versions()].into_iter());
    if common.newest < PROTOCOL || !stats.active.load(Relaxed) {
        return;
    }
    let lanes = [Lane::Control, Lane::Entries].into_iter();
    let missing = lanes.filter(|lane| member.links.get(to.id, *lane).is_none());
    join_all(missing.map(async |lane| {
        let handshake = async {
            let stream = member.peers.dial(to).await?;
            Connection::handshake(Arc::clone(member), stream, Some((to.id, lane))).await
        };
        drop(open(member, Box::pin(handshake)).await.map(Connection::spawn));
    }))
    .await;
}

/// Serves a connection that begins with [`FIRST_BYTE`], and returns when it is closed. Dropping the
/// future leaves an open link open: it ends with Raft.
pub(crate) async fn accept(member: &Arc<Member>, stream: PeerStream) {
    if member.cluster.versions.newest < PROTOCOL {
        return;
    }
    let handshake = Connection::handshake(Arc::clone(member), stream, None);
    if let Some(connection) = open(member, Box::pin(handshake)).await {
        drop(connection.spawn().await);
    }
}

/// A failure is no news to operators: gRPC calls report it, or work.
async fn open(
    member: &Member,
    handshake: impl Future<Output = std::io::Result<Connection>>,
) -> Option<Connection> {
    let opened = timeout(2 * member.election_timeout, handshake).await;
    let opened = opened.unwrap_or_else(|elapsed| Err(elapsed.into()));
    opened.inspect_err(|error| tracing::debug!(%error, "a link could not be opened")).ok()
}
