//! The kernel's notifications about links, addresses, routes, forwarding and packet filters.
//!
//! A notification only says that it is time to look again. Those that pods and peers cause by coming
//! and going are skipped, and so are those about set elements and the tables of Services and policies.
//! So is the renewal of an address's lifetime, which the kernel announces as a new address: the holder
//! of the API's shared address renews it every second.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use linux::nftables::netlink::{Message, find, text};
use linux::nftables::{Change, Listener, Notified};
use parking_lot::Mutex;

use crate::{Families, link, mesh};
use object_model::{IpFamily, ip};

/// The multicast groups of links (1), IPv4 addresses (5), routes (7) and settings (24), as bits.
const ROUTE_GROUPS: u32 = 1 | (1 << 4) | (1 << 6) | (1 << 23);
/// The groups of IPv6 addresses (9), routes (11) and settings (25).
const IPV6_GROUPS: u32 = (1 << 8) | (1 << 10) | (1 << 24);
const NEIGHBOUR_GROUP: u32 = 1 << 2;

const NEW_LINK: u16 = 16;
const DEL_LINK: u16 = 17;
const LINK_HEADER_BYTES: usize = 16;
const LINK_NAME: u16 = 3;
const NEW_ADDRESS: u16 = 20;
const DEL_ADDRESS: u16 = 21;
const ADDRESS_HEADER_BYTES: usize = 8;
/// The only attribute with the address for IPv6, unless the address has a peer.
const ADDRESS: u16 = 1;
const ADDRESS_LOCAL: u16 = 2;
const NEW_SETTING: u16 = 80;
const DEL_SETTING: u16 = 81;
const SETTING_HEADER_BYTES: usize = 4;
const SETTING_LINK: u16 = 1;
const SETTING_FORWARDING: u16 = 2;
const SETTING_RP_FILTER: u16 = 3;
const SETTING_PROXY_NEIGHBOURS: u16 = 5;
const RP_FILTER_LOOSE: u32 = 2;
/// The index in a notification about `conf.all`.
pub(crate) const ALL_LINKS: u32 = u32::MAX;
/// The prefixes of the tables of Services and of policies.
const PROXY_TABLES: [&str; 2] = ["orchestrator", "policy-orchestrator"];

/// Listens in the network namespace of the thread that opened it.
pub(crate) struct Monitor {
    routes: Listener,
    /// None in a kernel without netfilter's netlink.
    filters: Option<Listener>,
    addresses: Mutex<Addresses>,
}

impl Monitor {
    pub(crate) fn open(families: Families) -> io::Result<Self> {
        Self::of(families, ROUTE_GROUPS)
    }

    /// Also hears of neighbours and forwarding entries.
    pub(crate) fn with_neighbours(families: Families) -> io::Result<Self> {
        Self::of(families, ROUTE_GROUPS | NEIGHBOUR_GROUP)
    }

    fn of(families: Families, route_groups: u32) -> io::Result<Self> {
        let ipv6_groups = if families.get(IpFamily::V6).is_some() { IPV6_GROUPS } else { 0 };
        let routes = Listener::routes(route_groups | ipv6_groups)?;
        let filters = Listener::tables().ok();
        Ok(Self { routes, filters, addresses: Mutex::default() })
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
        let Self { routes, filters, addresses } = self;
        let routes = async {
            let matters = |Message { kind, body, .. }: Message<'_>| {
                !addresses.lock().is_renewal(kind, body) && of_routes(kind, body)
            };
            if routes.wait(matters).await? == Notified::Lost {
                // A deletion may be among the lost.
                addresses.lock().0.clear();
            }
            Ok(())
        };
        let filters = async {
            match filters {
                Some(filters) => filters.wait(|message| of_filters(Change(message))).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = routes => changed,
            changed = filters => changed.map(drop),
        }
    }
}

/// The addresses that were announced and not deleted since: link, prefix length and address.
#[derive(Default)]
struct Addresses(BTreeSet<(u32, u8, IpAddr)>);

