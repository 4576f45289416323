//! The address ranges of a cluster: as the flags say, else as they were at the first start, else the
//! first that this machine does not use.

use std::net::IpAddr;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use object_model::ip::{PerFamily, node_prefix_length};
use object_model::{HasFamily as _, IpFamily, IpRange, IpRanges};

/// The smallest Service range has room for the API's address and a few more.
const SERVICE_HOST_BITS_MIN: u8 = 4;
/// Kubernetes' limit for an IPv6 Service range.
const SERVICE_HOST_BITS_MAX: u8 = 64;
/// Loopback and IPv4-mapped addresses, link-local ones, and multicast.
const RESERVED_IPV6: [&str; 3] = ["::/8", "fe80::/10", "ff00::/8"];

/// The address ranges of the cluster. Both have the same families, in the same order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    pub cluster: IpRanges,
    pub service: IpRanges,
}

impl Default for Ranges {
    /// The ranges of a cluster that has the machine to itself.
    fn default() -> Self {
        Self { cluster: known("10.244.0.0/16").into(), service: known("10.96.0.0/12").into() }
    }
}

impl Ranges {
    /// The ranges in a cluster's settings.
    pub fn of(settings: &join::Settings) -> Self {
        Self { cluster: settings.cluster_cidr, service: settings.service_cidr }
    }

    /// The family of the nodes' first addresses, and of the Services of the API and of DNS.
    pub fn primary_family(&self) -> IpFamily {
        self.cluster.primary().family()
    }

    pub fn has_ipv6(&self) -> bool {
        self.cluster.get(IpFamily::V6).is_some()
    }

    /// The pod ranges, then the Service ranges.
    pub fn all(self) -> impl Iterator<Item = IpRange> {
        self.cluster.iter().chain(self.service.iter())
    }

    /// Whether these are the ranges `before`, with or without a further family. Running pods and
    /// existing Services fit into such ranges.
    pub fn keeps(&self, before: Self) -> bool {
        keeps(self.cluster, before.cluster) && keeps(self.service, before.service)
    }

    /// The address to listen on in place of `address`. With IPv6, `0.0.0.0` means both families.
    pub fn listen_address(&self, address: IpAddr) -> IpAddr {
        if address.is_unspecified() && self.has_ipv6() {
            IpFamily::V6.unspecified()
        } else {
            address
        }
    }

    /// Where pods find the API: the first address of the primary Service range.
    pub fn api_service(&self) -> IpAddr {
        self.service.primary().nth(1).expect("the range was checked to have more than one address")
    }

    /// The first node's subnets of the pod ranges.
    pub fn pods(&self) -> IpRanges {
        self.cluster.map(|range| {
            IpRange::around(range.network(), node_prefix_length(range.family()))
                .expect("the prefix fits its family")
        })
    }

    /// The first node's address on its bridge: the first of its primary subnet.
    pub fn bridge(&self) -> IpAddr {
        self.pods().primary().nth(1).expect("a node's subnet has at least 256 addresses")
    }
}

fn keeps(now: IpRanges, before: IpRanges) -> bool {
    before == now || before == now.primary().into()
}

/// The address ranges of pods and Services.
#[derive(Debug, Clone, clap::Args)]
pub struct Cidrs {
    /// Range the pods take their addresses from; must not overlap a route of this host. It may be
    /// IPv6, or two ranges for dual stack, e.g. 10.244.0.0/16,fd00:10:244::/56; the second can be
    /// added later [default: as at the first start, which takes 10.244.0.0/16 or the next that is
    /// free]
    #[arg(long, value_name = "CIDR")]
    pub cluster_cidr: Option<String>,
    /// Range the Services take their virtual addresses from; the first one is the API's own. It has
    /// the families of --cluster-cidr, e.g. 10.96.0.0/12,fd00:10:96::/112 [default: as at the first
    /// start, which takes 10.96.0.0/12 or the next that is free]
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<String>,
}

/// The ranges given by flags.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestedRanges {
    cluster: Option<IpRanges>,
    service: Option<IpRanges>,
}

impl RequestedRanges {
    /// Both as they are given.
    pub fn exactly(ranges: Ranges) -> Self {
        Self { cluster: Some(ranges.cluster), service: Some(ranges.service) }
    }

