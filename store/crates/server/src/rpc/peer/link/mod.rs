//! Links: framed connections between two members that the Raft thread reads and writes itself
//! (`proto/peer/link.proto`).
//!
//! A gRPC message passes two threads and an HTTP/2 stack on each member. A frame on a link costs one
//! system call at each end, shared with all frames of the same turn.
//!
//! - A member dials a peer that has reported protocol 3 and to which it has no link. Until there is
//!   one, and where a proxy passes only HTTP, the calls use gRPC ([`super::Transport`]).
//! - Both ends make calls on a link, so clients are served as long as either member can connect to the
//!   other. Only snapshots, hashes and the probes for that very fault need a connection of the caller's.
//! - While there is a link to one process of a peer, any other process of that peer is refused. A dead
//!   process does not keep out the next: its links break, or are closed for their silence.
//! - [`connection`]: handshake and keepalive; [`frames`]: the bytes; [`caller`] and [`callee`]: the
//!   two sides of a call.

mod connection;
mod frames;
mod caller;
mod callee;
mod drain;
pub(super) mod unary;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use base::backoff::Backoff;
use futures_util::future::{BoxFuture, join_all};
use proto::peer::Lane;
use store_engine::logging;
use store_raft::PeerAddress;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub(super) use self::caller::Link;
use self::connection::Connection;
pub(crate) use self::connection::PeerStream;
use crate::rpc::Member;

/// The version of the peer protocol that has links.
const PROTOCOL: u64 = 3;
/// The version that has [`unary`] calls on them.
const UNARY_PROTOCOL: u64 = 4;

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
pub struct Links(watch::Sender<BTreeMap<LinkId, Arc<Link>>>);

impl Links {
    pub(super) fn get(&self, peer: u64, lane: Lane) -> Option<Arc<Link>> {
        let id = |dialer| LinkId { peer, lane, dialer };
        self.0.borrow().range(id(0)..=id(u64::MAX)).next().map(|(_, link)| Arc::clone(link))
    }

    /// The link that takes a member's [`unary`] calls.
    pub(super) fn for_unary_calls(&self, peer: u64) -> Option<Arc<Link>> {
        self.get(peer, Lane::Control).filter(|link| link.has_unary_calls)
    }

    /// Whether this is a link for entries beside the one that both members use.
    fn is_spare(&self, id: LinkId) -> bool {
        id.lane == Lane::Entries
            && self.0.borrow().range(LinkId { dialer: 0, ..id }..id).next().is_some()
    }

    /// Waits until there is a link.
    pub(super) async fn opened(self, peer: u64, lane: Lane) {
        let mut changes = self.0.subscribe();
        while self.get(peer, lane).is_none() && changes.changed().await.is_ok() {}
    }

    /// Whether there is a link to another process of this peer.
    pub(super) fn is_duplicate(&self, peer: u64, process: Option<u64>) -> bool {
        has_other_process(&self.0.borrow(), peer, process)
    }

    /// Adds a link until the guard is dropped. A member dials again only after it has lost a link,
    /// so an older one with this id is dead. `None` if another process of the peer has opened a link
    /// since the handshake.
    fn insert(self, id: LinkId, link: &Arc<Link>) -> Option<Open> {
        let is_inserted = self.0.send_if_modified(|links| {
            if has_other_process(links, id.peer, link.process) {
                return false;
            }
            links.insert(id, Arc::clone(link)).inspect(|older| older.close());
            true
        });
        if is_inserted { Some(Open { links: self, link: Arc::clone(link) }) } else { None }
    }
}

fn has_other_process(links: &BTreeMap<LinkId, Arc<Link>>, peer: u64, process: Option<u64>) -> bool {
    links.iter().any(|(id, link)| {
        id.peer == peer && link.process.zip(process).is_some_and(|(linked, new)| linked != new)
    })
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
///
/// Boxed and not inlined, so that the links are compiled here, optimised for speed.
#[inline(never)]
pub fn maintain(member: Arc<Member>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // Soon after the start: only a link tells at once that the leader was killed.
        let interval = member.election_timeout / 2;
        let mut backoff = Backoff::new(interval / 64, interval);
        loop {
            sleep(backoff.next_exact()).await;
            join_all(member.others().iter().map(|other| dial(&member, other))).await;
        }
    })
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

/// Runs a handshake with a time limit. A failure is logged only at `debug`: the gRPC calls either
/// report the same problem, or work.
async fn open(
    member: &Member,
    handshake: impl Future<Output = std::io::Result<Connection>>,
) -> Option<Connection> {
    let opened = timeout(2 * member.election_timeout, handshake).await;
    let opened = opened.unwrap_or_else(|elapsed| Err(elapsed.into()));
    opened.inspect_err(|error| logging::debug!(%error, "a link could not be opened")).ok()
}

#[cfg(test)]
mod tests {
    use super::super::{History, HistoryRecord, MEMBERS, address, admit};
    use super::*;
    use crate::ids::Ids;
    use crate::rpc::status::PeerRefusal;
    use store_config::Versions;
    use store_engine::command::MemberId;

    #[test]
    fn of_two_links_for_entries_that_of_the_higher_dialer_is_spare() {
        let links = Links::default();
        let id = |dialer| LinkId { peer: 8, lane: Lane::Entries, dialer };
        let [first, _second] =
            [7, 8].map(|dialer| links.clone().insert(id(dialer), &Arc::default()));
        assert!(!links.is_spare(id(7)) && links.is_spare(id(8)));
        drop(first);
        assert!(!links.is_spare(id(8)));
    }

    #[test]
    fn a_second_process_of_a_peer_is_refused_while_the_first_has_a_link() {
        let (links, me) = (Links::default(), Ids { cluster: 1, member: MemberId(7) });
        let history = || History::new(HistoryRecord::default(), None);
        let call = |peer, process, path| {
            let (from, mut theirs) = (Ids { member: MemberId(peer), ..me }, history());
            theirs.process = process;
            let mut call = http::Request::new(());
            *call.uri_mut() = http::Uri::from_static(path);
            address(call.headers_mut(), Versions::CURRENT, from, 7, Some(&theirs));
            admit(&call, me, Versions::CURRENT, &history(), &links, |_| false)
                .map_err(|status| PeerRefusal::of(&status))
        };
        let link = |process, lane| {
            let id = LinkId { peer: 8, lane, dialer: 8 };
            links.clone().insert(id, &Arc::new(Link::new(process, true)))
        };
        let (first, second, vote) = (Some(1), Some(2), "/store.peer.Peer/Vote");

        let held = link(first, Lane::Control).expect("there is no other");
        assert!(link(second, Lane::Control).is_none() && link(second, Lane::Entries).is_none());
        assert!(link(first, Lane::Entries).is_some());
        assert_eq!(call(8, second, vote), Err(Some(PeerRefusal::Duplicate)));
        assert_eq!(call(8, first, vote), Ok(()));
        assert_eq!(call(8, second, MEMBERS), Ok(()), "a clone looks for its original");
        assert_eq!(call(8, None, vote), Ok(()), "an older release");
        assert_eq!(call(9, second, vote), Ok(()), "another member");

        drop(held);
        assert_eq!(call(8, second, vote), Ok(()), "a restart");
        assert!(link(second, Lane::Control).is_some());
    }
}
