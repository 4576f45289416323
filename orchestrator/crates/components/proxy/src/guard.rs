//! Detects when another program deletes our table or its rules, as `nft flush ruleset` does, and
//! with it a restart of the nftables service on most distributions; or when it deletes our route.
//!
//! The kernel multicasts every change of every table. Most notifications are about our own writes
//! and are skipped.

use std::io;
use std::time::Duration;

use linux::nftables::netlink::Message;
use linux::nftables::{Change, Listener, Notified, Socket};

use super::Families;
use super::routes::LOOPBACK_INDEX;
use api::IpFamily;

/// The groups of links and of routes, and the two messages of theirs that matter here.
const LINK_GROUP: u32 = 1;
const IPV4_ROUTE_GROUP: u32 = 1 << (7 - 1);
const IPV6_ROUTE_GROUP: u32 = 1 << (11 - 1);
const NEW_LINK: u16 = 16;
const DEL_ROUTE: u16 = 25;
const SETTLE: Duration = Duration::from_millis(20);

/// Listens for changes in the network namespace of the thread that opened it.
pub(super) struct TableMonitor {
    listener: Listener,
    table: String,
}

impl TableMonitor {
    /// Listens from now on. Must be called inside a runtime.
    pub(super) fn open(table: &str) -> io::Result<Self> {
        Ok(Self { listener: Listener::tables()?, table: table.to_owned() })
    }

    /// Resolves when another socket than `own` may have deleted from our table. If that was seen, a
    /// table that exists all the same is a saved copy, or has lost rules. Cancel safe.
    pub(super) async fn removed(&mut self, own: Option<&Socket>) -> io::Result<Notified> {
        let own = own.and_then(Socket::port);
        let matters = |message: Message<'_>| {
            let change = Change(message);
            change.deletes_rules() && Some(message.port) != own && change.table() == self.table
        };
        self.listener.wait(matters).await
    }

    /// Discards the notifications of the next moment, which the caller's rewrite will cover: a
    /// deleted table causes one for each of its rules.
    pub(super) async fn settle(&mut self) {
        let _ =
            tokio::time::timeout(SETTLE, async { while self.removed(None).await.is_ok() {} }).await;
    }
}

/// The same for the routes of the Service ranges.
pub(super) struct RouteMonitor(Listener);

impl RouteMonitor {
    pub(super) fn open(families: Families) -> io::Result<Self> {
        let groups = families.iter().fold(LINK_GROUP, |groups, family| match family {
            IpFamily::V4 => groups | IPV4_ROUTE_GROUP,
            IpFamily::V6 => groups | IPV6_ROUTE_GROUP,
        });
        Listener::routes(groups).map(Self)
    }

    /// Resolves when a route was deleted, or the loopback device has changed: a link that goes down
    /// loses its routes without a notification.
    pub(super) async fn removed(&mut self) -> io::Result<()> {
        let matters = |message: Message<'_>| match message.kind {
            DEL_ROUTE => true,
            NEW_LINK => message.body.get(4..8) == Some(&LOOPBACK_INDEX.to_ne_bytes()[..]),
            _ => false,
        };
        self.0.wait(matters).await.map(drop)
    }
}
