//! The ranges of Services, and the choice of cluster IPs in them.
//!
//! Addresses come from the ranges of `--service-cidr` while those have room, and then from further
//! ServiceCIDRs. Only then are ServiceCIDRs read, from the store, so every server uses a new one at
//! once and none uses one that is terminating. `allocate.rs` makes an address exclusive.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::{ListOptions, Registry, key};
use api::claim::AllocationRequest;
use api::kinds::service_cidr::{self, MANAGED_BY, MANAGED_BY_LABEL};
use api::kinds::{IP_ADDRESS, SERVICE, SERVICE_CIDR, service};
use api::{HasFamily as _, IpFamily, IpRange, IpRanges, Key, Object, Status};

impl Registry {
    /// The ranges of `--service-cidr`. They decide which IP families Services can have.
    #[doc(hidden)]
    pub fn service_cidr(&self) -> IpRanges {
        self.shared.service_cidr
    }

    /// All ranges in which Services can have addresses, also those that are terminating.
    #[doc(hidden)]
    #[tasks::boxed]
    pub async fn service_ranges(&self) -> Result<Vec<IpRange>, Status> {
        self.ranges_where(|_| true).await
    }

    /// The configured ranges, then those of the chosen ServiceCIDRs in the cluster's families.
    async fn ranges_where(&self, is_chosen: fn(&Object) -> bool) -> Result<Vec<IpRange>, Status> {
        let mut objects = self.list(&SERVICE_CIDR, None, &ListOptions::default()).await?.items;
        objects.retain(is_chosen);

        let configured = self.service_cidr();
        let mut added = Vec::from_iter(objects.iter().flat_map(service_cidr::ranges));
        added.retain(|range| configured.get(range.family()).is_some_and(|own| own != *range));
        Ok(configured.iter().chain(added).collect())
    }

    /// Sets the field that `request` names to a free cluster IP of the family that it needs.
    pub(super) async fn allocate_address(
        &self,
        object: &mut Object,
        request: &AllocationRequest,
    ) -> Result<(), Status> {
        let primary = self.service_cidr().families().primary();
        let family = service::family_to_allocate(object, request).unwrap_or(primary);
        let address = self.free_address(family).await?;
        service::set_cluster_ip(object, request, address);
        Ok(())
    }

    /// Refuses a cluster IP that the client has named, unless it is in a range and free.
    #[tasks::boxed]
    pub(super) async fn check_named_address(
        &self,
        object: &Object,
        address: IpAddr,
    ) -> Result<(), Status> {
        let is_in_range = can_allocate(self.service_cidr().iter(), address)
            || can_allocate(self.ranges_where(service_cidr::is_allocatable).await?, address);

        let cause = if !is_in_range {
            service::address_out_of_range(object, address)
        } else if self.is_taken(key::service_ip(address)).await?
            || self.is_reserved(address).await?
        {
            service::address_taken(object, address)
        } else {
            return Ok(());
        };
        Err(Status::invalid(&SERVICE, object.name(), vec![cause]))
    }

    /// A free cluster IP: random tries in the configured range first, then a scan of all ranges.
    #[tasks::boxed]
    async fn free_address(&self, family: IpFamily) -> Result<IpAddr, Status> {
        if let Some(range) = self.service_cidr().get(family) {
            let [dynamic, _] = bands(range);
            let path = |offset| range.nth(offset).map(key::service_ip);
            let chosen = self.free_at_random(dynamic, path).await?;
            if let Some(address) = chosen.and_then(|offset| range.nth(offset))
                && !self.is_reserved(address).await?
            {
                return Ok(address);
            }
        }

        let mut ranges = self.ranges_where(service_cidr::is_allocatable).await?;
        ranges.retain(|range| range.family() == family);
        let taken = self.taken_keys(key::service_ips()).await?;
        for range in ranges {
            // However large the range is, the scan passes only addresses that are in use.
            for address in scan_order(range) {
                if !taken.contains(key::service_ip(address).as_bytes())
                    && !self.is_reserved(address).await?
                {
                    return Ok(address);
                }
            }
        }
        Err(Status::internal("failed to allocate a serviceIP: range is full"))
    }

    /// Whether a user's IPAddress reserves the address. Those that mirror cluster IPs do not
    /// count, because they outlive their Services for a moment.
    async fn is_reserved(&self, address: IpAddr) -> Result<bool, Status> {
        let found = self.find_readable(&IP_ADDRESS, &Key::cluster(address.to_string())).await?;
        Ok(found.is_some_and(|object| object.label(MANAGED_BY_LABEL) != Some(MANAGED_BY)))
    }
}

/// Whether one of the ranges has the address, other than as its network or broadcast address.
fn can_allocate(ranges: impl IntoIterator<Item = IpRange>, address: IpAddr) -> bool {
    ranges.into_iter().any(|range| {
        let is_broadcast = address.is_ipv4() && address == range.last();
        range.contains(address) && address != range.network() && !is_broadcast
    })
}

/// The offsets of a range's dynamic and static band, as in KEP-3070. The static band is used last:
/// it is for Services that name their addresses, such as the cluster DNS.
fn bands(range: IpRange) -> [RangeInclusive<u64>; 2] {
    let size = range.size();
    let last = size.saturating_sub(if range.family() == IpFamily::V4 { 2 } else { 1 });
    let static_size = if size > 16 { (size / 16).clamp(16, 256) } else { 0 };
    [static_size + 1..=last, 1..=static_size]
}

/// All addresses of both bands. Each begins at a random place, so that writers seldom collide.
fn scan_order(range: IpRange) -> impl Iterator<Item = IpAddr> + Send {
    let offsets = bands(range).into_iter().filter(|band| !band.is_empty()).flat_map(|band| {
        let start = rand::random_range(band.clone());
        (start..=*band.end()).chain(*band.start()..start)
    });
    offsets.filter_map(move |offset| range.nth(offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_finds_just_the_addresses_that_can_be_named() {
        for (text, count) in [
            ("10.0.0.0/32", 0),
            ("10.0.0.0/31", 0),
            ("10.0.0.0/26", 62),
            ("fd00::/128", 0),
            ("fd00::/122", 63),
        ] {
            let range: IpRange = text.parse().expect("a range");
            let mut scanned = Vec::from_iter(scan_order(range));
            scanned.sort();

            let all = (0..range.size()).filter_map(|offset| range.nth(offset));
            let nameable = Vec::from_iter(all.filter(|address| can_allocate([range], *address)));
            assert_eq!((scanned.len(), scanned), (count, nameable), "{text}");
        }
    }

    #[test]
    fn a_huge_range_has_a_small_static_band() {
        assert_eq!(bands("fd00::/48".parse().expect("a range")), [257..=u64::MAX - 1, 1..=256]);
    }
}
