//! Divides the cluster's pod range among its machines. Pure.

use api::ip::node_prefix_length;
use api::{HasFamily as _, IpRange};

/// A huge IPv6 range is used only as far as a whole IPv4 range would reach.
const INDEX_BITS_MAX: u8 = 24;

/// Whether `range` is a machine's subnet of `cluster`.
pub(crate) fn is_subnet_of(range: IpRange, cluster: IpRange) -> bool {
    range.prefix_length() == node_prefix_length(range.family()) && cluster.contains(range.network())
}

/// The subnets to try: `preferred`, then those after `last`. Subnets are given in turn, as by
/// upstream's allocator, because the pods of a deleted node may hold their addresses for a while.
pub(crate) fn candidates(
    cluster: IpRange,
    preferred: Option<IpRange>,
    last: Option<IpRange>,
) -> impl Iterator<Item = IpRange> {
    let prefix_length = node_prefix_length(cluster.family());
    let index_bits = prefix_length.saturating_sub(cluster.prefix_length());
    let count = 1_u64 << index_bits.min(INDEX_BITS_MAX);
    let last = last.filter(|last| is_subnet_of(*last, cluster));
    let start = last.and_then(|last| cluster.index_of(last)).map_or(0, |index| index % count + 1);

    let subnet = move |nth: u64| cluster.nth_subnet(prefix_length, nth % count);
    let preferred = preferred.filter(|range| is_subnet_of(*range, cluster));
    preferred.into_iter().chain((start..start + count).filter_map(subnet))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_are_given_in_turn_and_never_twice() {
        let subnet =
            |third: u8| format!("10.244.{third}.0/24").parse::<IpRange>().expect("a range");
        let cluster = "10.244.0.0/22".parse().expect("a range");
        for (taken, preferred, last, chosen) in [
            (&[][..], None, None, Some(0)),
            (&[0], None, Some(1), Some(2)),
            (&[0, 3], None, Some(2), Some(1)),
            (&[0], Some(1), Some(2), Some(1)),
            (&[0, 1], Some(1), Some(1), Some(2)),
            (&[0], Some(9), Some(9), Some(1)),
            (&[0, 1, 2, 3], Some(2), Some(3), None),
        ] {
            let taken = Vec::from_iter(taken.iter().copied().map(subnet));
            let found = candidates(cluster, preferred.map(subnet), last.map(subnet))
                .find(|range| !taken.contains(range));
            assert_eq!(found, chosen.map(subnet), "{taken:?} {preferred:?} {last:?}");
        }
    }

    #[test]
    fn an_ipv6_range_is_divided_into_subnets_of_64_bits() {
        let range = |text: &str| text.parse::<IpRange>().expect("a range");
        let all = candidates(range("fd00::/63"), None, Some(range("fd00::/64")));
        assert_eq!(Vec::from_iter(all), ["fd00:0:0:1::/64", "fd00::/64"].map(range));
    }
}
