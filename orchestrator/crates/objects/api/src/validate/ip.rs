//! Validation of IP addresses and CIDRs in fields that predate strict validation.
//!
//! Such fields once accepted IPv4 addresses with leading zeros, IPv4-mapped IPv6 addresses and
//! CIDRs with host bits set. New values of these forms are rejected, because programs interpret
//! them differently; stored ones may stay.

use std::net::{IpAddr, Ipv6Addr};

/// Reads an address as the old rules did: numbers of IPv4 addresses may have leading zeros.
pub(crate) fn parse_sloppy(text: &str) -> Option<IpAddr> {
    if text.contains(':') {
        return text.parse::<Ipv6Addr>().ok().map(IpAddr::from);
    }
    let number = |text: &str| {
        let digits = text.bytes().all(|byte| byte.is_ascii_digit());
        if digits { text.parse::<u8>().ok() } else { None }
    };
    let numbers: Vec<u8> = text.split('.').map(number).collect::<Option<_>>()?;
    <[u8; 4]>::try_from(numbers).ok().map(IpAddr::from)
}

fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.to_ipv4_mapped().is_some())
}

/// Validates a new address strictly, and returns the error message.
pub(crate) fn address_error(text: &str) -> Option<&'static str> {
    let Some(address) = parse_sloppy(text) else {
        return Some("must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)");
    };
    if text.parse::<IpAddr>().is_err() {
        return Some("must not have leading 0s");
    }
    is_mapped(address).then_some("must not be an IPv4-mapped IPv6 address")
}

/// The warning about a valid address in non-canonical form.
pub fn warning(field: &str, text: &str) -> Option<String> {
    let address = parse_sloppy(text)?;
    if address_error(text).is_some() {
        let usual = address.to_canonical().to_string();
        return Some(format!(
            "{field}: non-standard IP address {text:?} is invalid: use {usual:?}"
        ));
    }
    let usual = address.to_string();
    (usual != text).then(|| {
        format!("{field}: IPv6 address {text:?} should be in RFC 5952 canonical format ({usual:?})")
    })
}

/// A range of addresses of either family, such as `10.0.0.0/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    /// The address as it was written; bits beyond the length may be set.
    address: IpAddr,
    length: u8,
}

impl Range {
    /// Reads a range as the old rules did: all numbers may have leading zeros.
    pub(crate) fn parse_sloppy(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/')?;
        let address = parse_sloppy(address)?;
        let length = Some(length).filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))?;
        let length = length.parse().ok().filter(|length| *length <= bits(address))?;
        Some(Self { address, length })
    }

    /// The first address.
    fn first(self) -> IpAddr {
        let beyond = u32::from(bits(self.address) - self.length);
        match self.address {
            IpAddr::V4(address) => {
                let mask = u32::MAX.checked_shl(beyond).unwrap_or(0);
                IpAddr::V4((u32::from(address) & mask).into())
            }
            IpAddr::V6(address) => {
                let mask = u128::MAX.checked_shl(beyond).unwrap_or(0);
                IpAddr::V6((u128::from(address) & mask).into())
            }
        }
    }

    /// Whether another range is a strict subset of this one.
    pub(crate) fn has_within(self, other: Self) -> bool {
        let cut = Self { length: self.length, ..other };
        bits(self.address) == bits(other.address)
            && other.length > self.length
            && cut.first() == self.first()
    }

    /// The canonical text. An IPv4-mapped IPv6 range is written as IPv4.
    fn usual(self) -> String {
        let first = self.first();
        match first.to_canonical() {
            IpAddr::V4(address) if is_mapped(first) => format!("{address}/{}", self.length - 96),
            _ => format!("{first}/{}", self.length),
        }
    }
}

fn bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// Whether no number has leading zeros.
fn is_plain(range: &str) -> bool {
    range.split_once('/').is_some_and(|(address, length)| {
        address.parse::<IpAddr>().is_ok() && (length == "0" || !length.starts_with('0'))
    })
}

/// Validates a new CIDR strictly, and returns the error message.
pub(crate) fn cidr_error(text: &str) -> Option<&'static str> {
    let Some(range) = Range::parse_sloppy(text) else {
        return Some("must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)");
    };
    if !is_plain(text) {
        return Some("must not have leading 0s in IP or prefix length");
    }
    if is_mapped(range.address) {
        return Some("must not have an IPv4-mapped IPv6 address");
    }
    (range.first() != range.address).then_some("must not have bits set beyond the prefix length")
}

