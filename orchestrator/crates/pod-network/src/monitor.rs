//! The kernel's notifications about links, addresses, routes, forwarding and packet filters.
//!
//! A notification only says that it is time to look again. Those that pods and peers cause by coming
//! and going are skipped, and so are those about set elements and the tables of Services and policies.

use std::io;

use nix::errno::Errno;
use rtnetlink::sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, SocketAddr, TokioSocket};

use crate::netlink::{find, messages, text};
use crate::{link, mesh, nftables};

/// The multicast groups of links (1), IPv4 addresses (5), routes (7) and settings (24), as bits.
const ROUTE_GROUPS: u32 = 1 | (1 << 4) | (1 << 6) | (1 << 23);
const NEIGHBOUR_GROUP: u32 = 1 << 2;
const NFTABLES_GROUP: u32 = 1 << 6;

const NEW_LINK: u16 = 16;
const DEL_LINK: u16 = 17;
const LINK_HEADER_BYTES: usize = 16;
const LINK_NAME: u16 = 3;
const NEW_SETTING: u16 = 80;
const DEL_SETTING: u16 = 81;
const SETTING_HEADER_BYTES: usize = 4;
const SETTING_RP_FILTER: u16 = 3;
const NFTABLES_HEADER_BYTES: usize = 4;
/// The prefixes of the tables of Services and of policies.
const PROXY_TABLES: [&str; 2] = ["orchestrator", "policy-orchestrator"];

/// Listens in the network namespace of the thread that opened it.
pub(crate) struct Monitor {
    routes: TokioSocket,
    /// None in a kernel without netfilter's netlink.
    filters: Option<TokioSocket>,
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
        let listen = |protocol, groups| {
            let mut socket = TokioSocket::new(protocol)?;
            socket.socket_mut().bind(&SocketAddr::new(0, groups))?;
            io::Result::Ok(socket)
        };
        let filters = listen(NETLINK_NETFILTER, NFTABLES_GROUP).ok();
        Ok(Self { routes: listen(NETLINK_ROUTE, route_groups)?, filters })
    }

    /// Returns after a change that may concern the bridge or the firewall. Cancel safe.
    pub(crate) async fn changed(&mut self) -> io::Result<()> {
        self.next(concerns_host, concerns_firewall).await
    }

    /// Returns after a notification that matters, by its type and body. Cancel safe.
    pub(crate) async fn next(
        &mut self,
        of_routes: impl Fn(u16, &[u8]) -> bool,
        of_filters: impl Fn(u16, &[u8]) -> bool,
    ) -> io::Result<()> {
        let Self { routes, filters } = self;
        let filters = async {
            match filters {
                Some(socket) => next(socket, of_filters).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = next(routes, of_routes) => changed,
            changed = filters => changed,
        }
    }
}

async fn next(socket: &mut TokioSocket, matters: impl Fn(u16, &[u8]) -> bool) -> io::Result<()> {
    loop {
        match socket.recv_from_full().await {
            Ok((datagram, _)) if messages(&datagram).any(|(kind, body)| matters(kind, body)) => {
                return Ok(());
            }
            Ok(_) => {}
            // Notifications were lost.
            Err(error) if error.raw_os_error() == Some(Errno::ENOBUFS as i32) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

fn concerns_firewall(kind: u16, body: &[u8]) -> bool {
    let table =
        || text(body.get(NFTABLES_HEADER_BYTES..).unwrap_or_default(), nftables::TABLE_NAME);
    nftables::changes_rules(kind) && !PROXY_TABLES.iter().any(|prefix| table().starts_with(prefix))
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
