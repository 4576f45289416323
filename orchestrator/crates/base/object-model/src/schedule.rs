//! When a CronJob is due: `*/15 8-18 * * mon-fri`, `@daily`, `@every 90m`.
//!
//! The fields are those of crontab: minute, hour, day of the month, month and day of the week. If
//! both day fields are restricted, either may match. A local time that a daylight-saving change
//! skips does not fire, and a repeated one fires twice.

use std::sync::LazyLock;

use jiff::civil::Date;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp, ToSpan};

/// A schedule that does not fire within this many years never fires.
const YEARS_MAX: i16 = 5;
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// A parsed cron schedule.
#[derive(Debug, Clone, PartialEq)]
pub enum Schedule {
    /// A fixed interval: `@every`.
    Every(SignedDuration),
    /// Wall-clock times: five fields, or a descriptor such as `@daily`.
    Times(Box<Times>),
}

/// The five cron fields, each a bit set of the matching numbers, and their time zone.
#[derive(Debug, Clone, PartialEq)]
pub struct Times {
    minutes: Field,
    hours: Field,
    days: Field,
    months: Field,
    weekdays: Field,
    zone: TimeZone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Field {
    bits: u64,
    /// It was written as a star, and so restricts nothing.
    open: bool,
}

impl Field {
    fn has(self, number: i8) -> bool {
        u32::try_from(number).is_ok_and(|number| (self.bits >> number) & 1 == 1)
    }
}

/// The time zone database is bundled, so that all machines agree.
static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// The range of a field, and the names of its values.
struct Bounds {
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

/// A time zone by its name.
pub fn zone(name: &str) -> Result<TimeZone, String> {
    match name {
        "" | "UTC" => Ok(TimeZone::UTC),
        name => ZONES.get(name).map_err(|_| format!("unknown time zone {name}")),
    }
}

impl Schedule {
    /// Reads a schedule, whose times are those of `zone` unless it names another.
    pub fn parse(text: &str, zone: TimeZone) -> Result<Self, String> {
        if text.is_empty() {
            return Err("empty spec string".to_owned());
        }
        let named = text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ="));
        let (text, zone) = match named {
            None => (text, zone),
            Some(rest) => {
                let (name, text) = rest.split_once(' ').ok_or("invalid schedule format")?;
                let zone = self::zone(name)
                    .map_err(|why| format!("provided bad location {name}: {why}"))?;
                (text.trim(), zone)
            }
        };
        let text = match text {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            text => match text.strip_prefix("@every ") {
                Some(span) => return every(span).map(Self::Every),
                None if text.starts_with('@') => {
                    return Err(format!("unrecognized descriptor: {text}"));
                }
                None => text,
            },
        };
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else {
            let count = fields.len();
            let all = fields.join(" ");
            return Err(format!("expected exactly 5 fields, found {count}: [{all}]"));
        };
        Ok(Self::Times(Box::new(Times {
            minutes: field(minutes, &Bounds { min: 0, max: 59, names: &[] })?,
            hours: field(hours, &Bounds { min: 0, max: 23, names: &[] })?,
            days: field(days, &Bounds { min: 1, max: 31, names: &[] })?,
            months: field(months, &Bounds { min: 1, max: 12, names: &MONTHS })?,
            weekdays: field(weekdays, &Bounds { min: 0, max: 6, names: &DAYS })?,
            zone,
        })))
    }

    /// The next time after another, in whole seconds; `None` when there is none.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Every(span) => {
                Timestamp::from_second(after.as_second()).ok()?.checked_add(*span).ok()
            }
            Self::Times(times) => times.next(after),
        }
    }
}

