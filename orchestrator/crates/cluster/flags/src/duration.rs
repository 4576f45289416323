//! The bounds of the flags that take a duration. [`base::duration`] has their syntax. Pure.

use std::time::Duration;

use base::duration::{parse, parse_or_seconds};

const DAY: Duration = Duration::from_hours(24);

/// A grace period or a timeout.
pub fn below_a_day(text: &str) -> Result<Duration, &'static str> {
    let duration = parse_or_seconds(text).filter(|duration| *duration < DAY);
    duration.ok_or("expected a duration below 24h, such as 30s or 1m30s")
}

/// How long something is kept.
pub(crate) fn retention(text: &str) -> Result<Duration, &'static str> {
    parse(text).ok_or("expected 0, or a duration such as 36h or 30d")
}

pub(crate) fn request_timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = parse_or_seconds(text).filter(|timeout| !timeout.is_zero());
    timeout.ok_or("a duration such as 90s or 5m is needed")
}

/// A kubelet renews its Lease every 10 s, and needs a few more when its master fails.
pub(crate) fn node_grace_period(text: &str) -> Result<Duration, &'static str> {
    let period = below_a_day(text)?;
    if period.as_secs() < 15 {
        return Err("nodes report every 10s, so give at least 15s");
    }
    Ok(period)
}

pub(crate) fn member_grace_period(text: &str) -> Result<Duration, &'static str> {
    let period = below_a_day(text)?;
    if period.as_secs() < 2 {
        return Err("expected 2s to 24h");
    }
    Ok(period)
}

/// The life of a certificate.
pub fn certificate_life(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(5)..=Duration::from_hours(87_600);
    parse(text).filter(|life| allowed.contains(life)).ok_or("expected a duration from 5s to 87600h")
}

#[cfg(test)]
mod tests {
    use clap::Args as _;

    use super::*;

    #[test]
    fn durations_are_those_of_go_or_seconds() {
        for (text, seconds) in [("0", 0), ("0s", 0), ("45", 45), ("1m30s", 90), ("2h", 7200)] {
            assert_eq!(below_a_day(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "-1", "-5s", "soon", "9223372036854775807"] {
            assert!(below_a_day(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_flags_of_up_share_one_syntax() {
        let parsed = |flag: &str, text: &str| {
            let up = crate::Up::augment_args(clap::Command::new("up"));
            let matches = up.try_get_matches_from(["up", &format!("--{flag}={text}")]).ok()?;
            matches.get_one(&flag.replace('-', "_")).map(Duration::as_secs)
        };
        for flag in ["history-retention", "log-retention", "cluster-signing-duration"] {
            assert_eq!(parsed(flag, "2d"), Some(172_800), "{flag}");
            assert_eq!(parsed(flag, "30"), None, "{flag} hardly means seconds");
        }
        for flag in ["etcd-s3-timeout", "store-join-timeout", "shutdown-grace-period"] {
            assert_eq!(parsed(flag, "10"), Some(10), "{flag}");
            assert_eq!(parsed(flag, "0.5d"), Some(43_200), "{flag}");
        }
        assert_eq!(parsed("etcd-s3-timeout", "0"), None);
        assert_eq!(parsed("node-monitor-grace-period", "14"), None);
    }
}
