//! The kernel's notifications about links, addresses, routes, forwarding and packet filters.
//!
//! A notification only says that it is time to look again. Those that pods and peers cause by coming
//! and going are skipped, and so are those about set elements and the tables of Services and policies.

use std::io;

use nftables::netlink::{find, text};
use nftables::{Change, Listener};

use crate::{link, mesh};

/// The multicast groups of links (1), IPv4 addresses (5), routes (7) and settings (24), as bits.
const ROUTE_GROUPS: u32 = 1 | (1 << 4) | (1 << 6) | (1 << 23);
const NEIGHBOUR_GROUP: u32 = 1 << 2;

const NEW_LINK: u16 = 16;
const DEL_LINK: u16 = 17;
const LINK_HEADER_BYTES: usize = 16;
const LINK_NAME: u16 = 3;
const NEW_SETTING: u16 = 80;
const DEL_SETTING: u16 = 81;
const SETTING_HEADER_BYTES: usize = 4;
const SETTING_RP_FILTER: u16 = 3;
/// The prefixes of the tables of Services and of policies.
const PROXY_TABLES: [&str; 2] = ["orchestrator", "policy-orchestrator"];

/// Listens in the network namespace of the thread that opened it.
pub(crate) struct Monitor {
    routes: Listener,
    /// None in a kernel without netfilter's netlink.
    filters: Option<Listener>,
}

impl Monitor {
    pub(crate) fn open() -> io::Result<Self> {
        Self::of(ROUTE_GROUPS)
    }

    /// Also hears of neighbours and forwarding entries.
    pub(crate) fn with_neighbours() -> io::Result<Self> {
        Self::of(ROUTE_GROUPS | NEIGHBOUR_GROUP)
    }

    fn of(route_groups: u32) -> io::Result<Self> {
        Ok(Self { routes: Listener::routes(route_groups)?, filters: Listener::tables().ok() })
    }

    /// Returns after a change that may concern the bridge or the firewall. Cancel safe.
    pub(crate) async fn changed(&mut self) -> io::Result<()> {
        self.next(concerns_host, concerns_firewall).await
    }

    /// Returns after a notification that matters. Cancel safe.
    pub(crate) async fn next(
        &mut self,
        of_routes: impl Fn(u16, &[u8]) -> bool,
        of_filters: impl Fn(Change<'_>) -> bool,
    ) -> io::Result<()> {
        let Self { routes, filters } = self;
        let filters = async {
            match filters {
                Some(filters) => filters.wait(|message| of_filters(Change(message))).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = routes.wait(|message| of_routes(message.kind, message.body)) => changed.map(drop),
            changed = filters => changed.map(drop),
        }
    }
}

fn concerns_firewall(change: Change<'_>) -> bool {
    change.changes_rules() && !PROXY_TABLES.iter().any(|prefix| change.table().starts_with(prefix))
}

fn concerns_host(kind: u16, body: &[u8]) -> bool {
    let after = |header: usize| body.get(header..).unwrap_or_default();
    match kind {
        NEW_LINK | DEL_LINK => !link::is_host_link(&text(after(LINK_HEADER_BYTES), LINK_NAME)),
        // A new link announces all its settings; a change of forwarding announces only that.
        NEW_SETTING => find(after(SETTING_HEADER_BYTES), SETTING_RP_FILTER).is_none(),
        DEL_SETTING => false,
        _ => !mesh::is_peer_route(kind, body),
    }
}