    /// Reads both flags.
    pub fn parse(args: &Cidrs) -> anyhow::Result<Self> {
        let cluster = args.cluster_cidr.as_deref().map(parse_pod_ranges).transpose();
        let service = args.service_cidr.as_deref().map(parse_service_ranges).transpose();
        let requested = Self {
            cluster: cluster.context("--cluster-cidr")?,
            service: service.context("--service-cidr")?,
        };
        if let (Some(cluster), Some(service)) = (requested.cluster, requested.service) {
            check(Ranges { cluster, service })?;
        }
        Ok(requested)
    }

    pub fn has_ipv6(self) -> bool {
        self.cluster.iter().chain(&self.service).any(|ranges| ranges.get(IpFamily::V6).is_some())
    }

    /// The families that the cluster will have, if it had the ranges `before`.
    pub fn families(self, before: Ranges) -> PerFamily<IpFamily> {
        self.cluster.or(self.service).unwrap_or(before.cluster).families()
    }

    /// Adds the secondary ranges of `cluster` to flags that name only its primary ones.
    #[must_use]
    pub fn with_secondary_of(self, cluster: Ranges) -> Self {
        let extend = |given, both| if keeps(both, given) { both } else { given };
        Self {
            cluster: self.cluster.map(|given| extend(given, cluster.cluster)),
            service: self.service.map(|given| extend(given, cluster.service)),
        }
    }

    /// Fills the ranges not given by flags from `before`.
    pub fn or(self, before: Ranges) -> anyhow::Result<Ranges> {
        check(Ranges {
            cluster: self.cluster.unwrap_or(before.cluster),
            service: self.service.unwrap_or(before.service),
        })
    }

    /// Fills the ranges not given by flags with the first candidates that overlap none of `taken`.
    /// If all are taken, the default is used, so that the caller's check can name the conflict.
    pub fn or_free(self, taken: &[IpRange]) -> anyhow::Result<Ranges> {
        let free = |range: &IpRange, other: Option<IpRanges>| {
            !taken.iter().any(|taken| taken.overlaps(*range))
                && other.is_none_or(|other| !other.overlaps(*range))
        };
        let usual = Ranges::default();
        let pick = |candidates: Vec<IpRange>, other| {
            candidates.into_iter().find(|range| free(range, other)).map(IpRanges::from)
        };
        let cluster = self.cluster.or_else(|| pick(cluster_candidates(), self.service));
        let cluster = cluster.unwrap_or(usual.cluster);
        let service = self.service.or_else(|| pick(service_candidates(), Some(cluster)));
        check(Ranges { cluster, service: service.unwrap_or(usual.service) })
    }
}

fn check(ranges: Ranges) -> anyhow::Result<Ranges> {
    let Ranges { cluster, service } = ranges;
    ensure!(
        cluster.families() == service.families(),
        "--cluster-cidr {cluster} and --service-cidr {service} must have the same IP families, in \
         the same order; give both flags"
    );
    ensure!(
        !service.iter().any(|range| cluster.overlaps(range)),
        "--cluster-cidr {cluster} and --service-cidr {service} overlap; choose another for one of them"
    );
    Ok(ranges)
}

fn parse_pod_ranges(text: &str) -> anyhow::Result<IpRanges> {
    let ranges = parse_ranges(text, node_prefix_length)?;

    // A node's two subnets have the same index, so the secondary range needs every index.
    if let Some(secondary) = ranges.secondary() {
        let primary = ranges.primary();
        let index_bits =
            |range: IpRange| node_prefix_length(range.family()) - range.prefix_length();
        ensure!(
            index_bits(secondary) >= index_bits(primary),
            "{secondary} has room for fewer nodes than {primary}; a node takes a /24 of IPv4 and a \
             /64 of IPv6, so a /16 goes with a /56"
        );
    }
    Ok(ranges)
}

fn parse_service_ranges(text: &str) -> anyhow::Result<IpRanges> {
    let ranges = parse_ranges(text, |family| family.bits() - SERVICE_HOST_BITS_MIN)?;
    for range in ranges.iter() {
        let prefix_min = range.family().bits().saturating_sub(SERVICE_HOST_BITS_MAX);
        ensure!(
            range.prefix_length() >= prefix_min,
            "{range} is too large; its prefix must be /{prefix_min} at least"
        );
    }
    Ok(ranges)
}

