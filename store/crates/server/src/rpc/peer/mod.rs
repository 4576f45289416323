//! The peer protocol, gRPC on the peer URLs: [`client`] calls the other members, [`service`] serves
//! them, [`convert`] translates between `proto/peer` and `raft::peers`. Raft's messages
//! ([`transport`]), and the calls that clients wait for, take a [`mod@link`] where there is one.
//!
//! As in etcd, the headers of every call name the cluster, the sender and the recipient. Addresses
//! get reused, so a message may reach the wrong member. That member must refuse it, or it could
//! vote in the wrong cluster. The headers also identify the sender's [`history`].

mod bootstrap;
mod client;
mod clock;
mod dial;
mod get;
mod history;
mod locate;
mod repair;
mod stats;
mod service;
mod convert;
pub mod link;
mod transport;

use http::HeaderMap;
use store_config::Versions;
use store_engine::logging;
use tonic::Status;

pub(crate) use bootstrap::{CONVERTED, WAITING};
pub use bootstrap::{ClusterInfo, MemberInfo, MoveState};
pub use client::PeerClient;
pub use clock::compare_clocks;
pub use dial::Dialer;
pub(super) use dial::{reason, secure};
pub use history::{History, HistoryRecord};
pub use repair::FetchedSnapshot;
pub(super) use service::PeerService;
pub(crate) use stats::{PeerStats, SnapshotStats};
pub use transport::Transport;

use self::link::Links;
use super::status::{self, PeerRefusal};
use crate::ids::Ids;

/// The largest message: the largest entry of a log, behind a megabyte of others.
pub(super) const MESSAGE_BYTES_MAX: usize = 40 << 20;

/// The oldest version of the protocol that the caller speaks. HTTP responses of a peer port carry
/// it too, which tells them from etcd's.
pub(crate) const PROTOCOL: &str = "store-peer-protocol";
/// The newest; absent if it is the same.
const PROTOCOL_NEWEST: &str = "store-peer-protocol-newest";
const CLUSTER: &str = "store-cluster-id";
const FROM: &str = "store-member-from";
const TO: &str = "store-member-to";

/// Marks a call as one from a member to another. A process without data has no `history`.
fn address(
    headers: &mut HeaderMap,
    versions: Versions,
    from: Ids,
    to: u64,
    history: Option<&History>,
) {
    let parts = [
        (PROTOCOL, versions.oldest),
        (PROTOCOL_NEWEST, versions.newest),
        (CLUSTER, from.cluster),
        (FROM, from.member.0),
        (TO, to),
    ];
    for (name, number) in parts {
        set_number(headers, name, number);
    }
    if let Some(history) = history {
        history.address(headers, to);
    }
}

fn set_number(headers: &mut HeaderMap, name: &'static str, number: u64) {
    headers.insert(name, format!("{number:x}").parse().expect("digits are ASCII"));
}

fn number(headers: &HeaderMap, name: &str) -> Option<u64> {
    u64::from_str_radix(headers.get(name)?.to_str().ok()?, 16).ok()
}

/// The member that a call comes from.
pub(super) fn sender(headers: &HeaderMap) -> Option<u64> {
    number(headers, FROM)
}

/// The only call that non-members may make.
const MEMBERS: &str = "/store.peer.Peer/Members";

/// Refuses a call that is not for this member, or comes from one that was removed, has another
/// history, or is linked to this member through another process.
pub(super) fn admit<B>(
    call: &http::Request<B>,
    me: Ids,
    versions: Versions,
    history: &History,
    links: &Links,
    is_removed: impl Fn(u64) -> bool,
) -> Result<(), Status> {
    let number = |name| number(call.headers(), name);
    let is_compatible = number(PROTOCOL).is_some_and(|oldest| {
        oldest <= versions.newest && versions.oldest <= number(PROTOCOL_NEWEST).unwrap_or(oldest)
    });
    let from = number(FROM).unwrap_or(0);
    let refusal = if !is_compatible {
        PeerRefusal::Version
    } else if call.uri().path() == MEMBERS {
        return Ok(());
    } else if number(CLUSTER) != Some(me.cluster) {
        PeerRefusal::Cluster
    } else if number(TO) != Some(me.member.0) {
        PeerRefusal::Member
    } else if history.is_foreign(call.headers(), from) && (history.is_forced || !is_removed(from)) {
        history.record_challenge(call.headers());
        if is_removed(from) { PeerRefusal::HistoryAndRemoved } else { PeerRefusal::History }
    } else if is_removed(from) {
        PeerRefusal::Removed
    } else if links.is_duplicate(from, number(history::PROCESS)) {
        PeerRefusal::Duplicate
    } else {
        history.record_sender(call.headers(), from);
        return Ok(());
    };
    let from = number(FROM).map(|from| format!("{from:x}"));
    logging::warn!(?refusal, from, "refused the call of another member");
    Err(status::peer(refusal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use store_engine::command::MemberId;

    #[test]
    fn only_calls_for_this_member_are_admitted() {
        let me = Ids { cluster: 0xfeed, member: MemberId(7) };
        let history = History::new(HistoryRecord::default(), None);
        let links = Links::default();
        let call = |from, to, path| {
            let mut call = http::Request::new(());
            *call.uri_mut() = http::Uri::from_static(path);
            address(call.headers_mut(), Versions::FIRST, from, to, None);
            admit(&call, me, Versions::CURRENT, &history, &links, |id| id == 5)
                .map_err(|status| status.message().to_owned())
        };
        let (other, vote) = (Ids { member: MemberId(8), ..me }, "/store.peer.Peer/Vote");
        assert_eq!(call(other, 7, vote), Ok(()));
        assert_eq!(call(other, 9, vote), Err("to field mismatch".to_owned()));
        let removed = Ids { member: MemberId(5), ..me };
        assert_eq!(call(removed, 7, vote), Err(status::REMOVED.to_owned()));
        let stranger = Ids { cluster: 1, ..other };
        assert_eq!(call(stranger, 7, vote), Err("cluster ID mismatch".to_owned()));
        assert_eq!(call(stranger, 9, MEMBERS), Ok(()), "it may want to join");
        let nobody =
            admit(&http::Request::new(()), me, Versions::CURRENT, &history, &links, |_| false);
        let nobody = nobody.map_err(|status| status.message().to_owned());
        assert_eq!(nobody, Err("incompatible version".to_owned()));
    }
}
