//! Durations as text. Pure.
//!
//! Flags take Go's durations (`1h30m`, `1.5s`, `0`) and the further unit `d`, of 24 hours. Fields
//! and parameters of the Kubernetes API take only Go's: [`go_seconds`].

use std::time::Duration;

use jiff::SignedDuration;

/// Parses the value of a flag. A number needs a unit: a retention of `30` hardly means seconds.
pub fn parse(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(seconds(text)?).ok()
}

/// As [`parse`], for timeouts and grace periods: also `90` for seconds, `2 min` and `PT2M`.
pub fn parse_or_seconds(text: &str) -> Option<Duration> {
    if let Ok(seconds) = text.parse::<u32>() {
        return Some(Duration::from_secs(seconds.into()));
    }
    parse(text).or_else(|| text.parse::<SignedDuration>().ok()?.try_into().ok())
}

/// Reads the `--ttl` of a token, be it for clusters or for machines.
pub fn parse_ttl(text: &str) -> Result<Duration, &'static str> {
    const TEN_YEARS: Duration = Duration::from_secs(87_600 * 3600);
    let is_valid =
        |ttl: &Duration| ttl.is_zero() || (Duration::from_secs(1)..=TEN_YEARS).contains(ttl);
    parse(text).filter(is_valid).ok_or("expected 0, or a duration from 1s to 87600h")
}

/// Reads a duration as Go writes it, such as `1h30m` or `-5s`, in seconds.
pub fn go_seconds(text: &str) -> Option<f64> {
    if text.contains('d') { None } else { seconds(text) }
}

fn seconds(text: &str) -> Option<f64> {
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Some(0.0);
    }
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let mut seconds = 0.0;
    loop {
        let (number, after) = rest.split_at(rest.find(|letter| !is_numeric(letter))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let factor = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            "d" => 86_400.0,
            _ => return None,
        };
        seconds += number.parse::<f64>().ok()? * factor;
        if after.is_empty() {
            return Some(sign * seconds);
        }
        rest = after;
    }
}

/// As Go prints a duration, to the millisecond: `0s`, `823ms`, `1.2s`, `5m0s`, `1h0m2.345s`.
pub fn format(duration: Duration) -> String {
    let whole = duration.as_secs();
    let millis = duration.subsec_millis();
    let fraction = format!(".{millis:03}");
    let seconds = format!("{}{}s", whole % 60, fraction.trim_end_matches(['0', '.']));
    match whole {
        0 if millis > 0 => format!("{millis}ms"),
        0..60 => seconds,
        60..3600 => format!("{}m{seconds}", whole / 60),
        _ => format!("{}h{}m{seconds}", whole / 3600, whole / 60 % 60),
    }
}

/// As Go prints a short duration, to three digits after the point: `1.5s`, `320.125ms`.
pub fn format_latency(time: Duration) -> String {
    let micros = time.as_micros();
    if micros == 0 && !time.is_zero() {
        return format!("{}ns", time.as_nanos());
    }
    let (whole, part, unit) = match micros {
        0..1_000 => (micros, 0, "µs"),
        1_000..1_000_000 => (micros / 1_000, micros % 1_000, "ms"),
        _ => (micros / 1_000_000, micros / 1_000 % 1_000, "s"),
    };
    if part == 0 {
        return format!("{whole}{unit}");
    }
    let part = format!("{part:03}");
    format!("{whole}.{}{unit}", part.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_take_days_and_only_timeouts_take_bare_numbers() {
        for (text, seconds) in [("0", 0), ("+1.5m", 90), ("2d", 172_800), ("1d1h1s", 90_001)] {
            assert_eq!(parse(text), Some(Duration::from_secs(seconds)), "{text}");
            assert_eq!(parse_or_seconds(text), parse(text));
        }
        for text in ["120", "2 min", "PT2M"] {
            assert_eq!(parse(text), None);
            assert_eq!(parse_or_seconds(text), Some(Duration::from_secs(120)), "{text}");
        }
        for text in ["", "d", "-1s", "-1", "1h30", "1w", "99999999999999999999d"] {
            assert_eq!(parse_or_seconds(text), None, "{text}");
        }
    }

    #[test]
    fn go_has_a_sign_and_no_days() {
        assert_eq!(go_seconds("-1m30s"), Some(-90.0));
        assert_eq!(go_seconds("1d"), None);
    }

    #[test]
    fn durations_are_printed_as_by_go() {
        for text in ["0s", "823ms", "1.2s", "10s", "5m0s", "1m2.045s", "25h0m0s"] {
            assert_eq!(parse(text).map(format).as_deref(), Some(text));
        }
    }

    #[test]
    fn latencies_keep_three_digits() {
        for (micros, text) in
            [(0, "0µs"), (7, "7µs"), (1_500, "1.5ms"), (320_125, "320.125ms"), (2_010_000, "2.01s")]
        {
            assert_eq!(format_latency(Duration::from_micros(micros)), text);
        }
    }
}
