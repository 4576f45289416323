//! The value of `--at`, and the instant that it means.

use anyhow::{Context, Result, bail};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, civil};
use user_client::{Client, JSON};

use crate::print::text;

/// A time as users write it. Those without an offset are in the user's time zone.
#[derive(Debug, Clone, Copy)]
pub enum Moment {
    /// `10m`
    Ago(SignedDuration),
    /// `2026-01-02T15:04:05Z`
    Instant(Timestamp),
    /// `2026-01-02 15:04`
    Local(civil::DateTime),
    /// `15:04`: the last time that the clock showed it.
    Clock(civil::Time),
}

impl Moment {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let ago = base::duration::parse(text).and_then(|ago| ago.try_into().ok());
        ago.map(Self::Ago)
            .or_else(|| text.parse().ok().map(Self::Instant))
            .or_else(|| text.parse().ok().map(Self::Local))
            // A bare `10` is more likely a duration without its unit than ten o'clock.
            .or_else(|| text.parse().ok().filter(|_| text.contains(':')).map(Self::Clock))
            .ok_or(
                "expected a duration such as 10m, or a time such as 15:04 or 2026-01-02T15:04:05Z",
            )
    }

    /// The instant, counted from the server's clock, since that one dates the changes.
    pub(super) async fn resolve(self, client: &Client) -> Result<Timestamp> {
        let history = match client.get("/orchestrator/v1/history", JSON).await {
            // Kubernetes authorizes an unknown path before it looks for it.
            Err(error) if matches!(error.code(), Some(403 | 404)) => bail!(
                "--at needs a server that keeps history, and {} does not: {}",
                client.server(),
                error.message()
            ),
            answer => answer?,
        };
        let now = api::time::parse(text(&history["now"])).context("the server sent no time")?;
        self.seen_from(now, TimeZone::system()).context("--at is out of range")
    }

    pub fn seen_from(self, now: Timestamp, zone: TimeZone) -> Result<Timestamp, jiff::Error> {
        match self {
            Self::Ago(duration) => now.checked_sub(duration),
            Self::Instant(instant) => Ok(instant),
            Self::Local(time) => zone.to_timestamp(time),
            Self::Clock(time) => {
                let today = zone.to_datetime(now);
                let day =
                    if time <= today.time() { today.date() } else { today.date().yesterday()? };
                zone.to_timestamp(day.to_datetime(time))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_count_from_the_server_clock_in_the_local_zone() {
        let now = "2026-01-02T10:00:00Z".parse().expect("a time");
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        for (text, expected) in [
            ("1h30m", "2026-01-02T08:30:00Z"),
            ("1d", "2026-01-01T10:00:00Z"),
            ("11:45", "2026-01-02T09:45:00Z"),
            ("12:00:01", "2026-01-01T10:00:01Z"),
            ("2026-01-01 03:00", "2026-01-01T01:00:00Z"),
            ("2026-01-01T03:00:00.5-01:00", "2026-01-01T04:00:00.5Z"),
        ] {
            let instant = Moment::parse(text).expect(text).seen_from(now, zone.clone());
            assert_eq!(instant.expect(text).to_string(), expected);
        }
        for text in ["", "10", "-5m", "25:00", "yesterday"] {
            assert!(Moment::parse(text).is_err(), "{text}");
        }
    }
}
