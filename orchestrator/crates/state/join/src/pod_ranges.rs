//! Divides the cluster's pod range among its machines. Pure.

use api::Cidr;

/// A machine gets 256 addresses.
const PREFIX: u8 = 24;
const SIZE: u64 = 1 << (32 - PREFIX);

/// Whether `range` is a machine's subnet of `cluster`.
pub(crate) fn is_subnet_of(range: Cidr, cluster: Cidr) -> bool {
    range.prefix_length() == PREFIX && cluster.contains(range.network())
}

/// The subnets to try: `preferred`, then those after `last`. Subnets are given in turn, as by
/// upstream's allocator, because the pods of a deleted node may hold their addresses for a while.
pub(crate) fn candidates(
    cluster: Cidr,
    preferred: Option<Cidr>,
    last: Option<Cidr>,
) -> impl Iterator<Item = Cidr> {
    let count = cluster.size() / SIZE;
    let offset = |range: Cidr| u32::from(range.network()) - u32::from(cluster.network());
    let last = last.filter(|last| is_subnet_of(*last, cluster));
    let start = last.map_or(0, |last| u64::from(offset(last)) / SIZE + 1);
    let subnet =
        move |nth: u64| format!("{}/{PREFIX}", cluster.nth(nth % count * SIZE)?).parse().ok();
    let preferred = preferred.filter(|range| is_subnet_of(*range, cluster));
    preferred.into_iter().chain((start..start + count).filter_map(subnet))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_are_given_in_turn_and_never_twice() {
        let subnet = |third: u8| format!("10.244.{third}.0/24").parse::<Cidr>().expect("a range");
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
}
