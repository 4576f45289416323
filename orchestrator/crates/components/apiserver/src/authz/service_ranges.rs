//! Refuses a ServiceCIDR that would cut pods or machines off.
//!
//! Every node routes the Service ranges to its own proxy. A range with a master's address in it
//! would therefore keep nodes from ever learning of its deletion. Upstream has no such check.

use super::Authorizer;
use api::kinds::service_cidr;
use api::{IpRange, Status};
use join::Settings;
use registry::{Attempt, codec};

/// The ranges that every machine needs for itself.
const SPECIAL_RANGES: [(&str, &str); 6] = [
    ("loopback", "127.0.0.0/8"),
    ("loopback", "::1/128"),
    ("link-local", "169.254.0.0/16"),
    ("link-local", "fe80::/10"),
    ("multicast", "224.0.0.0/4"),
    ("multicast", "ff00::/8"),
];

impl Authorizer {
    /// Checks the ranges that a write adds to a ServiceCIDR, whoever the writer is.
    pub(super) async fn check_service_ranges(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let old = Vec::from_iter(attempt.before.into_iter().flat_map(service_cidr::ranges));
        let mut added = Vec::from_iter(attempt.after.into_iter().flat_map(service_cidr::ranges));
        added.retain(|range| !old.contains(range));
        if added.is_empty() {
            return Ok(());
        }

        // An API server that runs alone has no settings, and no machines to protect.
        let settings = Settings::read(self.registry.store()).await;
        let Some(settings) = settings.map_err(|error| codec::store_error(&error))? else {
            return Ok(());
        };

        for range in added {
            if let Some(what) = self.used_within(range, &settings).await? {
                return Err(attempt.forbidden(&format!("the range {range} overlaps {what}")));
            }
        }
        Ok(())
    }

    /// Names a range or an address of the cluster that `range` overlaps.
    async fn used_within(
        &self,
        range: IpRange,
        settings: &Settings,
    ) -> Result<Option<String>, Status> {
        if settings.cluster_cidr.overlaps(range) {
            return Ok(Some(format!("the pod range {}", settings.cluster_cidr)));
        }

        // Earlier releases have taken any `--service-cidr`.
        let is_configured = settings.service_cidr.iter().any(|own| own == range);
        for (name, special) in SPECIAL_RANGES {
            if !is_configured && range.overlaps(special.parse().expect("a range")) {
                return Ok(Some(format!("the {name} range {special}")));
            }
        }

        let masters = self.master_addresses(settings).await?;
        if let Some(address) = masters.into_iter().find(|address| range.contains(*address)) {
            return Ok(Some(format!("the address {address} of a master")));
        }

        let node = self.addresses.node_within(range).await?;
        Ok(node.map(|name| format!("an address of the node {name:?}")))
    }
}
