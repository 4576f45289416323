//! The sockets that Gateways have to themselves on this master, one for each of their ports.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::ops::Range;

use crate::plan::{Gateway, PORTS_MAX, Plan, Port, digest};
use crate::slices::Slices;
use api::Key;
use ingress::Router;
use ingress::model::Listener;

/// A fixed range, which a firewall can open. It lies below the node ports.
const RANGE: Range<u16> = 29_000..29_000 + PORTS_MAX;

pub(crate) struct Sockets<'a> {
    router: Router,
    address: IpAddr,
    /// Knows the port of each open socket.
    slices: &'a Slices,
    /// The Gateways that lack a socket.
    failed: BTreeSet<Key>,
}

impl<'a> Sockets<'a> {
    pub(crate) fn new(router: Router, address: IpAddr, slices: &'a Slices) -> Self {
        Self { router, address, slices, failed: BTreeSet::new() }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.failed.is_empty()
    }

    /// Opens, updates and closes the sockets of the `changed` Gateways, and of those that lack one.
    pub(crate) fn update(&mut self, plan: &Plan, changed: &BTreeSet<Key>) {
        // No Service can lead to such an address.
        if self.address.is_ipv6()
            || api::kinds::endpoints::validate_endpoint_ip(self.address).is_some()
        {
            return;
        }
        let failed_before = std::mem::take(&mut self.failed);
        let (mut wanted, mut bound) = (Vec::new(), BTreeMap::new());
        for key in changed.union(&failed_before) {
            let sockets = plan.gateway(key).map(Gateway::sockets).unwrap_or_default();
            let open = self.slices.bound(key);
            for port in open.keys().filter(|port| !sockets.contains_key(port)) {
                self.router.close(&name(key, *port));
            }
            wanted.extend(sockets.into_iter().map(|(port, listeners)| {
                let last = open.get(&port).copied().or_else(|| self.slices.announced(key, port));
                (last.filter(|last| RANGE.contains(last)), key, port, listeners)
            }));
            bound.insert(key, BTreeMap::new());
        }
        // After a restart, a new socket must not take the port to which another's Service leads.
        wanted.sort_by_key(|(last, ..)| last.is_none());
        for (last, key, port, listeners) in wanted {
            match self.listen(&name(key, port), last, &listeners) {
                Ok(number) => _ = bound.entry(key).or_default().insert(port, number),
                Err(error) => {
                    if !failed_before.contains(key) {
                        logging::warn!(%error, gateway = %key, port = port.number, "cannot listen");
                    }
                    self.router.close(&name(key, port));
                    self.failed.insert(key.clone());
                }
            }
        }
        bound.into_iter().for_each(|(key, ports)| self.slices.set_bound(key, ports));
    }

    /// Takes the first free port from `last` on. A new socket begins at a port that follows from
    /// its name, and not at the lowest, which a deleted Gateway may just have left.
    fn listen(&self, name: &str, last: Option<u16>, listeners: &[Listener]) -> io::Result<u16> {
        let by_name = || usize::try_from(digest(name) % u64::from(PORTS_MAX)).unwrap_or_default();
        let skipped = last.map_or_else(by_name, |last| usize::from(last - RANGE.start));
        for port in RANGE.cycle().skip(skipped).take(RANGE.len()) {
            match self.router.listen(name, (self.address, port).into(), listeners.to_vec()) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        Err(io::Error::other(format!(
            "all ports from {} to {} are in use",
            RANGE.start,
            RANGE.end - 1
        )))
    }
}

fn name(gateway: &Key, port: Port) -> String {
    format!("{gateway}/{}", port.name())
}
