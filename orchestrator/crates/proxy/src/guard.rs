//! Detects when another program deletes our table or its rules, as `nft flush ruleset` does, and
//! with it a restart of the nftables service on most distributions; or when it deletes our route.
//!
//! The kernel multicasts every change of every table. Most notifications are about our own writes
//! and are skipped.

use std::io;
use std::time::Duration;

use nix::errno::Errno;
use rtnetlink::sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, SocketAddr, TokioSocket};

use super::message::{self, DEL_RULE, DEL_TABLE, TABLE_NAME};
use super::routes::LOOPBACK_INDEX;
use super::socket::Socket;

/// The multicast group of nf_tables' changes, as a bit.
const GROUP: u32 = 1 << (7 - 1);
/// The groups of links and of IPv4 routes, and the two messages of theirs that matter here.
const LINK_AND_ROUTE_GROUPS: u32 = 1 | (1 << (7 - 1));
const NEW_LINK: u16 = 16;
const DEL_ROUTE: u16 = 25;
const SETTLE: Duration = Duration::from_millis(20);

/// Listens for changes in the network namespace of the thread that opened it.
pub(super) struct TableMonitor {
    socket: TokioSocket,
    table: String,
}

impl TableMonitor {
    /// Listens from now on. Must be called inside a runtime.
    pub(super) fn open(table: &str) -> io::Result<Self> {
        Ok(Self { socket: listen(NETLINK_NETFILTER, GROUP)?, table: table.to_owned() })
    }

    /// Resolves when another socket than `own` may have deleted from our table. Cancel safe: every
    /// message read is examined.
    pub(super) async fn removed(&mut self, own: Option<&Socket>) -> io::Result<Removal> {
        let own = own.and_then(Socket::port);
        next(&mut self.socket, |datagram| names_removal(datagram, &self.table, own)).await
    }

    /// Discards the notifications of the next moment, which the caller's rewrite will cover: a
    /// deleted table causes one for each of its rules.
    pub(super) async fn settle(&mut self) {
        let _ =
            tokio::time::timeout(SETTLE, async { while self.removed(None).await.is_ok() {} }).await;
    }
}

/// How sure a monitor is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// A table that exists all the same is a saved copy, or has lost rules.
    Seen,
    /// Notifications were lost, and a deletion may have been among them.
    Possible,
}

/// The same for the route of the Service range.
pub(super) struct RouteMonitor(TokioSocket);

impl RouteMonitor {
    pub(super) fn open() -> io::Result<Self> {
        listen(NETLINK_ROUTE, LINK_AND_ROUTE_GROUPS).map(Self)
    }

    /// Resolves when a route was deleted, or the loopback device has changed: a link that goes down
    /// loses its routes without a notification.
    pub(super) async fn removed(&mut self) -> io::Result<()> {
        let is_loopback = |body: &[u8]| body.get(4..8) == Some(&LOOPBACK_INDEX.to_ne_bytes()[..]);
        let matters = |datagram: &[u8]| {
            message::messages(datagram).any(|received| {
                received.kind == DEL_ROUTE
                    || (received.kind == NEW_LINK && is_loopback(received.body))
            })
        };
        next(&mut self.0, matters).await.map(drop)
    }
}

fn listen(protocol: isize, groups: u32) -> io::Result<TokioSocket> {
    let mut socket = TokioSocket::new(protocol)?;
    socket.socket_mut().bind(&SocketAddr::new(0, groups))?;
    Ok(socket)
}

async fn next(socket: &mut TokioSocket, matters: impl Fn(&[u8]) -> bool) -> io::Result<Removal> {
    loop {
        match socket.recv_from_full().await {
            Ok((datagram, _)) if matters(&datagram) => return Ok(Removal::Seen),
            Ok(_) => {}
            Err(error) if error.raw_os_error() == Some(Errno::ENOBUFS as i32) => {
                return Ok(Removal::Possible);
            }
            Err(error) => return Err(error),
        }
    }
}

fn names_removal(datagram: &[u8], table: &str, own: Option<u32>) -> bool {
    message::messages(datagram).any(|received| {
        let mut attributes = message::attributes(received.body.get(4..).unwrap_or_default());
        [DEL_TABLE, DEL_RULE].map(message::kind).contains(&received.kind)
            && Some(received.port) != own
            && attributes.any(|(kind, value)| {
                kind == TABLE_NAME && value.strip_suffix(b"\0") == Some(table.as_bytes())
            })
    })
}
