//! The address ranges of a cluster as they were released, with IPv4 only.

use std::net::{IpAddr, Ipv4Addr};

use ::api::{Cidr, IpRange};
use serde::{Deserialize, Serialize};

use super::args::Cidrs;
use crate::released::ipv4;

/// The address ranges of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    pub cluster: Cidr,
    pub service: Cidr,
}

impl Default for Ranges {
    fn default() -> Self {
        Self::of(host::ranges::Ranges::default())
    }
}

impl Ranges {
    /// Where pods find the API: the first address of the Service range.
    pub fn api_service(&self) -> IpAddr {
        self.current().api_service()
    }

    /// The first node's subnet of the pod range.
    pub fn pods(&self) -> Cidr {
        ipv4::range(self.current().pods())
    }

    /// The first node's address on its bridge.
    pub fn bridge(&self) -> Ipv4Addr {
        ipv4::address(self.current().bridge())
    }

    pub(super) fn of(ranges: host::ranges::Ranges) -> Self {
        Self { cluster: ipv4::range(ranges.cluster), service: ipv4::range(ranges.service) }
    }

    pub(super) fn current(self) -> host::ranges::Ranges {
        host::ranges::Ranges { cluster: self.cluster.into(), service: self.service.into() }
    }
}

/// The ranges given by flags.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestedRanges(host::ranges::RequestedRanges);

#[deprecated(note = "renamed to `RequestedRanges`")]
pub type Wanted = RequestedRanges;

impl RequestedRanges {
    /// Reads both flags, and refuses IPv6.
    pub fn parse(args: &Cidrs) -> anyhow::Result<Self> {
        let requested = host::ranges::RequestedRanges::parse(args)?;
        anyhow::ensure!(!requested.has_ipv6(), "`RequestedRanges` cannot hold IPv6 ranges");
        Ok(Self(requested))
    }

    /// Fills the ranges not given by flags from `before`.
    pub fn or(self, before: Ranges) -> anyhow::Result<Ranges> {
        self.0.or(before.current()).map(Ranges::of)
    }

    /// Fills the ranges not given by flags with the first candidates that overlap none of `taken`.
    pub fn or_free(self, taken: &[Cidr]) -> anyhow::Result<Ranges> {
        self.0.or_free(&Vec::from_iter(taken.iter().copied().map(IpRange::from))).map(Ranges::of)
    }
}
