//! Times as Kubernetes writes them: `metav1.Time` in whole seconds, `metav1.MicroTime` in
//! microseconds, both in UTC. And ages as kubectl prints them.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::temporal::DateTimePrinter;
use jiff::tz::Offset;

pub use base::duration::go_seconds as duration_seconds;

/// Reads an RFC 3339 time.
pub fn parse(text: &str) -> Option<Timestamp> {
    parse_canonical(text.as_bytes()).or_else(|| text.parse().ok())
}

/// Reads the forms of [`seconds`] and [`micros`], which nearly every time has.
fn parse_canonical(text: &[u8]) -> Option<Timestamp> {
    let (head, tail) = text.split_first_chunk::<19>()?;
    if [head[4], head[7], head[10], head[13], head[16]] != *b"--T::" {
        return None;
    }
    let nanos = match tail {
        [b'Z'] => 0,
        [b'.', fraction @ .., b'Z'] if fraction.len() == 6 => decimal(fraction)? * 1000,
        _ => return None,
    };

    let year = i16::try_from(decimal(&head[..4])?).ok()?;
    let pair = |at: usize| -> Option<i8> { decimal(&head[at..at + 2])?.try_into().ok() };
    let civil = DateTime::new(year, pair(5)?, pair(8)?, pair(11)?, pair(14)?, pair(17)?, nanos);
    Offset::UTC.to_timestamp(civil.ok()?).ok()
}

/// Reads up to nine digits.
fn decimal(digits: &[u8]) -> Option<i32> {
    digits.iter().try_fold(0, |number: i32, digit| {
        digit.is_ascii_digit().then(|| number * 10 + i32::from(digit - b'0'))
    })
}

/// Puts a duration of OpenAPI, which may also be `7d` or `2 hours`, into Go's syntax.
pub fn openapi_duration(text: &str) -> Option<String> {
    /// Abbreviations, the start of the word, and nanoseconds.
    const UNITS: [(&[&str], &str, u64); 8] = [
        (&["ns"], "nano", 1),
        (&["us", "µs"], "micro", 1_000),
        (&["ms"], "milli", 1_000_000),
        (&["s"], "sec", SECOND),
        (&["m"], "min", 60 * SECOND),
        (&["h", "hr"], "hour", 3600 * SECOND),
        (&["d"], "day", 24 * 3600 * SECOND),
        (&["w", "wk"], "week", 7 * 24 * 3600 * SECOND),
    ];
    const SECOND: u64 = 1_000_000_000;
    if duration_seconds(text).is_some() {
        return Some(text.to_owned());
    }
    let mut rest = text;
    let mut total = None::<u64>;
    while let Some(start) = rest.find(|letter: char| letter.is_ascii_digit()) {
        let after = rest[start..].trim_start_matches(|letter: char| letter.is_ascii_digit());
        let count: u64 = rest[start..rest.len() - after.len()].parse().ok()?;
        let word =
            after.trim_start().split(|letter: char| !letter.is_alphabetic()).next()?.to_lowercase();
        if let Some((.., each)) =
            UNITS.iter().find(|(short, long, _)| short.contains(&&*word) || word.starts_with(long))
        {
            total = Some(total.unwrap_or(0).saturating_add(count.saturating_mul(*each)));
        }
        rest = after;
    }
    Some(format!("{}ns", total?))
}

/// `2026-01-02T03:04:05Z`.
pub fn seconds(at: Timestamp) -> String {
    DateTimePrinter::new().precision(Some(0)).timestamp_to_string(&at)
}

/// `2026-01-02T03:04:05.000006Z`.
pub fn micros(at: Timestamp) -> String {
    DateTimePrinter::new().precision(Some(6)).timestamp_to_string(&at)
}

/// The time between two moments as kubectl prints an age: two units at most, and fewer the longer
/// it is. Clocks that differ a little must not show a negative age.
pub fn age(since: Timestamp, now: Timestamp) -> String {
    let seconds = now.as_second() - since.as_second();
    if seconds < -1 {
        return "<invalid>".into();
    }
    human(seconds.max(0))
}

/// A number of seconds as kubectl prints it.
pub fn human(seconds: i64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / 86_400;
    let pair = |big: i64, unit: char, small: i64, sub: char| {
        if small == 0 { format!("{big}{unit}") } else { format!("{big}{unit}{small}{sub}") }
    };
    match () {
        () if seconds < 120 => format!("{seconds}s"),
        () if minutes < 10 => pair(minutes, 'm', seconds % 60, 's'),
        () if minutes < 180 => format!("{minutes}m"),
        () if hours < 8 => pair(hours, 'h', minutes % 60, 'm'),
        () if hours < 48 => format!("{hours}h"),
        () if hours < 192 => pair(days, 'd', hours % 24, 'h'),
        () if days < 365 * 2 => format!("{days}d"),
        () if days < 365 * 8 => pair(days / 365, 'y', days % 365, 'd'),
        () => format!("{}y", days / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The dashboard's tests read the same cases.
    #[test]
    fn ages_read_as_kubectl_prints_them() {
        let cases: serde_json::Value =
            serde_json::from_str(include_str!("format_cases.json")).expect("valid JSON");
        for case in cases["ages"].as_array().expect("a list") {
            assert_eq!(case[1], human(case[0].as_i64().expect("seconds")), "{case}");
        }
    }

    #[test]
    fn nearly_canonical_times_are_read_as_jiff_reads_them() {
        for time in ["2024-02-29T23:59:50Z", "1969-12-31T20:00:00.000006Z", "9999-12-30T00:00:00Z"]
        {
            assert!(parse_canonical(time.as_bytes()).is_some());
            for at in 0..time.len() {
                for letter in ' '..='z' {
                    let text = format!("{}{letter}{}", &time[..at], &time[at + 1..]);
                    assert_eq!(parse(&text), text.parse::<Timestamp>().ok(), "{text}");
                }
            }
        }
    }

    #[test]
    fn times_survive_the_trip() {
        let at = parse("2026-01-02T03:04:05.000006Z").expect("a valid time");
        assert_eq!(seconds(at), "2026-01-02T03:04:05Z");
        assert_eq!(micros(at), "2026-01-02T03:04:05.000006Z");
        assert_eq!(parse("yesterday"), None);
    }
}
