//! Closes a link without failing a call. Both ends first stop making calls on it: a proposal whose
//! link breaks has an unknown outcome.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::sleep;

use super::caller::Link;
use super::connection::hello;
use super::frames::Flush;
use super::{LinkId, Links};
use crate::rpc::Member;
use crate::tasks::Drains;
use proto::peer::{Hello, frame::Body};

/// The header of a hello that announces the end of its link.
const DRAINING: &str = "store-link-draining";

/// Returns when the link is to be closed.
pub(super) async fn drained(
    member: &Member,
    id: LinkId,
    link: &Link,
    mut drains: watch::Receiver<Drains>,
) -> io::Error {
    // The member keeps the sender.
    let _ = drains.changed().await;
    // The gRPC connections, which take over, are replaced first.
    sleep(member.election_timeout).await;
    member.links.withdraw(link);
    let mut last = hello(member, id.peer, id.lane, 0);
    if let Body::Hello(hello) = &mut last {
        hello.headers.insert(DRAINING.to_owned(), "1".to_owned());
    }
    link.writer.send(0, last, Flush::Now);
    sleep(2 * member.election_timeout).await;
    io::Error::other("the certificates have changed")
}

pub(super) fn is_announced(hello: &Hello) -> bool {
    hello.headers.contains_key(DRAINING)
}

impl Links {
    /// Keeps new calls off a link.
    pub(super) fn withdraw(&self, link: &Link) {
        self.0.send_modify(|links| links.retain(|_, open| !std::ptr::eq(Arc::as_ptr(open), link)));
    }
}