impl Times {
    /// Searches from the next minute on, in the longest steps that cannot miss a match.
    fn next(&self, after: Timestamp) -> Option<Timestamp> {
        let minute = after.as_second().div_euclid(60);
        let mut at = Timestamp::from_second((minute + 1) * 60).ok()?;
        let last = self.zone.to_datetime(at).year() + YEARS_MAX;
        loop {
            let local = self.zone.to_datetime(at);
            let date = local.date();
            if date.year() > last {
                return None;
            }
            at = if !self.months.has(date.month()) {
                self.start_of(date.last_of_month().tomorrow().ok()?)?
            } else if !self.fits_day(date) {
                self.start_of(date.tomorrow().ok()?)?
            } else if !self.hours.has(local.hour()) {
                at.checked_add((60 - i64::from(local.minute())).minutes()).ok()?
            } else if !self.minutes.has(local.minute()) {
                at.checked_add(1.minute()).ok()?
            } else {
                return Some(at);
            };
        }
    }

    fn start_of(&self, date: Date) -> Option<Timestamp> {
        Some(date.to_zoned_datetime(self.zone.clone()).ok()?.timestamp())
    }

    fn fits_day(&self, date: Date) -> bool {
        let day = self.days.has(date.day());
        let weekday = self.weekdays.has(date.weekday().to_sunday_zero_offset());
        if self.days.open || self.weekdays.open { day && weekday } else { day || weekday }
    }
}

/// Reads a list of ranges with steps.
fn field(text: &str, bounds: &Bounds) -> Result<Field, String> {
    let mut all = Field { bits: 0, open: false };
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let one = range(part, bounds)?;
        all = Field { bits: all.bits | one.bits, open: all.open | one.open };
    }
    Ok(all)
}

fn range(text: &str, bounds: &Bounds) -> Result<Field, String> {
    let parts: Vec<&str> = text.split('/').collect();
    let ends: Vec<&str> = parts[0].split('-').collect();
    let star = matches!(ends[0], "*" | "?");
    let (first, mut last) = match ends[..] {
        _ if star => (bounds.min, bounds.max),
        [one] => (number(one, bounds)?, number(one, bounds)?),
        [first, last] => (number(first, bounds)?, number(last, bounds)?),
        _ => return Err(format!("too many hyphens: {text}")),
    };
    let step = match parts[..] {
        [_] => 1,
        [_, step] => {
            // `N/step` runs from `N` to the end of the range.
            if ends.len() == 1 {
                last = bounds.max;
            }
            number(step, &Bounds { names: &[], ..*bounds })?
        }
        _ => return Err(format!("too many slashes: {text}")),
    };
    let Bounds { min, max, .. } = bounds;
    if first < *min {
        return Err(format!("beginning of range ({first}) below minimum ({min}): {text}"));
    }
    if last > *max {
        return Err(format!("end of range ({last}) above maximum ({max}): {text}"));
    }
    if first > last {
        return Err(format!("beginning of range ({first}) beyond end of range ({last}): {text}"));
    }
    if step == 0 {
        return Err(format!("step of range should be a positive number: {text}"));
    }
    let numbers = (first..=last).step_by(usize::try_from(step).unwrap_or(usize::MAX));
    Ok(Field { bits: numbers.fold(0, |bits, one| bits | (1 << one)), open: star && step == 1 })
}

fn number(text: &str, bounds: &Bounds) -> Result<u32, String> {
    let named = bounds.names.iter().position(|name| name.eq_ignore_ascii_case(text));
    if let Some(nth) = named {
        return Ok(bounds.min + u32::try_from(nth).expect("there are twelve names at most"));
    }
    let why = |_| {
        let why = format!("strconv.Atoi: parsing {text:?}: invalid syntax");
        format!("failed to parse int from {text}: {why}")
    };
    let number: i64 = text.parse().map_err(why)?;
    if number < 0 {
        return Err(format!("negative number ({number}) not allowed: {text}"));
    }
    Ok(u32::try_from(number).unwrap_or(u32::MAX))
}

