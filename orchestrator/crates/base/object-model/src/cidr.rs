//! The IPv4 range of the released library. The product uses [`IpRange`], which has both families.

use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net};

use crate::ip::{IpRange, IpRanges};

/// An IPv4 range such as `10.96.0.0/12`, without host bits. Ordered by address, then by prefix.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(into = "String", try_from = "String")]
pub struct Cidr(Ipv4Net);

impl Cidr {
    /// Parses a range that may have blanks or host bits, or be a single address.
    pub fn lenient(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/').unwrap_or((text, "32"));
        Some(Self(parse_parts(address.trim(), prefix.trim())?.trunc()))
    }

    /// First address.
    pub fn network(self) -> Ipv4Addr {
        self.0.network()
    }

    /// Last address.
    pub fn last(self) -> Ipv4Addr {
        self.0.broadcast()
    }

    /// Bits that all addresses share.
    pub fn prefix_length(self) -> u8 {
        self.0.prefix_len()
    }

    /// How many addresses there are.
    pub fn size(self) -> u64 {
        1 << (32 - self.prefix_length())
    }

    /// The nth address.
    pub fn nth(self, n: u64) -> Option<Ipv4Addr> {
        if n >= self.size() {
            return None;
        }
        let offset = u32::try_from(n).ok()?;
        Some((u32::from(self.network()) + offset).into())
    }

    /// Whether an address is in the range.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        self.0.contains(&address)
    }

    /// Whether two ranges share an address.
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.network()) || other.contains(self.network())
    }
}

/// Parses with `std`, because `Ipv4Net`'s parser accepts other inputs, such as `010.0.0.0/8`.
fn parse_parts(address: &str, prefix: &str) -> Option<Ipv4Net> {
    Ipv4Net::new(address.parse().ok()?, prefix.parse().ok()?).ok()
}

impl FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("{text:?} is not an IPv4 range such as 10.96.0.0/12");
        let (address, prefix) = text.split_once('/').ok_or_else(bad)?;
        let range = parse_parts(address, prefix).ok_or_else(bad)?;
        if range != range.trunc() {
            return Err(format!("{text:?} is not a range: bits are set after the prefix"));
        }
        Ok(Self(range))
    }
}

impl From<Cidr> for IpRange {
    fn from(range: Cidr) -> Self {
        Self(range.0.into())
    }
}

impl From<Cidr> for IpRanges {
    fn from(range: Cidr) -> Self {
        IpRange::from(range).into()
    }
}

impl IpRange {
    /// The range as the released library has it. `None` for IPv6.
    pub fn to_ipv4(self) -> Option<Cidr> {
        match self.0 {
            IpNet::V4(range) => Some(Cidr(range)),
            IpNet::V6(_) => None,
        }
    }
}

impl From<Cidr> for String {
    fn from(range: Cidr) -> Self {
        range.to_string()
    }
}

impl TryFrom<String> for Cidr {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl std::fmt::Display for Cidr {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}/{}", self.network(), self.prefix_length())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read_and_counted() {
        let range: Cidr = "10.96.0.0/12".parse().expect("valid");
        assert_eq!(range.to_string(), "10.96.0.0/12");
        assert_eq!(range.nth(1), Some(Ipv4Addr::new(10, 96, 0, 1)));
        assert_eq!(range.size(), 1 << 20);
        assert!(range.nth(1 << 20).is_none());
        assert!(range.contains(Ipv4Addr::new(10, 111, 255, 255)));
        assert!(!range.contains(Ipv4Addr::new(10, 112, 0, 0)));
        let all: Cidr = "0.0.0.0/0".parse().expect("valid");
        assert!(all.overlaps(range) && range.overlaps(all));
    }

    #[test]
    fn spellings_and_order_are_ours() {
        let strict = |text: &str| text.parse::<Cidr>().ok();
        assert_eq!(strict("010.0.0.0/8"), None);
        assert_eq!(strict("10.0.0.0/008"), strict("10.0.0.0/8"));
        assert_eq!(Cidr::lenient(" 10.1.2.3 / 8 "), strict("10.0.0.0/8"));
        assert_eq!(Cidr::lenient("10.1.2.3").map(Cidr::last), Some(Ipv4Addr::new(10, 1, 2, 3)));
        assert!(["9.0.0.0/24", "10.0.0.0/8", "10.0.0.0/16"].map(strict).is_sorted());
    }

    #[test]
    fn what_is_no_range_is_refused() {
        for bad in ["10.96.0.0", "10.96.0.1/12", "10.96.0.0/33", "::/0", ""] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad}");
        }
    }
}
