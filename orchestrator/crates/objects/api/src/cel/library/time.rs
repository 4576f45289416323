//! Timestamps, of the years 1 to 9999, and durations, of 64 bits of nanoseconds.

use std::ops::RangeInclusive;

use chrono::{DateTime, Datelike as _, FixedOffset, TimeDelta, Timelike as _};

use super::{Called, conversion, failed, overflow};
use crate::cel::value::{DURATION, TIMESTAMP, optional};
use crate::cel::{Outcome, Value};

type Time = DateTime<FixedOffset>;

const UNIX_SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const SECOND: i64 = 1_000_000_000;

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    use Value::{Duration, Int, Timestamp};
    Ok(Some(match (name, args) {
        ("timestamp", [same @ Timestamp(_)]) | ("duration", [same @ Duration(_)]) => same.clone(),
        ("timestamp", [Value::String(text)]) => {
            timestamp(Some(parse_timestamp(text).ok_or_else(|| conversion::error(TIMESTAMP))?))?
        }
        ("timestamp", [Int(seconds)]) => {
            timestamp(DateTime::from_timestamp(*seconds, 0).map(|time| time.fixed_offset()))?
        }
        ("duration", [Value::String(text)]) => {
            Duration(parse_duration(text).ok_or_else(|| conversion::error(DURATION))?)
        }
        ("int", [Timestamp(time)]) => Int(time.timestamp()),
        ("int", [Duration(span)]) => Int(span.num_nanoseconds().ok_or_else(overflow)?),
        ("string", [Timestamp(time)]) => timestamp_text(time).into(),
        ("string", [Duration(span)]) => {
            format!("{}s", span.num_seconds() as f64 + f64::from(span.subsec_nanos()) / 1e9).into()
        }
        ("optional.ofNonZeroValue", [Timestamp(time)])
            if time.timestamp() == *UNIX_SECONDS.start() && time.nanosecond() == 0 =>
        {
            optional(None)
        }

        ("_+_", [Timestamp(time), Duration(span)] | [Duration(span), Timestamp(time)]) => {
            timestamp(time.checked_add_signed(*span))?
        }
        ("_-_", [Timestamp(time), Duration(span)]) => timestamp(time.checked_sub_signed(*span))?,
        ("_-_", [Timestamp(a), Timestamp(b)]) => duration(Some(*a - *b))?,
        ("_+_", [Duration(a), Duration(b)]) => duration(a.checked_add(b))?,
        ("_-_", [Duration(a), Duration(b)]) => duration(a.checked_sub(b))?,

        ("getSeconds", [Duration(span)]) => Int(span.num_seconds()),
        ("getMilliseconds", [Duration(span)]) => Int(span.num_milliseconds()),
        (_, [Timestamp(time)]) => return Ok(field(name, time, 0)),
        (_, [Timestamp(time), Value::String(zone)]) if name.starts_with("get") => {
            let offset = offset_seconds(zone, time);
            let offset = offset.ok_or_else(|| failed(format!("unknown time zone {zone}")))?;
            return Ok(field(name, time, offset));
        }
        _ => return Ok(None),
    }))
}

fn timestamp(time: Option<Time>) -> Outcome {
    let time = time.filter(|time| UNIX_SECONDS.contains(&time.timestamp()));
    time.map(Value::Timestamp).ok_or_else(|| failed("timestamp overflow"))
}

fn duration(span: Option<TimeDelta>) -> Outcome {
    span.filter(|span| span.num_nanoseconds().is_some()).map(Value::Duration).ok_or_else(overflow)
}

/// A field of the calendar or the clock, `offset` seconds east of UTC.
fn field(getter: &str, time: &Time, offset: i64) -> Option<Value> {
    let local = DateTime::from_timestamp(time.timestamp() + offset, 0)?;
    let number = match getter {
        "getFullYear" => return Some(Value::Int(local.year().into())),
        "getMonth" => local.month0(),
        "getDate" => local.day(),
        "getDayOfMonth" => local.day0(),
        "getDayOfWeek" => local.weekday().num_days_from_sunday(),
        "getDayOfYear" => local.ordinal0(),
        "getHours" => local.hour(),
        "getMinutes" => local.minute(),
        "getSeconds" => local.second(),
        "getMilliseconds" => time.timestamp_subsec_millis(),
        _ => return None,
    };
    Some(Value::Int(number.into()))
}

/// The offset of a zone such as `-08:00` or `Europe/Paris` at a time.
fn offset_seconds(name: &str, time: &Time) -> Option<i64> {
    if let Some((hours, minutes)) = name.split_once(':') {
        let hours = i64::from(hours.parse::<i16>().ok()?);
        let minutes = i64::from(minutes.parse::<i16>().ok()?);
        let sign = if name.starts_with('-') { -1 } else { 1 };
        return Some(hours * 3600 + sign * minutes * 60);
    }
    // All masters must agree, so their own zone counts as UTC.
    if matches!(name, "" | "UTC" | "Local") {
        return Some(0);
    }

    // jiff ignores the case of a name, and its timestamps end a day before CEL's.
    let zone = crate::schedule::zone(name).ok().filter(|zone| zone.iana_name() == Some(name))?;
    let at = jiff::Timestamp::from_second(time.timestamp()).unwrap_or(jiff::Timestamp::MAX);
    Some(zone.to_offset(at).seconds().into())
}

/// RFC 3339 as Go reads it: with capitals and without leap seconds, but also with a decimal comma
/// or an hour of one digit.
fn parse_timestamp(text: &str) -> Option<Time> {
    if !text.is_ascii() || text.ends_with('z') {
        return None;
    }
    let (date, clock) = text.split_once('T')?;
    let (hour, rest) = clock.split_once(':').filter(|(hour, _)| !hour.is_empty())?;
    let strict = format!("{date}T{hour:0>2}:{}", rest.replace(',', "."));
    Time::parse_from_rfc3339(&strict).ok().filter(|time| i64::from(time.nanosecond()) < SECOND)
}

/// Go's `RFC3339Nano`, which has no trailing zeros.
fn timestamp_text(time: &Time) -> String {
    let fraction = format!(".{:09}", time.nanosecond());
    let zone = time.offset().to_string().replace("+00:00", "Z");
    format!("{}{}{zone}", time.format("%Y-%m-%dT%H:%M:%S"), fraction.trim_end_matches(['0', '.']))
}

/// Reads Go's syntax to the nanosecond, which seconds in a double cannot hold.
fn parse_duration(text: &str) -> Option<TimeDelta> {
    // This checks the syntax, so that numbers and units alternate below.
    crate::time::duration_seconds(text)?;
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let unsigned = text.trim_start_matches(['+', '-']);
    let numbers = unsigned.split(char::is_alphabetic).filter(|number| !number.is_empty());
    let units = unsigned.split(is_numeric).filter(|unit| !unit.is_empty());

    let mut total = 0_i128;
    for (number, unit) in numbers.zip(units) {
        let unit = i128::from(match unit {
            "h" => 3600 * SECOND,
            "m" => 60 * SECOND,
            "s" => SECOND,
            "ms" => 1_000_000,
            "ns" => 1,
            _microseconds => 1000,
        });
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let whole: u64 = format!("0{whole}").parse().ok()?;
        let digits = fraction.bytes().map(|digit| i128::from(digit - b'0'));
        let fraction = digits.rfold(0, |finer, digit| (digit * unit + finer) / 10);
        total = total.checked_add(i128::from(whole) * unit + fraction)?;
    }
    let total = if text.starts_with('-') { -total } else { total };
    i64::try_from(total).ok().map(TimeDelta::nanoseconds)
}
