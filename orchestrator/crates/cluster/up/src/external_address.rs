//! A machine's external address: the one that a NAT gives it on the internet.
//!
//! | source | on | accepts connections |
//! |---|---|---|
//! | `--node-external-ip` | any machine | yes |
//! | the source address that a master sees | a node | no: it may be a home's router |
//! | the address at which nodes reach it | a master | yes |
//!
//! Only a machine whose own address is private looks for one.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tokio::sync::watch;

use api::ip::is_public;
use api::kinds::NODE;
use api::{HasFamily as _, Ips, Key, Status};
use controller_runtime::exposure::public_addresses_of;
use flags::NodeFlags;
use join::Settings;
use kubelet::ExternalIps;
use registry::Registry;

/// The external addresses that the kubelet reports.
pub(crate) type External = watch::Sender<Option<ExternalIps>>;

/// The addresses that `--node-external-ip` gives.
pub(crate) fn given(flags: &NodeFlags) -> Option<ExternalIps> {
    flags.node_external_ip.map(public)
}

fn public(addresses: Ips) -> ExternalIps {
    ExternalIps { addresses, is_public: true }
}

fn set(external: &External, now: Option<ExternalIps>) {
    if external.send_if_modified(|known| std::mem::replace(known, now) != now)
        && let Some(now) = now
    {
        logging::info!("the machine's external address is {}", now.addresses);
    }
}

/// On a node: follows the address from which the masters see `client`, unless a flag has given one.
///
/// A master of release 0.3.0 tells none. That suits it, since it also refuses the status of a Node
/// that shares an address with another, as all nodes of one home do.
pub(crate) async fn follow_nat(
    client: &component_client::Client,
    mut node_ip: watch::Receiver<Ips>,
    settings: &Settings,
    external: &External,
) -> ! {
    let mut seen = client.nat_address();
    while !external.borrow().is_some_and(|known| known.is_public) {
        let own = *node_ip.borrow_and_update();
        let address = seen.borrow_and_update().filter(|seen| is_nat_of(*seen, own, settings));
        set(external, address.map(|ip| ExternalIps { addresses: ip.into(), is_public: false }));
        tokio::select! {
            Ok(()) = seen.changed() => {}
            Ok(()) = node_ip.changed() => {}
            else => break,
        }
    }
    std::future::pending().await
}

/// A balancer before the masters also replaces the source, but with an address of its own network,
/// or for a node that has a public one.
fn is_nat_of(seen: IpAddr, own: Ips, settings: &Settings) -> bool {
    is_public(seen)
        && !own.get(seen.family()).is_some_and(is_public)
        && !settings.cluster_cidr.contains(seen)
        && !settings.service_cidr.contains(seen)
}

/// What a master learns its external address from.
#[derive(Clone)]
pub(crate) struct Learner {
    pub(crate) node_ip: watch::Receiver<Ips>,
    pub(crate) settings: watch::Receiver<Settings>,
    pub(crate) dialed: apiserver::DialedAddresses,
    pub(crate) external: External,
}

impl Learner {
    /// Takes over the addresses of the last run, so that a restart changes no DNS record.
    pub(crate) async fn recall(&self, registry: &Registry, name: &str) -> Result<(), Status> {
        let node = registry.find(&NODE, &Key::cluster(name)).await?;
        let last = node.and_then(|node| public_addresses_of(&node.typed().ok()?));
        self.update(last);
        Ok(())
    }

    /// Follows the tunnels of the nodes, and the names of the API.
    pub(crate) async fn run(mut self) {
        let mut dialed = self.dialed.subscribe();
        loop {
            let last = self.external.borrow().map(|last| last.addresses);
            self.update(last);
            tokio::select! {
                Ok(()) = dialed.changed() => {}
                Ok(()) = self.settings.changed() => {}
                Ok(()) = self.node_ip.changed() => {}
                else => return,
            }
        }
    }

    fn update(&self, last: Option<Ips>) {
        let settings = self.settings.borrow();
        let evidence = Evidence {
            named: settings.public_api_addresses().collect(),
            masters: settings.flags.given.len(),
            dialed: self.dialed.borrow().keys().copied().collect(),
            last,
        };
        let own = *self.node_ip.borrow();
        let learned = own.iter().filter_map(|own| evidence.external_of(own));
        set(&self.external, Ips::first_of_each(learned).map(public));
    }
}

struct Evidence {
    /// The public addresses of `--tls-san`. A node can claim to have dialed anything, so only these
    /// count.
    named: BTreeSet<IpAddr>,
    masters: usize,
    dialed: BTreeSet<IpAddr>,
    last: Option<Ips>,
}

impl Evidence {
    /// Unless there is just one address for each master, some may be a balancer's.
    fn external_of(&self, own: IpAddr) -> Option<IpAddr> {
        let named: Vec<_> =
            self.named.iter().copied().filter(|ip| ip.family() == own.family()).collect();
        if is_public(own) || named.len() < self.masters {
            return None;
        }

        let reached: Vec<_> = named.iter().filter(|ip| self.dialed.contains(ip)).collect();
        match reached[..] {
            [only] if named.len() == self.masters => Some(*only),
            _ => self.last?.get(own.family()).filter(|last| named.contains(last)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(last_bytes: &[u8]) -> BTreeSet<IpAddr> {
        last_bytes.iter().map(|last| [198, 51, 100, *last].into()).collect()
    }

    #[test]
    fn a_master_takes_a_named_address_that_leads_to_it_alone() {
        let address = |last: u8| IpAddr::from([198, 51, 100, last]);
        for (case, named, masters, dialed, last, expected) in [
            ("one master", &[1][..], 1, &[1][..], None, Some(1)),
            ("one of three", &[1, 2, 3], 3, &[2], None, Some(2)),
            ("no node has come", &[1], 1, &[], None, None),
            ("a node's invention", &[1], 1, &[9], None, None),
            ("a balancer before all", &[1], 3, &[1], None, None),
            ("a balancer beside their own", &[1, 2, 3, 4], 3, &[4], None, None),
            ("two lead here", &[1, 2, 3], 3, &[1, 2], None, None),
            ("the nodes are offline", &[1], 1, &[], Some(1), Some(1)),
            ("a master was replaced", &[1, 2, 3, 4], 3, &[2], Some(2), Some(2)),
            ("masters have joined behind it", &[1], 2, &[1], Some(1), None),
            ("it is no longer named", &[2], 1, &[], Some(1), None),
        ] {
            let evidence = Evidence {
                named: addresses(named),
                masters,
                dialed: addresses(dialed),
                last: last.map(|last| address(last).into()),
            };
            assert_eq!(evidence.external_of([10, 0, 0, 5].into()), expected.map(address), "{case}");
            assert_eq!(evidence.external_of([203, 0, 113, 5].into()), None, "{case}");
        }
    }
}