/// Parses a duration such as `1h30m`, rounded down to whole seconds and at least one.
fn every(text: &str) -> Result<SignedDuration, String> {
    let wrong = || format!("failed to parse duration {text}: time: invalid duration {text:?}");
    let seconds = super::time::duration_seconds(text).ok_or_else(wrong)?;
    let span = SignedDuration::try_from_secs_f64(seconds.max(1.0).floor());
    span.map_err(|_| wrong())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().expect("a valid time")
    }

    /// The next `count` times of a schedule.
    fn next(text: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
        let zone = super::zone(zone).expect("a known zone");
        let schedule = Schedule::parse(text, zone).expect("a valid schedule");
        let times = std::iter::successors(schedule.next(at(after)), |last| schedule.next(*last));
        times.take(count).map(|time| time.to_string()).collect()
    }

    #[test]
    fn fields_restrict_and_days_of_both_kinds_add_up() {
        let from = "2026-01-01T00:00:30.5Z";
        for (text, times) in [
            ("*/15 * * * *", ["2026-01-01T00:15:00Z", "2026-01-01T00:30:00Z"]),
            ("5 4 * * sun", ["2026-01-04T04:05:00Z", "2026-01-11T04:05:00Z"]),
            ("0 0 13 * 5", ["2026-01-02T00:00:00Z", "2026-01-09T00:00:00Z"]),
            ("0 0 13 * *", ["2026-01-13T00:00:00Z", "2026-02-13T00:00:00Z"]),
            ("0 0 29 2 *", ["2028-02-29T00:00:00Z", "2032-02-29T00:00:00Z"]),
            ("30 6-16/4 * * 1-5", ["2026-01-01T06:30:00Z", "2026-01-01T10:30:00Z"]),
            ("0 20/2 * JAN,Mar ?", ["2026-01-01T20:00:00Z", "2026-01-01T22:00:00Z"]),
            ("@hourly", ["2026-01-01T01:00:00Z", "2026-01-01T02:00:00Z"]),
            ("@every 1h30m", ["2026-01-01T01:30:30Z", "2026-01-01T03:00:30Z"]),
        ] {
            assert_eq!(next(text, "", from, 2), times, "{text}");
        }
        assert!(next("59 23 31 2 *", "", from, 1).is_empty(), "there is no such day");
    }

    #[test]
    fn clocks_that_change_skip_and_repeat() {
        let zone = "America/New_York";
        let spring = next("30 2 * * *", zone, "2026-03-07T12:00:00Z", 2);
        assert_eq!(spring, ["2026-03-09T06:30:00Z", "2026-03-10T06:30:00Z"]);
        let autumn = next("30 1 * * *", zone, "2026-10-31T12:00:00Z", 3);
        assert_eq!(
            autumn,
            ["2026-11-01T05:30:00Z", "2026-11-01T06:30:00Z", "2026-11-02T06:30:00Z"]
        );
        let own = next("TZ=Asia/Tokyo 0 9 * * *", zone, "2026-01-01T00:00:00Z", 1);
        assert_eq!(own, ["2026-01-02T00:00:00Z"]);
    }

    #[test]
    fn what_is_no_schedule_is_refused() {
        for (text, why) in [
            ("", "empty spec string"),
            ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
            ("61 * * * *", "end of range (61) above maximum (59): 61"),
            ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
            ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
            ("*/0 * * * *", "step of range should be a positive number: */0"),
            ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
            ("1/2/3 * * * *", "too many slashes: 1/2/3"),
            (
                "x * * * *",
                "failed to parse int from x: strconv.Atoi: parsing \"x\": invalid syntax",
            ),
            ("@reboot", "unrecognized descriptor: @reboot"),
            ("@every soon", "failed to parse duration soon: time: invalid duration \"soon\""),
            (
                "TZ=Mars/Crater * * * * *",
                "provided bad location Mars/Crater: unknown time zone Mars/Crater",
            ),
        ] {
            let actual = Schedule::parse(text, TimeZone::UTC).expect_err("no schedule");
            assert_eq!(actual, why);
        }
    }
}
