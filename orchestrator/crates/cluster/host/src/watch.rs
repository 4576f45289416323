//! Watches what the components were started with: the machine's address and name, and the clock against
//! the certificates. When one of them changes, `up` restarts its components; pods keep running.
//!
//! It polls, because no event tells that a certificate has grown old.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use time::OffsetDateTime;

use crate::footprint::Footprint;
use crate::progress::Progress;
use crate::ranges::Ranges;
use crate::{addresses, claim, ipv6};
use object_model::Ips;

const POLL: Duration = Duration::from_secs(2);

/// The state of the machine at the start of the components.
#[derive(Debug)]
pub struct HostWatch {
    pub host_name: String,
    pub node_ip: Ips,
    /// The addresses that a flag gave the node.
    pub fixed_ip: Option<Ips>,
    /// The address towards these is the node's.
    pub masters: Vec<SocketAddr>,
    pub certificates_good_for: Range<OffsetDateTime>,
    pub ranges: Ranges,
    /// `None` without a node.
    pub footprint: Option<Footprint>,
}

impl HostWatch {
    /// Waits for a change that calls for a restart, and describes it. Meanwhile warns of routes
    /// that overlap the cluster's ranges, and keeps them in `reported`.
    #[tasks::boxed]
    pub async fn changed(&self, reported: &mut Vec<String>) -> String {
        let mut pending = None;
        let mut routes = (String::new(), None);
        loop {
            tokio::time::sleep(POLL).await;
            // DHCP removes an address before it adds one: only a change that lasts counts.
            pending = match self.change() {
                Some(change) if pending.as_ref() == Some(&change) => return change,
                change => change,
            };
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

    fn change(&self) -> Option<String> {
        let now = OffsetDateTime::now_utc();
        if now < self.certificates_good_for.start {
            return Some(
                "the clock was set back, to before the certificates became valid".to_owned(),
            );
        }
        if now >= self.certificates_good_for.end {
            return Some("the certificates are due for renewal".to_owned());
        }
        if let Some(name) = crate::name().ok().filter(|name| *name != self.host_name) {
            return Some(format!("the host name is now {name}"));
        }
        let address = addresses::node_addresses(
            &self.masters,
            self.ranges,
            self.fixed_ip,
            Some(self.node_ip),
        )
        .ok()?;
        (address != self.node_ip).then(|| format!("the machine's address is now {address}"))
    }

    async fn overlaps(&self) -> Vec<String> {
        match &self.footprint {
            Some(footprint) => claim::overlaps(self.ranges, footprint).await,
            None => Vec::new(),
        }
    }
}
