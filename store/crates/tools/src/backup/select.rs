//! Finds the timeline and the segments for the point that a restore asks for. It never settles for
//! another point, and never guesses between two clusters. Pure.

use std::cmp::Reverse;
use std::fmt;

use jiff::Timestamp;

use super::catalog::Catalog;
use super::listing::Listed;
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

/// Chooses the timeline. [`Target::Newest`], and a time since which it is idle, become its last entry.
pub(super) fn timeline(
    mut timelines: Vec<Listed>,
    wanted: Option<&str>,
    target: Target,
) -> Result<(String, Catalog, Target), Error> {
    let all: Vec<usize> = (0..timelines.len()).collect();
    let mut fitting = all.clone();
    fitting.retain(|nth| match (wanted, target) {
        (Some(wanted), _) => timelines[*nth].name == wanted,
        (None, Target::Newest) => is_newest(&timelines[*nth], &timelines),
        (None, _) => covers(&timelines[*nth], target),
    });

    // Only a drill holds the moments after the loss of its source, which does not make it the source.
    if wanted.is_none() && matches!(fitting[..], [nth] if is_drill(&timelines[nth], &timelines)) {
        fitting.clone_from(&all);
    }

    let list =
        |which: &[usize]| String::from_iter(which.iter().map(|nth| describe(&timelines[*nth])));
    let refusal = match (&fitting[..], wanted) {
        ([nth], _) => {
            let timeline = timelines.swap_remove(*nth);
            let (_, last) = span(&timeline.catalog);
            let is_last = target == Target::Newest || is_idle_at(&timeline, target);
            let target = if is_last { Target::Entry(last.entry) } else { target };
            return Ok((timeline.name, timeline.catalog, target));
        }
        ([], Some(wanted)) => format!("there is no timeline {wanted}, only:{}", list(&all)),
        ([], None) if target != Target::Newest => {
            format!("the backup does not hold {target}, only:{}", list(&all))
        }
        (several, _) => format!(
            "several clusters have written to this backup; choose a timeline for {target}:{}",
            list(if several.is_empty() { &all } else { several })
        ),
    };
    Err(Error::Target(refusal))
}

/// A timeline is the newest if its cluster was restored from this backup, and no other timeline has
/// had a change or a heartbeat since. That is so after a disaster, and not after a drill.
fn is_newest(timeline: &Listed, all: &[Listed]) -> bool {
    all.iter().filter(|other| other.name != timeline.name).all(|other| timeline.succeeds(other))
}

/// Whether the target is a time after all changes, for which the last of them still stands.
fn is_idle_at(timeline: &Listed, target: Target) -> bool {
    let Target::Time(time) = target else { return false };
    timeline.catalog.segments().iter().all(|segment| segment.end.time < time)
        && timeline.restorable_until().is_some_and(|until| time <= until)
}

/// Whether the timeline was begun by a restore, beside a cluster that has lived on.
fn is_drill(timeline: &Listed, all: &[Listed]) -> bool {
    let Some(claim) = &timeline.claim else { return false };
    all.iter().any(|other| {
        claim.supersedes.get(&other.name).is_some_and(|then| Some(*then) != other.position())
    })
}

/// Whether the target lies in the life of a timeline's cluster, which goes on while it is idle.
fn covers(timeline: &Listed, target: Target) -> bool {
    let (first, mut last) = span(&timeline.catalog);
    last.time = timeline.alive_until.map_or(last.time, |until| until.max(last.time));
    target.includes(first) && target.is_reached(last)
}

fn describe(timeline: &Listed) -> String {
    let (first, last) = span(&timeline.catalog);
    let heartbeat = timeline.heartbeat().map(|time| format!(", last heartbeat {time:.0}"));
    format!("\n  {}: from {first} to {last}{}", timeline.name, heartbeat.unwrap_or_default())
}

/// Refuses a time that the writer's clock has passed twice since `base`.
fn ensure_unambiguous(catalog: &Catalog, base: Point, target: Target) -> Result<(), Error> {
    let Target::Time(time) = target else { return Ok(()) };
    let mut steps = catalog.segments().iter().filter_map(|segment| segment.clock_step);
    match steps.find(|step| step.entry > base.entry && (base.time..=time).contains(&step.time)) {
        None => Ok(()),
        Some(step) => Err(Error::Target(format!(
            "{target} is ambiguous, since the clock was set back before {step}; restore a \
             revision instead of a time"
        ))),
    }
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
        ensure_unambiguous(catalog, segments[*last].name.base, target)?;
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