fn parse_ranges(text: &str, prefix_max: fn(IpFamily) -> u8) -> anyhow::Result<IpRanges> {
    let ranges: IpRanges = text.parse().map_err(anyhow::Error::msg)?;
    for range in ranges.iter() {
        let prefix_max = prefix_max(range.family());
        ensure!(
            range.prefix_length() <= prefix_max,
            "{range} is too small; its prefix may be /{prefix_max} at most"
        );
        ensure!(
            !RESERVED_IPV6.into_iter().any(|reserved| known(reserved).overlaps(range)),
            "{range} has reserved addresses; choose a private range within fd00::/8"
        );
    }
    Ok(ranges)
}

fn cluster_candidates() -> Vec<IpRange> {
    let ten = (244..=255).map(|second| format!("10.{second}.0.0/16"));
    ten.chain(private_b()).map(|text| known(&text)).collect()
}

fn service_candidates() -> Vec<IpRange> {
    let ten = (96..240).step_by(16).map(|second| format!("10.{second}.0.0/12"));
    ten.chain(private_b()).map(|text| known(&text)).collect()
}

/// For machines whose VPN takes all of 10.0.0.0/8.
fn private_b() -> impl Iterator<Item = String> {
    (16..=31).map(|second| format!("172.{second}.0.0/16"))
}

fn known(text: &str) -> IpRange {
    text.parse().expect("a range of this program's own making")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(cluster: Option<&str>, service: Option<&str>) -> RequestedRanges {
        let [cluster_cidr, service_cidr] = [cluster, service].map(|text| text.map(str::to_owned));
        RequestedRanges::parse(&Cidrs { cluster_cidr, service_cidr }).expect("ranges")
    }

    /// Goal: flags win, and everything else keeps out of the way of what is there.
    #[test]
    fn a_first_start_takes_what_is_free() {
        for (flags, taken, cluster, service) in [
            ((None, None), &[][..], "10.244.0.0/16", "10.96.0.0/12"),
            ((None, None), &["10.244.0.0/24", "10.96.0.0/12"], "10.245.0.0/16", "10.112.0.0/12"),
            ((None, None), &["10.0.0.0/8", "172.17.0.0/16"], "172.16.0.0/16", "172.18.0.0/16"),
            ((Some("10.96.0.0/16"), None), &[], "10.96.0.0/16", "10.112.0.0/12"),
            ((None, Some("10.244.0.0/20")), &[], "10.245.0.0/16", "10.244.0.0/20"),
            ((Some("10.9.0.0/16"), None), &["10.9.0.0/16"], "10.9.0.0/16", "10.96.0.0/12"),
            ((None, None), &["10.0.0.0/8", "172.16.0.0/12"], "10.244.0.0/16", "10.96.0.0/12"),
        ] {
            let taken: Vec<IpRange> = taken.iter().map(|text| known(text)).collect();
            let ranges = requested(flags.0, flags.1).or_free(&taken).expect("ranges");
            let expected =
                Ranges { cluster: known(cluster).into(), service: known(service).into() };
            assert_eq!(ranges, expected, "{flags:?} beside {taken:?}");
        }
    }

    #[test]
    fn a_later_start_keeps_what_it_had() {
        let before =
            Ranges { cluster: known("10.9.0.0/16").into(), service: known("10.8.0.0/16").into() };
        assert_eq!(requested(None, None).or(before).expect("ranges"), before);
        let moved = requested(None, Some("10.7.0.0/16")).or(before).expect("ranges");
        assert_eq!(moved, Ranges { service: known("10.7.0.0/16").into(), ..before });
        let error = requested(None, Some("10.9.0.0/16")).or(before).expect_err("one range twice");
        assert!(error.to_string().contains("overlap"), "{error}");
    }

    #[test]
    fn only_a_further_family_keeps_the_ranges() {
        let single = Ranges::default();
        let with =
            |cluster, service| requested(Some(cluster), Some(service)).or(single).expect("ranges");
        let dual = with("10.244.0.0/16,fd00:1::/56", "10.96.0.0/12,fd00:2::/112");
        let swapped = with("fd00:1::/56,10.244.0.0/16", "fd00:2::/112,10.96.0.0/12");
        assert!(dual.keeps(single) && dual.keeps(dual));
        assert!(!single.keeps(dual) && !swapped.keeps(single));
        assert_eq!(swapped.bridge().to_string(), "fd00:1::1");

        let flags = RequestedRanges::exactly(single);
        assert_eq!(flags.with_secondary_of(dual), RequestedRanges::exactly(dual));
        assert_eq!(flags.with_secondary_of(swapped), flags);
    }
}
