//! What `/proc` says about this machine's IPv6 addresses and routes. All is empty without IPv6.

use std::collections::BTreeMap;
use std::net::IpAddr;

use nix::libc::{
    IFA_F_DADFAILED, IFA_F_DEPRECATED, IFA_F_NODAD, IFA_F_PERMANENT, IFA_F_TEMPORARY,
    IFA_F_TENTATIVE,
};

use object_model::{IpFamily, IpRange};

/// How well an address suits a node, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AddressState {
    Stable,
    /// The router no longer advertises its prefix, but it still works.
    Deprecated,
    /// It is temporary (RFC 8981), or has not passed duplicate address detection.
    Unstable,
    /// The API's shared address. IPv6 has no labels, so its flags tell it.
    Shared,
}

/// A route, without the counters that change with traffic.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Route {
    range: IpRange,
    metric: u32,
    link: String,
}

pub(crate) fn address_states() -> BTreeMap<IpAddr, AddressState> {
    read("/proc/net/if_inet6").lines().filter_map(parse_state).collect()
}

pub(crate) fn routes() -> Vec<Route> {
    read("/proc/net/ipv6_route").lines().filter_map(parse_route).collect()
}

/// The link of the default route with the lowest metric. Routes that reject have the link `lo`.
pub(crate) fn default_link(routes: Vec<Route>) -> Option<String> {
    let is_default = |route: &Route| route.range.prefix_length() == 0 && route.link != "lo";
    routes.into_iter().filter(is_default).min_by_key(|route| route.metric).map(|route| route.link)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn parse_state(line: &str) -> Option<(IpAddr, AddressState)> {
    let [address, _, prefix_length, _, flags, _] = Vec::from_iter(line.split_whitespace())[..]
    else {
        return None;
    };
    let flags = u32::from_str_radix(flags, 16).ok()?;
    let has = |mask: u32| flags & mask != 0;
    let is_single = u8::from_str_radix(prefix_length, 16) == Ok(IpFamily::V6.bits());

    let state = if is_single && has(IFA_F_NODAD) && has(IFA_F_DEPRECATED) && !has(IFA_F_PERMANENT) {
        AddressState::Shared
    } else if has(IFA_F_TEMPORARY | IFA_F_TENTATIVE | IFA_F_DADFAILED) {
        AddressState::Unstable
    } else if has(IFA_F_DEPRECATED) {
        AddressState::Deprecated
    } else {
        AddressState::Stable
    };
    Some((parse_address(address)?, state))
}

fn parse_route(line: &str) -> Option<Route> {
    let fields = Vec::from_iter(line.split_whitespace());
    let [network, prefix_length, _, _, _, metric, _, _, _, link] = fields[..] else { return None };
    let prefix_length = u8::from_str_radix(prefix_length, 16).ok()?;
    Some(Route {
        range: IpRange::around(parse_address(network)?, prefix_length)?,
        metric: u32::from_str_radix(metric, 16).ok()?,
        link: link.to_owned(),
    })
}

fn parse_address(hex: &str) -> Option<IpAddr> {
    u128::from_str_radix(hex, 16).ok().map(|number| IpFamily::V6.address(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_tell_the_state_of_an_address() {
        for (prefix_scope_flags, state) in [
            ("40 00 80", AddressState::Stable),
            ("80 00 02", AddressState::Stable),
            ("40 00 20", AddressState::Deprecated),
            ("40 00 01", AddressState::Unstable),
            ("40 00 c0", AddressState::Unstable),
            ("80 00 22", AddressState::Shared),
        ] {
            let line = format!("fd000000000000000000000000000001 03 {prefix_scope_flags} eth0");
            assert_eq!(parse_state(&line), Some(("fd00::1".parse().expect("valid"), state)));
        }
    }

    #[test]
    fn the_default_route_has_the_lowest_metric_and_does_not_reject() {
        let table = "0 01 0 00 0 00000001 1 0 00000001 tun0
            0 00 0 00 0 00000400 1 0 00000003 wlan0
            0 00 0 00 0 000000ff 1 0 00000003 eth0
            0 00 0 00 0 00000002 1 0 00200200 lo";
        let routes = table.lines().filter_map(parse_route).collect();
        assert_eq!(default_link(routes).as_deref(), Some("eth0"));
    }
}
