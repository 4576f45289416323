//! Narrows the product's addresses to the IPv4 types of the released library.
//!
//! [`address`] and [`range`] are only for values that were made from the library's own IPv4 arguments.

use std::net::{IpAddr, Ipv4Addr};

use ::api::{Cidr, IpRanges, Ips};

pub(super) fn address(addresses: impl Into<Ips>) -> Ipv4Addr {
    find_address(addresses.into()).expect("the library was given only IPv4")
}

pub(super) fn range(ranges: IpRanges) -> Cidr {
    ranges.primary().to_ipv4().expect("the library was given only IPv4")
}

pub(super) fn find_address(addresses: Ips) -> Option<Ipv4Addr> {
    addresses.iter().find_map(|address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    })
}