impl Addresses {
    /// Takes in a notification, and says whether it announces an address again.
    fn is_renewal(&mut self, kind: u16, body: &[u8]) -> bool {
        let address = || {
            let attributes = body.get(ADDRESS_HEADER_BYTES..)?;
            let local = find(attributes, ADDRESS_LOCAL).or_else(|| find(attributes, ADDRESS))?;
            Some((number(&body[4..8])?, body[1], ip::from_octets(local)?))
        };
        match kind {
            NEW_ADDRESS => address().is_some_and(|address| !self.0.insert(address)),
            DEL_ADDRESS => {
                if let Some(address) = address() {
                    self.0.remove(&address);
                }
                false
            }
            _ => false,
        }
    }
}

/// The link whose `rp_filter` was set to something other than loose, as by `sysctl --system`.
pub(crate) fn rp_filter_reset(kind: u16, body: &[u8]) -> Option<u32> {
    if kind != NEW_SETTING {
        return None;
    }

    let settings = body.get(SETTING_HEADER_BYTES..)?;
    let setting = |name| number(find(settings, name)?);
    let is_new_link = setting(SETTING_FORWARDING).is_some();
    let is_reset = !is_new_link && setting(SETTING_RP_FILTER)? != RP_FILTER_LOOSE;
    if is_reset { setting(SETTING_LINK) } else { None }
}

fn number(bytes: &[u8]) -> Option<u32> {
    bytes.try_into().ok().map(u32::from_ne_bytes)
}

fn concerns_firewall(change: Change<'_>) -> bool {
    change.changes_rules() && !PROXY_TABLES.iter().any(|prefix| change.table().starts_with(prefix))
}

fn concerns_host(kind: u16, body: &[u8]) -> bool {
    let after = |header: usize| body.get(header..).unwrap_or_default();
    match kind {
        NEW_LINK | DEL_LINK => !link::is_host_link(&text(after(LINK_HEADER_BYTES), LINK_NAME)),
        // A new link announces all its settings; a change announces only one.
        NEW_SETTING => {
            let has = |setting| find(after(SETTING_HEADER_BYTES), setting).is_some();
            if has(SETTING_RP_FILTER) {
                rp_filter_reset(kind, body).is_some()
            } else {
                !has(SETTING_PROXY_NEIGHBOURS)
            }
        }
        DEL_SETTING => false,
        _ => !mesh::is_peer_route(kind, body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(header: &[u8], attributes: &[(u16, u32)]) -> Vec<u8> {
        let mut body = header.to_vec();
        for (kind, value) in attributes {
            body.extend([8_u16.to_ne_bytes(), kind.to_ne_bytes()].concat());
            body.extend(value.to_ne_bytes());
        }
        body
    }

    #[test]
    fn an_address_is_new_once_until_it_is_deleted() {
        let mut addresses = Addresses::default();
        let mut is_renewal = |kind, link: u32, address| {
            let header = [[2, 32, 0, 0], link.to_ne_bytes()].concat();
            addresses.is_renewal(kind, &body(&header, &[(ADDRESS_LOCAL, address)]))
        };
        assert!(!is_renewal(NEW_ADDRESS, 2, 7));
        assert!(is_renewal(NEW_ADDRESS, 2, 7));
        assert!(!is_renewal(NEW_ADDRESS, 3, 7), "on another link");
        assert!(!is_renewal(NEW_ADDRESS, 2, 8), "another address");
        assert!(!is_renewal(DEL_ADDRESS, 2, 7));
        assert!(!is_renewal(NEW_ADDRESS, 2, 7));
    }

    #[test]
    fn a_strict_rp_filter_is_a_change_unless_its_link_is_new() {
        let concerns = |settings: &[(u16, u32)]| {
            concerns_host(
                NEW_SETTING,
                &body(&[2, 0, 0, 0], &[&[(SETTING_LINK, 5)], settings].concat()),
            )
        };
        assert!(concerns(&[(SETTING_RP_FILTER, 1)]));
        assert!(concerns(&[(SETTING_FORWARDING, 0)]));
        assert!(!concerns(&[(SETTING_RP_FILTER, RP_FILTER_LOOSE)]));
        assert!(!concerns(&[(SETTING_FORWARDING, 0), (SETTING_RP_FILTER, 1)]));
        assert!(!concerns(&[(SETTING_FORWARDING, 0), (SETTING_PROXY_NEIGHBOURS, 0)]), "IPv6");
    }
}
