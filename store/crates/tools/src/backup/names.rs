//! The names of timelines, segments and files. They carry all that planning needs, so that a
//! listing is enough to find a point. Pure.

use std::fmt;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

use super::Point;

/// The name of a new timeline. It sorts after the `newest` one in its place, whatever the clock says.
pub(super) fn timeline(now: Timestamp, newest: Option<&str>, random: u32) -> String {
    let earliest = newest.and_then(|name| {
        let created: DateTime = name.split_once('Z')?.0.parse().ok()?;
        Offset::UTC.to_timestamp(created).ok()?.checked_add(SignedDuration::from_millis(1)).ok()
    });
    let created = earliest.map_or(now, |earliest| earliest.max(now));
    format!("{}-{random:08x}", created.strftime("%Y%m%dT%H%M%S%.3fZ"))
}

/// Whether a folder is a timeline. Other folders in the same place are left alone.
pub(super) fn is_timeline(name: &str) -> bool {
    const SHAPE: &[u8] = b"00000000T000000.000Z-00000000";
    let fits =
        |(byte, shape): (u8, &u8)| byte == *shape || *shape == b'0' && byte.is_ascii_hexdigit();
    name.len() == SHAPE.len() && name.bytes().zip(SHAPE).all(fits)
}

/// The name of a segment's folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentName {
    /// The point before its first change, and of its snapshot if it has one.
    pub(super) base: Point,
    /// Random, and not 0.
    pub(super) id: u64,
    /// The segment whose changes lead to `base`.
    pub(super) parent: Option<u64>,
}

impl SegmentName {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let [entry, revision, time, id, parent] = fields(name)?;
        let id = u64::from_str_radix(id, 16).ok()?;
        let parent = Some(u64::from_str_radix(parent, 16).ok()?).filter(|parent| *parent != 0);
        let parsed = Self { base: point(entry, revision, time)?, id, parent };
        (parsed.to_string() == name).then_some(parsed)
    }

    /// The path of one of its files in the timeline.
    pub(super) fn path(&self, file: FileName) -> String {
        format!("{self}/{file}")
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Point { entry, revision, time } = self.base;
        let time = time.as_microsecond();
        let parent = self.parent.unwrap_or(0);
        write!(f, "{entry:020}-{revision}-{time}-{:016x}-{parent:016x}", self.id)
    }
}

/// The name of a file in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileName {
    /// Numbered from 0, with the point after the last change in it.
    Changes { number: u32, end: Point },
    /// A part of the snapshot, numbered from 0.
    Part(u32),
    /// Written after all parts of the snapshot.
    SnapshotEnd { parts: u32 },
}

impl FileName {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let stem = name.strip_suffix(".zst")?;
        let parsed = if let Some(["changes", number, entry, revision, time]) = fields(stem) {
            Self::Changes { number: number.parse().ok()?, end: point(entry, revision, time)? }
        } else if let Some(["snapshot", "end", parts]) = fields(stem) {
            Self::SnapshotEnd { parts: parts.parse().ok()? }
        } else {
            Self::Part(stem.strip_prefix("snapshot-")?.parse().ok()?)
        };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Changes { number, end: Point { entry, revision, time } } => {
                write!(f, "changes-{number:04}-{entry}-{revision}-{}.zst", time.as_microsecond())
            }
            Self::Part(number) => write!(f, "snapshot-{number:06}.zst"),
            Self::SnapshotEnd { parts } => write!(f, "snapshot-end-{parts:06}.zst"),
        }
    }
}

fn fields<const N: usize>(name: &str) -> Option<[&str; N]> {
    name.split('-').collect::<Vec<_>>().try_into().ok()
}

fn point(entry: &str, revision: &str, micros: &str) -> Option<Point> {
    Some(Point {
        // Leaves room to count on.
        entry: entry.parse::<i64>().ok()?.try_into().ok()?,
        revision: revision.parse().ok()?,
        time: Timestamp::from_microsecond(micros.parse().ok()?).ok()?,
    })
}
