//! Watches the machine's addresses and name, and the clock against the certificates. The components
//! follow new addresses while they run. For any other change `up` restarts them; pods keep running.
//!
//! It polls, because no event tells that a certificate has grown old.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use time::OffsetDateTime;
use tokio::sync::watch;

use crate::footprint::Footprint;
use crate::progress::Progress;
use crate::ranges::Ranges;
use crate::{addresses, claim, ipv6};
use object_model::Ips;

const POLL: Duration = Duration::from_secs(2);

/// What the components make of the node's address in the cluster's primary family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrimaryAddress {
    /// A store's member or a DNS server listens there, so they restart for a new one.
    Bound,
    /// They follow it, and keep the last one while the machine has none.
    Followed,
    /// The same, but an address of the other family can take its place.
    Optional,
}

impl PrimaryAddress {
    /// The addresses that a node takes if the machine has those `found`; `None` if it should keep
    /// its last ones. An address on the bridge stands for none.
    pub fn usable(self, found: Ips, ranges: Ranges) -> Option<Ips> {
        match self {
            Self::Followed if found.primary() == ranges.bridge() => None,
            Self::Optional if found.primary() == ranges.bridge() => {
                found.secondary().map(Ips::from)
            }
            Self::Bound | Self::Followed | Self::Optional => Some(found),
        }
    }
}

/// The state of the machine, as the running components know it.
#[derive(Debug)]
pub struct HostWatch {
    pub host_name: String,
    pub node_ip: watch::Sender<Ips>,
    pub primary: PrimaryAddress,
    /// The addresses that a flag gave the node.
    pub fixed_ip: Option<Ips>,
    /// The address towards these is the node's.
    pub masters: watch::Sender<Vec<SocketAddr>>,
    pub certificates_good_for: Range<OffsetDateTime>,
    pub ranges: Ranges,
    /// `None` without a node.
    pub footprint: Option<Footprint>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    Addresses(Ips),
    /// With the reason.
    Restart(String),
}

/// Returns when the node's first address is no longer `own`.
pub async fn moved_from(own: IpAddr, node_ip: &mut watch::Receiver<Ips>) {
    if node_ip.wait_for(|now| now.primary() != own).await.is_err() {
        std::future::pending().await
    }
}

impl HostWatch {
    /// The node's present addresses.
    pub fn node_ip(&self) -> Ips {
        *self.node_ip.borrow()
    }

    /// Waits for a change that calls for a restart, and describes it. Meanwhile keeps the node's
    /// addresses up to date, warns of routes that overlap the cluster's ranges, and keeps those in
    /// `reported`.
    #[tasks::boxed]
    pub async fn changed(&self, reported: &mut Vec<String>) -> String {
        let mut pending = None;
        let mut routes = (String::new(), None);
        loop {
            tokio::time::sleep(POLL).await;
            // DHCP removes an address before it adds one: only a change that lasts counts.
            let change = self.change();
            let has_lasted = change == pending;
            pending = change.clone();
            match change {
                Some(Change::Restart(reason)) if has_lasted => return reason,
                Some(Change::Addresses(now)) if has_lasted => {
                    logging::info!("the machine's address is now {now}");
                    Progress::new().print(&format!("The machine's address is now {now}."));
                    self.node_ip.send_replace(now);
                }
                _ => {}
            }

            let now = (addresses::routing_table(), self.ranges.has_ipv6().then(ipv6::routes));
            if now != routes {
                routes = now;
                let known = std::mem::replace(reported, self.overlaps().await);
                for overlap in &*reported {
                    logging::warn!("{overlap}");
                    if !known.contains(overlap) {
                        Progress::new().warn(overlap);
                    }
                }
            }
        }
    }

    fn change(&self) -> Option<Change> {
        if let Some(reason) = self.reason_to_restart() {
            return Some(Change::Restart(reason));
        }

        let last = self.node_ip();
        let masters = self.masters.borrow().clone();
        let found = addresses::node_addresses(&masters, self.ranges, self.fixed_ip, Some(last));
        let now = self.primary.usable(found.ok()?, self.ranges)?;
        if self.primary == PrimaryAddress::Bound && now.primary() != last.primary() {
            return Some(Change::Restart(format!("the machine's address is now {now}")));
        }
        (now != last).then_some(Change::Addresses(now))
    }

    fn reason_to_restart(&self) -> Option<String> {
        let now = OffsetDateTime::now_utc();
        if now < self.certificates_good_for.start {
            return Some(
                "the clock was set back, to before the certificates became valid".to_owned(),
            );
        }
        if now >= self.certificates_good_for.end {
            return Some("the certificates are due for renewal".to_owned());
        }
        let name = crate::name().ok().filter(|name| *name != self.host_name)?;
        Some(format!("the host name is now {name}"))
    }

    async fn overlaps(&self) -> Vec<String> {
        match &self.footprint {
            Some(footprint) => claim::overlaps(self.ranges, footprint).await,
            None => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joined_node_never_takes_the_address_of_the_bridge() {
        use PrimaryAddress::{Bound, Followed, Optional};

        for (primary, found, expected) in [
            (Followed, "192.0.2.1,2001:db8::1", "192.0.2.1,2001:db8::1"),
            (Followed, "10.244.0.1,2001:db8::1", ""),
            (Optional, "10.244.0.1,2001:db8::1", "2001:db8::1"),
            (Optional, "10.244.0.1", ""),
            (Bound, "10.244.0.1", "10.244.0.1"),
        ] {
            let usable = primary.usable(found.parse().expect("addresses"), Ranges::default());
            assert_eq!(usable, expected.parse().ok(), "{primary:?} {found}");
        }
    }
}