/// The warnings about a valid CIDR in non-canonical form.
pub(crate) fn range_warnings(field: &str, text: &str) -> Vec<String> {
    let Some(range) = Range::parse_sloppy(text) else { return Vec::new() };
    let usual = range.usual();
    let mut warnings = Vec::new();
    if range.first() != range.address {
        let one = format!("{}/{}", range.address, bits(range.address));
        warnings.push(format!(
            "{field}: CIDR value {text:?} is ambiguous in this context (should be {usual:?} or \
             {one:?}?)"
        ));
    }
    if !is_plain(text) || is_mapped(range.address) {
        warnings
            .push(format!("{field}: non-standard CIDR value {text:?} is invalid: use {usual:?}"));
    }
    if warnings.is_empty() && usual != text {
        warnings.push(format!(
            "{field}: IPv6 CIDR value {text:?} should be in RFC 5952 canonical format ({usual:?})"
        ));
    }
    warnings
}

/// [`address_error`] with the signature of a name validator.
pub fn address(text: &str) -> Vec<String> {
    address_error(text).map(str::to_owned).into_iter().collect()
}

/// [`cidr_error`] with the signature of a name validator.
pub fn range(text: &str) -> Vec<String> {
    cidr_error(text).map(str::to_owned).into_iter().collect()
}

/// Validates an address that must be in canonical form.
pub fn canonical(text: &str) -> Vec<String> {
    match text.parse::<IpAddr>().map(|address| address.to_string()) {
        Ok(usual) if usual != text => vec![format!("must be in canonical form ({usual:?})")],
        _ => address(text),
    }
}

/// Whether addresses or ranges are at most one of each family.
pub(crate) fn one_per_family(all: &[&str]) -> bool {
    match all {
        [] | [_] => true,
        [one, other] => one.contains(':') != other.contains(':'),
        _ => false,
    }
}

/// Validates an interface address: an address with a prefix length.
pub(crate) fn of_interface(text: &str) -> Vec<String> {
    match Range::parse_sloppy(text).map(|range| format!("{}/{}", range.address, range.length)) {
        None => vec![
            "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)".into(),
        ],
        Some(usual) if usual != text => vec![format!("must be in canonical form ({usual:?})")],
        Some(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_addresses_are_judged_strictly() {
        let invalid = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
        let cases = [
            ("10.0.0.1", None),
            ("FE80::1", None),
            ("010.0.0.1", Some("must not have leading 0s")),
            ("::ffff:1.2.3.4", Some("must not be an IPv4-mapped IPv6 address")),
            ("", Some(invalid)),
            ("1.2.3", Some(invalid)),
            ("1.2.3.256", Some(invalid)),
            ("1.2.3.+4", Some(invalid)),
            ("example.com", Some(invalid)),
        ];
        for (text, expected) in cases {
            assert_eq!(address_error(text), expected, "{text}");
        }
    }

    #[test]
    fn new_ranges_are_judged_strictly() {
        let invalid = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
        let zeros = "must not have leading 0s in IP or prefix length";
        let cases = [
            ("10.0.0.0/8", None),
            ("0.0.0.0/0", None),
            ("::/0", None),
            ("FD00::/64", None),
            ("10.0.0.1/8", Some("must not have bits set beyond the prefix length")),
            ("010.0.0.0/8", Some(zeros)),
            ("10.0.0.0/08", Some(zeros)),
            ("::ffff:1.2.3.0/120", Some("must not have an IPv4-mapped IPv6 address")),
            ("10.0.0.0/33", Some(invalid)),
            ("10.0.0.0/+8", Some(invalid)),
            ("10.0.0.0", Some(invalid)),
            ("", Some(invalid)),
        ];
        for (text, expected) in cases {
            assert_eq!(cidr_error(text), expected, "{text}");
        }
    }

    #[test]
    fn unusual_ranges_are_warned_of() {
        let cases: [(&str, &[&str]); 4] = [
            ("10.0.0.0/8", &[]),
            (
                "10.0.0.1/8",
                &["f: CIDR value \"10.0.0.1/8\" is ambiguous in this context (should be \
                   \"10.0.0.0/8\" or \"10.0.0.1/32\"?)"],
            ),
            (
                "::ffff:1.2.3.0/120",
                &["f: non-standard CIDR value \"::ffff:1.2.3.0/120\" is invalid: use \
                   \"1.2.3.0/24\""],
            ),
            (
                "FD00:0::/64",
                &["f: IPv6 CIDR value \"FD00:0::/64\" should be in RFC 5952 canonical format \
                   (\"fd00::/64\")"],
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(range_warnings("f", text), expected, "{text}");
        }
    }

    #[test]
    fn a_range_lies_within_a_larger_one() {
        let range = |text| Range::parse_sloppy(text).expect("a range");
        let within = |outer, inner| range(outer).has_within(range(inner));
        assert!(within("10.0.0.0/8", "10.1.0.0/16") && within("0.0.0.0/0", "1.2.3.4/32"));
        assert!(!within("10.0.0.0/8", "10.0.0.0/8") && !within("10.0.0.0/8", "11.0.0.0/16"));
        assert!(!within("::/0", "10.0.0.0/8"));
    }
}
