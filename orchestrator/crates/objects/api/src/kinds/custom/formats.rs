//! The `format`s of strings that are validated. Any other format allows everything.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, LazyLock};

use crate::validate::names;
use crate::{bytes, pattern, time};

/// Whether a text has a match; the pattern is compiled at its first use.
macro_rules! is_match {
    ($text:expr, $pattern:expr) => {{
        static PATTERN: LazyLock<Arc<pattern::Pattern>> =
            LazyLock::new(|| pattern::compile($pattern).expect("a test compiles it"));
        PATTERN.is_match($text)
    }};
}

pub(crate) fn allows(format: &str, text: &str) -> bool {
    match format.replace('-', "").as_str() {
        "bsonobjectid" => is_match!(text, "^[[:xdigit:]]{24}$"),
        "byte" => bytes::decode(text).is_ok(),
        "cidr" => text.split_once('/').is_some_and(|(address, bits)| {
            let most = if address.contains(':') { 128 } else { 32 };
            is_address(address) && bits.parse::<u8>().is_ok_and(|bits| bits <= most)
        }),
        "creditcard" => is_credit_card(text),
        "date" => {
            is_match!(text, r"^\d{4}-\d\d-\d\d$") && text.parse::<jiff::civil::Date>().is_ok()
        }
        "datetime" => text.split_once(['T', 't']).is_some_and(|(date, time)| {
            allows("date", date)
                && is_match!(time, r"^([01]\d|2[0-3])(:[0-5]\d){2}(.\d+)?([Zz]|[+-]\d\d:\d\d)$")
        }),
        // One number with a unit anywhere is enough upstream.
        "duration" => time::openapi_duration(text).is_some(),
        "email" => {
            is_match!(text.trim(), r#"^([^<>]*<)?("[^"]+"|[^ @<>,;:"]+)@[^ @<>,;"]+>?( \(.*\))?$"#)
        }
        "hexcolor" => is_match!(text, "^#?([[:xdigit:]]{3}){1,2}$"),
        "hostname" => is_hostname(text),
        "ipv4" => text.contains('.') && is_address(text),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "isbn" => allows("isbn10", text) || allows("isbn13", text),
        "isbn10" => {
            is_match!(text, r"^[\s-]*(\d[\s-]*){9}[\dX][\s-]*$")
                && checksum(text, |nth, digit| (nth + 1) * digit).is_multiple_of(11)
        }
        "isbn13" => {
            is_match!(text, r"^[\s-]*(\d[\s-]*){13}$")
                && checksum(text, |nth, digit| (1 + nth % 2 * 2) * digit).is_multiple_of(10)
        }
        "k8slongname" => names::dns_subdomain(text).is_empty(),
        "k8sshortname" => names::dns_label(text).is_empty(),
        "mac" => [(':', 2), ('-', 2), ('.', 4), (' ', text.len())].into_iter().any(
            |(separator, digits)| {
                let is_group = |group: &str| {
                    group.len() == digits && group.bytes().all(|byte| byte.is_ascii_hexdigit())
                };
                text.split(separator).all(is_group)
                    && [12, 16, 40].contains(&(text.split(separator).count() * digits))
            },
        ),
        "rgbcolor" => {
            text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')')).is_some_and(|all| {
                all.split(',').map(|channel| channel.trim().parse::<u8>().is_ok()).eq([true; 3])
            })
        }
        "ssn" => is_match!(text, r"^\d{3}[- ]\d\d[- ]\d{4}$"),
        "uri" => is_match!(text, r"^(\*|(/|[A-Za-z][A-Za-z0-9+.-]*:)[^[:cntrl:]]*)$"),
        uuid @ ("uuid" | "uuid3" | "uuid4" | "uuid5") => {
            let digits = text.replace('-', "").to_lowercase();
            let version = &uuid[4..];
            is_match!(text, "^[[:xdigit:]]{8}(-?[[:xdigit:]]{4}){3}-?[[:xdigit:]]{12}$")
                && digits[12..].starts_with(version)
                && (version < "4" || digits[16..].starts_with(['8', '9', 'a', 'b']))
        }
        _ => true,
    }
}

/// Leading zeros are allowed.
fn is_address(text: &str) -> bool {
    let is_byte = |part: &str| !part.starts_with('+') && part.parse::<u8>().is_ok();
    text.parse::<IpAddr>().is_ok() || text.split('.').map(is_byte).eq([true; 4])
}

fn is_hostname(text: &str) -> bool {
    let is_label =
        |label: &str| label.len() <= 63 && is_match!(label, r"^[0-9\pS\pL]+(-+[0-9\pS\pL]+)*$");
    text.len() <= 255
        && text.split('.').all(is_label)
        && text
            .rsplit_once('.')
            .is_none_or(|(_, top)| top.len() > 1 && top.chars().all(char::is_alphabetic))
}

/// A known issuer, and Luhn's check.
fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let luhn = |nth: u32, digit: u32| if nth % 2 == 1 { digit * 2 % 10 + digit / 5 } else { digit };
    is_match!(
        &digits,
        r"^(4\d|4\d{4}|(5[1-5]|[36]5)\d{3}|6011\d|3[47]\d\d|30[0-5]|3[68]\d|2131|1800)\d{11}$"
    ) && checksum(&digits, luhn).is_multiple_of(10)
}

/// The sum of the weighted digits, numbered from the last. `X` is ten.
fn checksum(text: &str, weigh: fn(u32, u32) -> u32) -> u32 {
    let digits = text
        .chars()
        .rev()
        .filter_map(|letter| if letter == 'X' { Some(10) } else { letter.to_digit(10) });
    (0..).zip(digits).map(|(nth, digit)| weigh(nth, digit)).sum()
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_format_tells_good_from_bad() {
        for (format, good, bad) in [
            ("bsonobjectid", "507f1f77bcf86cd799439011", "507f"),
            ("byte", "YQ==", "a"),
            ("cidr", "010.0.0.0/8", "10.0.0.0/33"),
            ("creditcard", "4111-1111-1111-1111", "4111-1111-1111-1112"),
            ("date", "2024-02-29", "2023-02-29"),
            ("date-time", "2014-12-15T19:30:20.000+01:00", "2014-12-15T19:30:20"),
            ("duration", "1h30m", "3 months"),
            ("email", "Ann <ann@example.com>", "ann"),
            ("hexcolor", "#fFf", "#ffff"),
            ("hostname", "a-b.example", "a-.example"),
            ("ipv4", "192.0.2.1", "::1"),
            ("ipv6", "::1", "192.0.2.1"),
            ("isbn", "0321751043", "0321751044"),
            ("isbn", "978-0321751041", "978-0321751042"),
            ("k8s-long-name", "a.b", "A"),
            ("k8s-short-name", "a", "a.b"),
            ("mac", "00:00:5e:00:53:01", "00:00:5e:00:53"),
            ("rgbcolor", "rgb(0, 1,255)", "rgb(0,1,256)"),
            ("ssn", "111-11-1111", "111-11"),
            ("uri", "https://example.com/a", "example.com"),
            (
                "uuid4",
                "025b0d74-00a2-4048-bf57-227c5111bb34",
                "025b0d74-00a2-3048-bf57-227c5111bb34",
            ),
        ] {
            assert!(super::allows(format, good) && !super::allows(format, bad), "{format}");
        }
    }
}
