//! Finds the timeline and the segments for the point that a restore asks for. It never settles for
//! another point, and never guesses between two clusters. Pure.

use std::cmp::Reverse;
use std::fmt;

use jiff::Timestamp;

use super::catalog::Catalog;
use super::{Error, Point};

/// The point to restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The end of the backup.
    #[default]
    Newest,
    /// Right after the command that made this revision.
    Revision(i64),
    /// After the last change up to this time.
    Time(Timestamp),
    /// After this log entry.
    Entry(u64),
}

impl Target {
    /// Whether `point` is not after the target.
    pub(super) fn includes(self, point: Point) -> bool {
        match self {
            Self::Newest => true,
            Self::Revision(revision) => point.revision <= revision,
            Self::Time(time) => point.time <= time,
            Self::Entry(entry) => point.entry <= entry,
        }
    }

    /// Whether `point` is the target or after it.
    pub(super) fn is_reached(self, point: Point) -> bool {
        match self {
            Self::Newest => false,
            Self::Revision(revision) => point.revision >= revision,
            Self::Time(time) => point.time >= time,
            Self::Entry(entry) => point.entry >= entry,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => f.write_str("the newest point"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(time) => write!(f, "the time {time}"),
            Self::Entry(entry) => write!(f, "entry {entry}"),
        }
    }
}

/// The first and the last point of a timeline that holds anything.
fn span(catalog: &Catalog) -> (Point, Point) {
    let segments = catalog.segments();
    let first = segments.iter().find(|segment| !segment.is_empty()).zip(catalog.head());
    let (first, head) = first.expect("empty timelines are not listed");
    (first.name.base, segments[head].end)
}

/// Chooses the timeline, and turns [`Target::Newest`] into its last entry.
///
/// A timeline is the newest if it began after all others had ended, and has gone beyond their
/// revisions. So it is after a restore, and not after an empty store was started by mistake.
pub(super) fn timeline(
    mut timelines: Vec<(String, Catalog)>,
    wanted: Option<&str>,
    target: Target,
) -> Result<(String, Catalog, Target), Error> {
    let spans: Vec<(Point, Point)> = timelines.iter().map(|(_, catalog)| span(catalog)).collect();
    let describe = |which: &[usize]| {
        let lines = which.iter().map(|nth| {
            format!("\n  {}: from {} to {}", timelines[*nth].0, spans[*nth].0, spans[*nth].1)
        });
        lines.collect::<String>()
    };
    let all: Vec<usize> = (0..timelines.len()).collect();
    let is_newest = |nth: usize| {
        let (first, last) = spans[nth];
        let mut others = spans.iter().enumerate().filter(|(other, _)| *other != nth);
        others.all(|(_, (_, end))| end.time <= first.time && end.revision <= last.revision)
    };
    let mut fitting = all.clone();
    fitting.retain(|nth| match (wanted, target) {
        (Some(wanted), _) => timelines[*nth].0 == wanted,
        (None, Target::Newest) => is_newest(*nth),
        (None, _) => target.includes(spans[*nth].0) && target.is_reached(spans[*nth].1),
    });
    let refusal = match (&fitting[..], wanted) {
        ([nth], _) => {
            let (name, catalog) = timelines.swap_remove(*nth);
            let is_newest = target == Target::Newest;
            let target = if is_newest { Target::Entry(spans[*nth].1.entry) } else { target };
            return Ok((name, catalog, target));
        }
        ([], Some(wanted)) => format!("there is no timeline {wanted}, only:{}", describe(&all)),
        ([], None) if target != Target::Newest => {
            format!("the backup does not hold {target}, only:{}", describe(&all))
        }
        (several, _) => format!(
            "several clusters have written to this backup; choose a timeline for {target}:{}",
            describe(if several.is_empty() { &all } else { several })
        ),
    };
    Err(Error::Target(refusal))
}

/// The segments that lead to the target: the first has a snapshot, the last holds the target.
pub(super) fn route(catalog: &Catalog, target: Target) -> Result<Vec<usize>, Error> {
    let segments = catalog.segments();
    let mut holding: Vec<usize> = (0..segments.len()).collect();
    holding.retain(|nth| {
        let segment = &segments[*nth];
        !segment.is_empty() && target.includes(segment.name.base) && target.is_reached(segment.end)
    });
    // Many entries have the same revision. The first is the same whatever snapshots exist.
    holding.sort_by_key(|nth| match target {
        Target::Revision(revision) if segments[*nth].name.base.revision == revision => {
            (Some(*nth), Reverse(0))
        }
        _ => (None, Reverse(*nth)),
    });
    let leads_there = |nth: &&usize| catalog.reach(**nth).is_ok_and(|end| target.is_reached(end));
    if let Some(last) = holding.iter().find(leads_there) {
        return Ok(catalog.chain(*last));
    }
    let earlier = catalog.restorable().map(|(_, end)| end).filter(|end| target.includes(*end));
    let last = earlier.max_by_key(|end| end.entry);
    let problem = holding.first().and_then(|nth| match catalog.reach(*nth) {
        Ok(_) => segments[*nth].damage.clone().map(|(_, problem)| problem),
        Err(problem) => Some(problem.to_owned()),
    });
    // Files that are missing altogether leave no segment that holds the target.
    let next = || (0..segments.len()).find(|nth| !target.includes(segments[*nth].name.base));
    let problem = problem.or_else(|| Some(catalog.reach(next()?).err()?.to_owned()));
    Err(match (problem, last) {
        (Some(problem), _) => Error::Damaged { problem, last },
        (None, Some(last)) => Error::Target(format!(
            "the timeline has a gap or ends before {target}; the last point before it is {last}"
        )),
        (None, None) => Error::Target(format!("the timeline begins after {target}")),
    })
}
